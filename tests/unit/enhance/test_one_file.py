"""The restoration of one file names its outputs, reuses what it can, and keeps the source's metadata."""

import json
import logging
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import ANY, Mock, call

import numpy as np
import pytest

from emdiffuse.config import Sampler
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import one_file, results, tiff
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.progress import logger
from emdiffuse.writers import VolumeFormat
from emdiffuse.writers.output_image import OutputImage

SETTINGS = Enhancement(model_ref("linear"))
SAMPLES = Enhancement(None, Sampler(samples=2))


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(one_file, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.mark.parametrize(
    ("output", "format", "given", "expected"),
    [
        ("a.mrc", None, None, (Path("a.uncertainty.mrc"), VolumeFormat.mrc)),
        ("a.png", None, None, (Path("a.png.uncertainty.tif"), VolumeFormat.tiff)),
        ("a", None, None, (Path("a_uncertainty"), VolumeFormat.tiff_slices)),
        ("a.ome.zarr", None, None, None),
        ("a.dat", VolumeFormat.mrc, Path("u.dat"), (Path("u.dat"), VolumeFormat.mrc)),
        ("a.mrc", None, Path("u.tif"), (Path("u.tif"), VolumeFormat.tiff)),
    ],
)
def test_uncertainty_goes_beside_the_output_in_a_format_for_floats(output, format, given, expected):
    assert one_file.outputs_for(Path(output), format, given, SAMPLES).get("uncertainty") == expected


@pytest.fixture
def data(stub):
    """Return the opened input of a run of three slices, in which all stages are simulated."""
    for name in ("resumed_decision", "log_steps", "log_hint", "_write_outputs", "_require_outputs"):
        stub(name)
    stub("Forecast", side_effect=lambda data: logger.warning("repeated by the planning") or Mock())
    stub("is_screened_in_parts", False)
    stub("computed_plan", nullcontext(Mock(shape=(3, 8, 9))))
    stub("methods_paragraph", "the methods")
    stub("time").monotonic.side_effect = [100, 107]
    data = Mock(raw=Mock(separate=True, shape=(3, 4, 5)), is_displaced=lambda: False)
    stub("OpenedInput", data)
    return data


@pytest.mark.parametrize(
    ("name", "depth", "before", "after"),
    [
        ("a.png", 3, [], []),
        ("a.mrc", 3, ["for a methods section: the methods"], []),
        ("a", 3, [], ["to keep the names of the files instead, use `--out FOLDER --neighbours`"]),
        ("a", 2, [], []),
    ],
)
def test_run_reports_its_result_with_the_advice_for_its_format(
    name, depth, before, after, data, log, tmp_path
):
    data.raw.shape = (depth, 4, 5)
    one_file.enhance("in.tif", out := tmp_path / name, SETTINGS)
    assert log.messages == [*before, f"{out}: written, 3 x 8 x 9 voxels, restored in 7 s", *after]
    assert one_file.OpenedInput.call_args.kwargs == {"integers": name == "a.png"}
    assert data.bottom_up is (name == "a.mrc")
    assert one_file.log_steps.called and one_file.log_hint.called and one_file._require_outputs.called


@pytest.mark.parametrize(("samples", "is_estimated"), [(1, True), (2, False)])
def test_file_for_the_uncertainty_turns_on_its_estimate_unless_there_are_samples(
    samples, is_estimated, data, log, tmp_path
):
    one_file.enhance(
        "in.tif", tmp_path / "a.tif", Enhancement(None, Sampler(samples=samples)), tmp_path / "u.tif"
    )
    assert bool(one_file.OpenedInput.call_args.args[1].sampler.uncertainty) is is_estimated
    assert log.messages[-1] == f"{tmp_path / 'u.tif'}: written, with the map of the uncertainty"


@pytest.mark.parametrize(
    ("earlier", "is_large", "reused"), [(None, False, "tiles"), ("steps", False, None), (None, True, None)]
)
def test_computed_tiles_are_reused_only_with_the_same_steps_and_screening(
    earlier, is_large, reused, data, stub, tmp_path
):
    stub("resumed_decision", earlier)
    stub("is_screened_in_parts", is_large)
    one_file.enhance("in.tif", tmp_path / "a.tif", SETTINGS, computed="tiles")
    assert one_file.computed_plan.call_args.args[-1] == reused
    assert not (one_file.log_steps.called or one_file.log_hint.called)


@pytest.mark.parametrize(
    ("given", "folder", "tiling", "used", "reuse"),
    [
        ("loaded", SETTINGS.model.folder, "same", "loaded", "tiles"),
        ("loaded", Path("earlier"), "other", "of the tiles", None),
        (None, SETTINGS.model.folder, "same", "of the tiles", "tiles"),
    ],
)
def test_loaded_model_and_tiles_are_used_only_if_the_plan_has_them(
    given, folder, tiling, used, reuse, stub, monkeypatch
):
    monkeypatch.setattr("emdiffuse.restoration.running.worker.restore", restore := Mock())
    stub("OutputShards", shards := Mock())
    plan = Mock(model=folder, tiling="same", sampler="same")
    computed = Mock(
        model="of the tiles", plan=Mock(tiling=tiling, sampler="same"), computed_tiles=lambda _: "tiles"
    )
    one_file._compute(plan, SETTINGS, given, computed)
    assert restore.call_args == call(plan, 1, 1, model=used, reuse=reuse) and shards.remove_damaged.called


@pytest.mark.parametrize("is_known", [False, True])
def test_store_is_completed_and_stamped_before_it_moves_into_place(is_known, monkeypatch):
    stages = Mock()
    names = [
        "write",
        "stitch",
        "pyramid",
        "_remove_length_unit",
        "stamp_store",
        "warn_of_lost_metadata",
        "swap_in",
    ]
    for name in names:
        monkeypatch.setattr(one_file, name, getattr(stages, name))
    for name in ("restored_image", "uncertainty_image", "cited_origin", "replacement_by"):
        monkeypatch.setattr(one_file, name, Mock(return_value=name))
    outputs = {"restored": ("out", VolumeFormat.ome_zarr), "uncertainty": ("map", VolumeFormat.tiff)}
    plan = Mock(restored="store", hash="hash")
    one_file._write_outputs(plan, Mock(known=(True, is_known), stamp_for=str.upper), outputs, "methods")
    assert stages.mock_calls == [
        call.write("map", "uncertainty_image", VolumeFormat.tiff, identity="hash"),
        call.stitch(plan, 1, 1),
        call.pyramid(plan, "cited_origin"),
        *([] if is_known else [call._remove_length_unit("store")]),
        call.stamp_store("store", "OUT", "methods"),
        call.warn_of_lost_metadata("out", "restored_image", VolumeFormat.ome_zarr),
        call.swap_in("store", "out", sealed=True, successor="replacement_by"),
    ]


def test_file_ends_its_history_with_the_methods(stub):
    stub("restored_image", OutputImage("voxels", history="steps"))
    written = stub("write")
    one_file._write_outputs(Mock(hash="hash"), Mock(), {"restored": ("out", VolumeFormat.tiff)}, "; methods")
    image = OutputImage("voxels", history="steps; methods")
    written.assert_called_once_with("out", image, VolumeFormat.tiff, identity="hash")


def test_store_loses_only_its_units_of_length_and_gains_a_stamp(tmp_path):
    def group(space, description):
        axes = [{"type": "time", "unit": "second"}, {"type": "space", **space}]
        multiscale = {"axes": axes, "metadata": {"description": description}}
        return {"zarr_format": 3, "node_type": "group", "attributes": {"ome": {"multiscales": [multiscale]}}}

    (tmp_path / "zarr.json").write_text(json.dumps(group({"unit": "nanometer"}, "made")))
    one_file._remove_length_unit(tmp_path)
    results.stamp_store(tmp_path, "stamp", "; methods")
    assert json.loads((tmp_path / "zarr.json").read_bytes()) == group({}, "made; stamp; methods")


@pytest.mark.parametrize(
    ("known", "depth", "upright", "size", "is_volume", "bottom"),
    [
        ((True, True), 2, False, (30, 2, 3), True, 97),
        ((True, True), 1, True, (30, 2, 3), False, None),
        ((False, True), 2, True, (None, 2, 3), False, None),
        ((False, False), 2, True, (None, None, None), False, None),
    ],
)
def test_result_has_only_the_known_geometry_and_all_metadata_of_its_source(
    known, depth, upright, size, is_volume, bottom, stub
):
    stub("restored_voxel_size", (30, 2, 3))
    stub("restored_origin", (7, 8, 9))
    stub("open_volume", Mock(voxel_size=(30, 8, 8)))
    stub("Array", side_effect=Path)
    stub("facts_of", Mock(without_private_tags=lambda: "public tags"))
    stub("slice_labels", side_effect=lambda tags, count, reading: count)
    stub("labels_of_output_slices", side_effect=lambda *arguments: arguments)
    stub("history_of_result", side_effect=lambda plan, quantity, stamp: quantity)
    stub("mrc_metadata_of", "titles")
    facts = Mock(kind="images", dataset="scan", sources=[Mock(sha256="sum")], placement="place")
    plan = Mock(shape=(depth, 8, 9), images=True, scale=2, restored=Path("store"), facts=facts)
    raw = Mock(upright=upright, shape=(5, 4, 4), translation_at=lambda size: (0, 100, 0))
    image = one_file.restored_image(plan, Mock(raw=raw, known=known, settings=SETTINGS), None)
    origin = (7, 8, 9) if known[1] else (0, 0, 0)
    assert image == OutputImage(
        *(Path("store/restored/0"), size, origin, is_volume, facts.display, "scan"),
        history="restored",
        labels=(5, [0, 1][:depth]),
        tiff_metadata="public tags",
        bottom=bottom,
        mrc_metadata="titles",
        placement="place",
        checksums=["sum"],
        parallel=True,
    )
    stub("without_calibration", side_effect=str.upper)
    spread = one_file.uncertainty_image(plan, image, None)
    assert (spread.voxels, spread.history) == (Path("store/uncertainty/0"), "uncertainty")
    assert (spread.tiff_metadata, spread.voxel_size) == ("PUBLIC TAGS", size)
    assert spread.display is facts.display.but.return_value and facts.display.but.call_args == call(
        window=None
    )


@pytest.mark.parametrize(
    ("images", "scale", "reading", "expected"),
    [
        (True, 1, Reading(crop=Crop(z=(1, 3))), True),
        (True, 1, Reading(crop=Crop(y=(1, 3))), False),
        (True, 1, Reading(crop=Crop(x=(1, 3))), False),
        (True, 1, Reading(square_pixels=True), False),
        (True, 2, Reading(), False),
        (False, 1, Reading(), False),
    ],
)
def test_tags_of_the_microscope_stay_valid_only_on_the_same_pixels(images, scale, reading, expected):
    assert one_file.keeps_pixels(Mock(images=images, scale=scale), reading) is expected


def test_history_lists_the_stamp_the_model_the_sources_and_the_settings(stub):
    stub("cited_origin", "restored by m")
    plan = Mock(
        hash="hash", sampler=Sampler(seed=7), facts=Mock(sources=[Mock(path="in/a.tif", sha256="sum")])
    )
    history = one_file.history_of_result(
        plan, "uncertainty", Mock(with_content=lambda sums: f"stamp {sums[0]}")
    )
    assert history.startswith(
        "stamp sum; uncertainty of data restored by m; sources: a.tif SHA-256 sum; sampler"
    )
    assert history.endswith("}; settings: hash") and '"seed":7' in history and "null" not in history


def test_work_is_resumable_once_it_holds_a_tile(tmp_path):
    assert not one_file._has_results(tmp_path)
    (tmp_path / "tiles.zarr/c/0/0/0/0").mkdir(parents=True)
    assert one_file._has_results(tmp_path)


def test_earlier_writer_of_tiffs_passes_on_the_geometry_and_the_metadata(monkeypatch):
    monkeypatch.setattr("emdiffuse.writers.tiff.write_tiff", written := Mock())
    tiff.write_tiff("a.tif", np.zeros(1), "tags", 4, 30, True, "steps")
    assert written.call_args == call(
        "a.tif", OutputImage(ANY, (30, 4, 4), history="steps", tiff_metadata="tags"), "a.tif"
    )


def test_model_of_the_plan_is_loaded_if_there_is_no_other(stub, monkeypatch):
    monkeypatch.setattr("emdiffuse.restoration.running.worker.restore", restore := Mock())
    monkeypatch.setattr(Enhancement, "load_model", lambda request: request.model)
    stub("OutputShards", Mock())
    one_file._compute(Mock(model=model_ref("emdiffuse-n@3")), SETTINGS, None, None)
    assert restore.call_args.kwargs["model"] == model_ref("emdiffuse-n@3")


def test_format_must_hold_the_shape_of_the_result(stub):
    required = stub("require_supported_shape")
    one_file._require_outputs(Mock(shape=(3, 8, 9)), {"restored": ("a.png", VolumeFormat.png)})
    required.assert_called_once_with("a.png", (3, 8, 9), VolumeFormat.png)
