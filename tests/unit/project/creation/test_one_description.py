"""`enhance`, `init`, a sheet and a configuration find the same dataset in a source, or the same fault."""

import re
from pathlib import Path

import numpy as np
import pytest
import tifffile
import typer
from typer.testing import CliRunner

from emdiffuse.acquisition.conversion.provenance import conversion_provenance
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.cli import app
from emdiffuse.cli.groups import with_options
from emdiffuse.cli.options import enhancement_options
from emdiffuse.config import read_config, validate
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.project.completion import complete_config
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.provenance import read_provenance

THICK = (40, 10, 10)
SBF = {"instrument": "sbf-sem", "voxel_size": "40,10,10"}
SPACING = SBF | {"voxel_size": "z=40"}
SOURCES = {
    "slices": ("slices", SPACING, (np.s_[:], THICK)),
    "other units": ("plain.tif", SBF | {"voxel_size": "0,04 x 0,01 x 0,01 um"}, (np.s_[:], THICK)),
    "a crop": ("slices", SBF | {"crop": "z=2:7"}, (np.s_[2:7], THICK)),
    "a repaired gap": ("gap", SBF | {"repair": True}, ([0, 1, 2, 3, 3, 5, 6, 7, 8], THICK)),
    "parts": ("parts", SPACING, (np.s_[:], THICK)),
    "parts named by their slices": ("ranges/*.tif", SBF, (np.s_[:], THICK)),
    "one region": ("regions/roi_00_slice_*.tif", SBF, (np.s_[:], THICK)),
    "an image": ("slices/s_0.tif", {}, (np.s_[:1], (10, 10))),
    "an image with an instrument": ("slices/s_0.tif", SPACING, (np.s_[:1], (10, 10))),
    "no spacing": (
        "slices",
        {"instrument": "sbf-sem"},
        "does not state its slice spacing, only pixels of 10 nm",
    ),
    "no pixel size": ("plain.tif", SPACING, "does not state its voxel size; add"),
    "another pixel size": ("slices", SBF | {"voxel_size": "40,8,8"}, "states a voxel of ? x 10 x 10 nm"),
    "the wrong order": ("slices", SBF | {"voxel_size": "10,10,40"}, "did you mean 40,10,10?"),
    "a gap": ("gap", SBF, "slices are missing between 's_0.tif' and 's_8.tif': number 4"),
    "a missing part": ("holed", SBF, "missing or repeated between 'p_2.tif' and 'p_7.tif'"),
    "an overview": ("extra", SBF, "select the stack with the pattern 'extra/s_*.tif'"),
    "two regions": ("regions", SBF, "'regions/roi_00_slice_*.tif' or 'regions/roi_01_slice_*.tif'"),
    "a subfolder": ("nested", SBF, "give 'nested/Images/SEM Image' as the source"),
}
"""A source, its keys, and either its slices and their size or a part of the message."""


def save(path, values):
    """Write a TIFF that states its pixel size, but no slice spacing."""
    path.parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(
        path, values, photometric="minisblack", resolution=(1e6, 1e6), resolutionunit="centimeter"
    )


@pytest.fixture(scope="module")
def volume(specimen):
    return specimen[:9, :64, :64]


