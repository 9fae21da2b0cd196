"""The register stage chooses its method, does nothing twice, and divides an alignment among workers."""

import json
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
from helpers import INTENSITY, write_volume
from PIL import Image, PngImagePlugin

from emdiffuse.config import Alignment
from emdiffuse.registration import register_images
from emdiffuse.registration.provenance import registration_provenance
from emdiffuse.registration.register import move_slices, register
from emdiffuse.registration.stacks import alignment_check, register_volume
from emdiffuse.registration.stacks.saved_transforms import with_checksum
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.provenance import backup_path, read_provenance, stage_provenance
from emdiffuse.stores.volume import open_volume

VALUES = np.random.default_rng(0).integers(20, 230, (7, 6, 8), np.uint8)
STORE, OUT, QUALITY, FIGURE = map(Path, ("raw.ome.zarr", "a.ome.zarr", "a.quality.json", "a.png"))
RIGID = Alignment(method="rigid")


def draw_empty_figure(pictures, path):
    info = PngImagePlugin.PngInfo()
    info.add_text("Software", PROGRAM)
    Image.new("L", (1, 1)).save(path, "PNG", pnginfo=info)


@pytest.fixture(autouse=True)
def gallery(tmp_path, monkeypatch):
    """Enter an empty folder, and return the mock that draws separate images."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(register_images, "draw_gallery", mock.Mock(side_effect=draw_empty_figure))
    return register_images.draw_gallery


@pytest.fixture
def images():
    return write_volume(STORE, VALUES, (50, 4, 4), kind="images", stage="acquire", dataset="cells")


def run(alignment=RIGID, instrument=None):
    register(STORE, alignment, OUT, QUALITY, FIGURE, instrument)


@pytest.mark.parametrize(("dataset", "name"), [("cells", "cells"), (None, "raw")])
def test_separate_images_are_linked_and_four_of_them_are_shown(gallery, monkeypatch, dataset, name):
    monkeypatch.setattr(register_images, "PREVIEW_SIDE", 4)
    write_volume(STORE, VALUES, (50, 4, 4), kind="images", stage="acquire", dataset=dataset)
    run()

    conclusion = "7 separate image(s): there are no slices to align"
    result = open_volume(OUT)
    np.testing.assert_array_equal(result.array[:, :, :], VALUES)
    assert (result.facts.stage, result.facts.alignment) == ("register", {"conclusion": conclusion})
    assert result.made == stage_provenance("register", name, {"kind": "images"}, read_provenance(STORE))
    assert json.loads(QUALITY.read_bytes()) == {
        "program": PROGRAM,
        "dataset": name,
        "conclusion": conclusion,
        "made": registration_provenance("images", STORE, RIGID).model_dump(mode="json"),
        "registered": result.made.hash,
    }
    titles, pictures = zip(*gallery.call_args.args[0], strict=True)
    assert titles == ("image 1", "image 3", "image 5", "image 7")
    expected = (VALUES[::2, 1:5, 2:6] - INTENSITY["low"]) / (INTENSITY["high"] - INTENSITY["low"])
    np.testing.assert_allclose(np.array(pictures)[..., 1], expected, atol=1e-6)


def test_outputs_that_are_up_to_date_are_restored_from_their_copies(images, gallery, caplog):
    caplog.set_level("INFO")
    run()
    outputs = {path: path.read_bytes() for path in (OUT / "zarr.json", QUALITY, FIGURE)}
    for path in outputs:
        path.unlink()
    run()
    assert {path: path.read_bytes() for path in outputs} == outputs
    assert gallery.call_count == 1 and "nothing to do" in caplog.text


@pytest.mark.parametrize("change", ["settings", "copy of the figure", "voxels", "store"])
def test_stage_runs_again_if_a_part_is_outdated_or_lost(images, gallery, change):
    run()
    if change == "copy of the figure":
        backup_path(FIGURE).unlink()
    elif change == "voxels":
        open_volume(OUT).array.chunk_path((0, 0, 0)).unlink()
    elif change == "store":
        write_volume(OUT, VALUES, (50, 4, 4), kind="images")
    run(RIGID.but(tolerance=2.0) if change == "settings" else RIGID)
    assert gallery.call_count == 2


@pytest.mark.parametrize("path", [QUALITY, FIGURE])
def test_file_of_the_user_is_not_replaced(images, path):
    path.write_text("mine")
    with pytest.raises(OutputError, match="not written by emdiffuse"):
        run()


@pytest.fixture
def job_class(monkeypatch):
    monkeypatch.setattr(register_volume, "AlignmentJob", mock.Mock())
    return register_volume.AlignmentJob


def test_volume_is_aligned_in_a_work_folder_that_is_then_removed_or_only_checked(job_class, monkeypatch):
    def write_outputs(*arguments):
        register_images.copy_separate_images(STORE, *arguments[-3:])

    monkeypatch.setattr(register_volume, "align_volume", mock.Mock(side_effect=write_outputs))
    monkeypatch.setattr(alignment_check, "check_alignment", mock.Mock(side_effect=write_outputs))
    write_volume(STORE, VALUES, (50, 4, 4))
    run(Alignment())
    alignment_check.check_alignment.assert_called_once_with(STORE, Alignment(), OUT, QUALITY, FIGURE)

    work_folder = Path(".a.ome.zarr.aligning").absolute()
    work_folder.mkdir()
    run(RIGID, "fib-sem")
    job_class.assert_called_once_with(STORE, RIGID, work_folder, OUT, QUALITY, "fib-sem")
    register_volume.align_volume.assert_called_once_with(job_class.return_value, OUT, QUALITY, FIGURE)
    assert not work_folder.exists()


@pytest.mark.parametrize(
    ("share", "measure", "call"),
    [
        ((2, 3), True, mock.call.measure((2, 3))),
        (None, False, mock.call.alignment()),
        ((2, 3), False, mock.call.write((2, 3))),
    ],
)
def test_each_phase_of_an_alignment_does_its_own_part(job_class, caplog, share, measure, call):
    caplog.set_level("INFO")
    job = job_class.return_value
    job.volume = mock.Mock(name="volume", **{"facts.with_file_names.return_value": "Moved."})
    move_slices(STORE, RIGID, OUT, share, measure, "fib-sem")
    job_class.assert_called_once_with(STORE, RIGID, mock.ANY, None, QUALITY, "fib-sem")
    assert job.method_calls == [call]
    assert caplog.messages == ([] if share else ["raw.ome.zarr: Moved."])


@pytest.mark.parametrize(("made", "is_done"), [("result", True), ("provenance", True), ("other", False)])
def test_workers_skip_a_volume_that_is_aligned_already(job_class, caplog, made, is_done):
    caplog.set_level("INFO")
    job = job_class.return_value
    job.result, job.provenance = (stage_provenance(stage, "", {}) for stage in ("result", "provenance"))
    write_volume(OUT, VALUES, (50, 4, 4), made=with_checksum(stage_provenance(made, "", {}), "0123"))
    move_slices(STORE, RIGID, OUT, (1, 1))
    assert job.write.called != is_done and ("aligned already" in caplog.text) == is_done


def test_workers_refuse_a_method_that_moves_nothing():
    with pytest.raises(ConfigError, match="'check' moves no slices"):
        move_slices(STORE, Alignment(method="check"), OUT, None)
