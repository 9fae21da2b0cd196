"""One file restored without a workflow: the pipeline's voxels, the file's metadata, no partial output."""

import hashlib
import html

import numpy as np
import pytest
import tifffile
import torch

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Restoration, Sampler
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.readers import open_source
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.stores.volume import open_volume
from emdiffuse.writers.tiff_facts import read_tiff_metadata

SAMPLER = Sampler(steps=2, samples=2, seed=3)


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


@pytest.mark.slow
def test_enhance_equals_the_pipeline(specimen, small_model, tmp_path):
    raw = tmp_path / "raw.tif"
    tifffile.imwrite(raw, specimen[:19:6, :70, :90], photometric="minisblack")
    acquire(str(raw), (60, 10, 10), tmp_path / "a.ome.zarr", "a")
    settings = Restoration(dataset="a", model="m", sampler=SAMPLER.but(smooth_uncertainty=True))
    plan = make_plan(tmp_path / "a.ome.zarr", small_model, settings, tmp_path / "plan.json")
    for worker in (1, 2, 3):
        restore(read_plan(tmp_path / "plan.json"), worker, 3, "cpu")
    stitch(read_plan(tmp_path / "plan.json"), 1, 1)
    pyramid(read_plan(tmp_path / "plan.json"))
    chain = open_volume(plan.restored).array[:, :, :]
    spread = open_volume(plan.restored / "uncertainty").array[:, :, :]

    settings = Enhancement(small_model, SAMPLER, voxel_size=(60, 10, 10), device="cpu")
    enhance(raw, tmp_path / "out.tif", settings, tmp_path / "spread.tif")
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "out.tif"), chain)
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "spread.tif"), spread)
    enhance(raw, tmp_path / "out.ome.zarr", settings)
    volume = open_volume(tmp_path / "out.ome.zarr")
    np.testing.assert_array_equal(volume.array[:, :, :], chain)
    assert volume.voxel_size == (10, 10, 10)
    left = {path.name for path in tmp_path.iterdir()}
    assert not [name for name in left if name.startswith(".")]


@pytest.mark.exhaustive
def test_factor_comes_from_the_file_or_is_required(specimen, small_model, tmp_path):
    raw = tmp_path / "raw.tif"
    tifffile.imwrite(raw, specimen[:3, :40, :40], photometric="minisblack")
    settings = Enhancement(small_model, Sampler(steps=1), device="cpu")
    with pytest.raises(DataError, match=r"raw\.tif: .*`--factor`"):
        enhance(raw, tmp_path / "out.tif", settings)
    metadata = {"axes": "ZYX", "spacing": 0.045, "unit": "um"}
    tifffile.imwrite(raw, specimen[:3, :40, :40], imagej=True, resolution=(125, 125), metadata=metadata)
    enhance(raw, tmp_path / "out.tif", settings)  # 45 nm slices of 8 nm pixels: a factor of 45/8
    assert tifffile.imread(tmp_path / "out.tif").shape == (12, 40, 40)
    facts = read_tiff_metadata(tmp_path / "out.tif")
    assert facts.kind == "imagej" and open_source(tmp_path / "out.tif").voxel_size == pytest.approx((8, 8, 8))