@pytest.fixture(scope="module")
def raw(volume, specimen, tmp_path_factory):
    folder = tmp_path_factory.mktemp("raw")
    other = specimen[:9, 80:144, 80:144]
    for z, image in enumerate(volume):
        for name in ("slices/s", "gap/s", "extra/s", "nested/Images/SEM Image/s", "regions/roi_00_slice"):
            save(folder / f"{name}_{z}.tif", image)
        save(folder / f"regions/roi_01_slice_{z}.tif", other[z])
    (folder / "gap/s_4.tif").unlink()
    save(folder / "extra/overview.tif", volume[0, ::2, ::2])
    for number, (start, stop) in enumerate([(0, 5), (5, 8), (8, 9)], 9):
        save(folder / f"parts/p_{number}.tif", volume[start:stop])
        save(folder / f"ranges/p_{start}-{stop - 1}.tif", volume[start:stop])
    for start in (0, 2, 7):
        save(folder / f"holed/p_{start}.tif", volume[start : start + 2])
    for name, second in (("cells", other), ("detectors", volume // 2)):
        save(folder / f"{name}/v1.tif", volume)
        save(folder / f"{name}/v2.tif", second)
    tifffile.imwrite(folder / "plain.tif", volume)
    tifffile.imwrite(folder / "scan.tif", volume[0])
    return folder


@pytest.fixture(autouse=True)
def beside_the_sources(raw, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for path in raw.iterdir():
        Path(path.name).symlink_to(path)


def run(*words, program=app):
    result = CliRunner().invoke(program, words, catch_exceptions=False)
    if result.exit_code:
        raise EmdiffuseError(result.output)


def options(keys):
    return [f"--{key.replace('_', '-')}={value}".removesuffix("=True") for key, value in keys.items()]


def by_enhance(source, keys):
    opened = []
    program = typer.Typer()

    @program.command()
    @with_options(settings=enhancement_options)
    def enhance(settings):
        opened.append(OpenedInput(source, settings))

    run(*options(keys), program=program)
    (data,) = opened
    return data.raw, data.size, data.decision.images


def of_project(config):
    (dataset,) = complete_config(config).datasets.values()
    source = open_dataset(dataset)
    given = dataset.voxel_size and dataset.voxel_size.nanometers
    return source, agreed_voxel_size(source, given, images=dataset.images), dataset.images


def by_init(source, keys):
    run("init", ".", "--yes", "--raw", source, *options(keys))
    return of_project(read_config("config.yaml"))


def by_sheet(source, keys):
    row = {"name": "a", "source": source} | keys
    Path("a.tsv").write_text("\t".join(row) + "\n" + "\t".join(map(str, row.values())), encoding="utf-8")
    return of_project(validate({"sheet": "a.tsv"}))


def by_configuration(source, keys):
    return of_project(validate({"datasets": {"a": {"source": source} | keys}}))


def cases():
    """Yield each source with each entry point. `init` takes long to survey a volume, so few of them do."""
    for case, (_, keys, expected) in SOURCES.items():
        is_further_volume = expected[1] == THICK and case != "slices"
        yield from ((case, entry_point) for entry_point in (by_enhance, by_configuration))
        # A sheet differs from a configuration only in how it spells the keys.
        has_usual_keys = keys == SBF
        yield pytest.param(case, by_sheet, marks=pytest.mark.exhaustive if has_usual_keys else ())
        yield pytest.param(case, by_init, marks=pytest.mark.exhaustive if is_further_volume else ())


@pytest.mark.parametrize(("case", "entry_point"), list(cases()))
def test_entry_points_agree(case, entry_point, volume):
    source, keys, expected = SOURCES[case]
    if case == "a subfolder" and entry_point is by_init:  # a command looks there, but a `source` does not
        expected = (np.s_[:], THICK)
    if isinstance(expected, str):
        with pytest.raises(EmdiffuseError, match=re.escape(expected)):
            entry_point(source, keys)
        assert not Path("config.yaml").exists()
        return
    slices, size = expected
    stack, found, is_image = entry_point(source, keys)
    np.testing.assert_array_equal(stack.read(0, stack.shape[0]), volume[slices])
    assert is_image == (len(size) == 2) and found[-len(size) :] == pytest.approx(size)


def test_image_where_a_volume_is_needed_does_not_refuse_the_other_datasets():
    datasets = {
        "a": {"source": "scan.tif"},
        "b": {"source": "scan.tif", "repair": True},
        "c": {"source": "scan.tif"},
    }
    project = complete_config(
        validate({"datasets": datasets, "restorations": [{"dataset": "a", "model": "linear"}]})
    )
    assert [dataset.images for dataset in project.datasets.values()] == [False, False, True]


def test_gap_is_noticed_without_an_instrument():
    with pytest.raises(EmdiffuseError, match=r"number 4.*--repair"):
        by_init("gap", {})


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["cells", "detectors"])
def test_separate_volumes_are_joined_only_on_request(folder):
    with pytest.raises(EmdiffuseError, match=f"separate volumes.*'{folder}/v{{z}}.tif'"):
        open_source(f"{folder}/*.tif")
    assert open_source(f"{folder}/v{{z}}.tif").shape[0] == 18
    run("init", ".", "--yes", "--raw", folder, *options(SBF))
    assert list(read_config("config.yaml").datasets) == ["v1", "v2"]


def test_options_of_init_reach_each_row_of_its_sheet():
    sources = ("--raw", "slices", "--instrument", "fib-sem", "--raw", "plain.tif", "--instrument", "sbf-sem")
    keys = {
        "voxel_size": "40,8,8",
        "override": True,
        "crop": "y=0:48",
        "without": "2",
        "tissue_mask": "scan.tif",
    }
    run("init", "run", "--yes", *sources, *options(keys))
    first, second = read_config("run/config.yaml").datasets.values()
    assert (first.instrument, second.instrument) == ("fib-sem", "sbf-sem")
    for dataset in (first, second):
        assert dataset.voxel_size.override and dataset.crop.y == (0, 48) and dataset.without == (2,)
        assert Path(dataset.tissue_mask).samefile("scan.tif")


@pytest.mark.parametrize(
    ("entry", "size"),
    [
        ({"source": "scan.tif"}, None),
        ({"source": "scan.tif", "voxel_size": 4}, (None, 4, 4)),
        ({"source": "parts", "voxel_size": {"z": 40}}, THICK),
    ],
)
def test_conversion_stays_finished_without_its_source_and_exports_only_known_sizes(entry, size):
    def dataset():
        return complete_config(validate({"datasets": {"a": entry}})).datasets["a"]

    store = "results/acquired/a.ome.zarr"
    run("acquire", "--settings", dataset().for_conversion(), "a", store)
    Path(entry["source"]).unlink()
    recorded = read_provenance(Path(store))
    assert conversion_provenance(dataset(), recorded) == recorded
    run("export", store, "given.tif")
    assert open_source("given.tif").voxel_size == size
    with tifffile.TiffFile("given.tif") as file:
        assert (file.pages[0].resolution == (1, 1)) == (size is None)