@pytest.mark.parametrize(
    ("kind", "scale"),
    [
        ("plain", 1),
        ("plain", 2),
        ("imagej", 1),
        ("ome", 2),
        pytest.param("imagej", 2, marks=pytest.mark.exhaustive),
        pytest.param("ome", 1, marks=pytest.mark.exhaustive),
    ],
)
def test_image_metadata_are_preserved(specimen, image_models, tmp_path, kind, scale):
    task = "emdiffuse-n" if scale == 1 else "emdiffuse-r"
    raw = tmp_path / "raw.tif"
    image = specimen[0, :40, :56].astype(np.uint16) * 100
    options = {
        "plain": {
            "resolution": (2e6, 2e6), "resolutionunit": "CENTIMETER", "description": "a cell",
            "metadata": None,
            "extratags": [(34680, "s", 0, "[Beam] HV=2000", True), (315, "s", 0, "the author", True)],
        },
        "imagej": {"imagej": True, "resolution": (200, 200), "metadata": {"unit": "um", "Info": "a cell"}},
        "ome": {"ome": True, "metadata": {"axes": "YX", "PhysicalSizeX": 5.0, "PhysicalSizeXUnit": "nm"}},
    }[kind]  # fmt: skip
    tifffile.imwrite(raw, image, **options)
    assert open_source(raw).voxel_size[2] == pytest.approx(5)
    enhance(raw, tmp_path / "out.tif", Enhancement(image_models / task, Sampler(steps=2), device="cpu"))
    restored = tifffile.imread(tmp_path / "out.tif")
    assert restored.shape == (40 * scale, 56 * scale) and restored.dtype == np.uint16
    assert np.corrcoef(restored[::scale, ::scale].ravel(), image.ravel())[0, 1] > 0.5
    facts = read_tiff_metadata(tmp_path / "out.tif")
    assert facts.kind == kind and open_source(tmp_path / "out.tif").voxel_size[2] == pytest.approx(5 / scale)
    if kind == "plain":
        assert facts.description == "a cell"
        # the microscope's metadata describe the original pixels; the operator is always kept
        assert {tag[0] for tag in facts.tags} == ({315, 34680} if scale == 1 else {315})
    with tifffile.TiffFile(tmp_path / "out.tif") as tif:
        history = tif.pages.first.tags["ImageHistory"].value
        seen = {"imagej": facts.imagej.get("Info", ""), "ome": tif.ome_metadata or "", "plain": history}[kind]
    weights = hashlib.sha256((image_models / task / "model.safetensors").read_bytes()).hexdigest()
    source = hashlib.sha256(raw.read_bytes()).hexdigest()
    for words in ("restored from the dataset 'raw' by emdiffuse", weights, f"raw.tif SHA-256 {source}"):
        assert words in history and words in html.unescape(seen)
    if kind == "imagej":
        assert facts.imagej["Info"].startswith("a cell\n")


def test_unknown_pixel_size_stays_unknown(specimen, image_models, tmp_path):
    tifffile.imwrite(tmp_path / "raw.tif", specimen[0, :40, :40], resolution=(72, 72), resolutionunit="INCH")
    enhance(
        tmp_path / "raw.tif", tmp_path / "out.tif", Enhancement(image_models / "emdiffuse-n", device="cpu")
    )
    assert open_source(tmp_path / "out.tif").voxel_size is None


MISTAKES = {
    "ending": ({"output": "out.doc"}, {}, r"out\.doc"),
    "itself": ({"output": "raw.tif"}, {}, r"raw\.tif: .*input"),
    "one sample": ({"uncertainty": "u.tif"}, {}, "`samples`"),
    "one call": ({"uncertainty": "u.tif"}, {"sampler": Sampler(steps=1, samples=4)}, "--steps"),
    "two sizes": ({}, {"voxel_size": (60, 10, 10)}, "--factor.*--voxel-size"),
    "factor": ({}, {"factor": 24}, r"raw\.tif: .*24"),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_enhance_error_leaves_no_output(specimen, small_model, tmp_path, name):
    paths, settings, message = MISTAKES[name]
    tifffile.imwrite(tmp_path / "raw.tif", specimen[:3, :40, :40], photometric="minisblack")
    paths = {key: tmp_path / value for key, value in {"output": "out.tif", **paths}.items()}
    with pytest.raises(EmdiffuseError, match=message):
        enhance(tmp_path / "raw.tif", how=Enhancement(small_model, **{"factor": 6, **settings}), **paths)
    assert [path.name for path in tmp_path.iterdir()] == ["raw.tif"]


def test_input_pixel_aspect_is_not_copied(specimen, image_models, tmp_path):
    """tifffile writes it into the description, and warns if it does not fit; other text is kept."""
    description = {"metadata": {"operator": "a person"}, "photometric": "minisblack"}
    tifffile.imwrite(tmp_path / "raw.tif", specimen[:3, :40, :40], **description)
    assert '"shape"' in tifffile.TiffFile(tmp_path / "raw.tif").pages.first.description
    enhance(
        tmp_path / "raw.tif", tmp_path / "out.tif", Enhancement(image_models / "emdiffuse-r", device="cpu")
    )
    assert read_tiff_metadata(tmp_path / "out.tif").settings == {"operator": "a person"}
    assert tifffile.imread(tmp_path / "out.tif").shape == (3, 80, 80)
