"""Each slice of a restored series is written with the name, the position and the metadata of its own file."""

import logging
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import ANY, Mock, call

import numpy as np
import pytest

from emdiffuse.config import Sampler
from emdiffuse.config.reading import Reading
from emdiffuse.enhance import named_slices
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.progress import logger
from emdiffuse.writers import VolumeFormat
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import TiffMetadata

PATHS = {name: Path("out", name) for name in ("a.tif", "b.tif")}


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(named_slices, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.fixture
def restore(stub):
    """Return a function that runs a series of two files, whose computation and files are simulated."""
    for name in (
        "resumed_decision",
        "log_steps",
        "log_hint",
        "require_writable",
        "require_creatable",
        "write",
    ):
        stub(name)
    stub("slice_files", list(PATHS))
    stub("read_description", Mock(task="task"))
    stub("open_stack", side_effect=lambda file, reading: Mock(file=file.name))
    stub("facts_of", TiffMetadata())
    stub("mrc_metadata_of", side_effect=lambda original: original.file)
    stub("keeps_pixels", True)
    stub("without_calibration", side_effect=lambda tags: ("uncalibrated", tags))
    stub("methods_paragraph")
    stub("methods_entry", "; methods")
    stub(
        "history_of_result", side_effect=lambda plan, quantity, stamp, files: f"{quantity} of {files[0].path}"
    )
    stub("time").monotonic.side_effect = [100, 107]
    sources = [SimpleNamespace(path=name, sha256=f"sum of {name}") for name in PATHS]
    stub("computed_plan", nullcontext(Mock(shape=(2, 3, 4), facts=Mock(sources=sources))))

    def restore(spacing=30, dry_run=False, **settings):
        voxels = np.arange(24).reshape(2, 3, 4)
        placement = Mock(for_averaged_frames=lambda: "flat")
        image = OutputImage(
            voxels, (spacing, 4, 4), (7, 8, 9), labels="ab", placement=placement, parallel=True
        )
        stub("restored_image", image)
        stub("uncertainty_image", image)
        raw = Mock(files=[Path("in", name) for name in PATHS], stored="uint16")
        data = Mock(settings=Enhancement(None, **settings), raw=raw, is_displaced=lambda: True)
        return named_slices.enhance_series(data, PATHS, Path("out/stack.tif"), None, dry_run)

    return restore


@pytest.mark.parametrize(
    ("spacing", "front", "channel", "read_channel"), [(30, 37, "all", 0), (None, 7, 2, 2)]
)
def test_each_slice_gets_its_own_position_and_history(spacing, front, channel, read_channel, restore, log):
    restore(spacing, reading=Reading(channel=channel, step=2))
    (_, first, _), (path, image, format) = (each.args for each in named_slices.write.call_args_list)
    assert (path, format, first.origin, image.origin) == (
        PATHS["b.tif"],
        VolumeFormat.tiff,
        (7, 8, 9),
        (front, 8, 9),
    )
    np.testing.assert_array_equal(image.voxels, np.arange(12, 24).reshape(1, 3, 4), strict=True)
    assert (image.history, image.checksums) == ("restored of b.tif; methods", ["sum of b.tif"])
    assert (image.volume, image.parallel, image.labels, image.placement) == (False, False, (), "flat")
    assert (image.mrc_metadata, image.tiff_metadata.stored) == ("b.tif", "uint16")
    assert named_slices.open_stack.call_args == call(Path("in/b.tif"), Reading(channel=read_channel))
    assert log.messages[-1].endswith(": written, 2 x 3 x 4 voxels, restored in 7 s")
    assert "b.tif" not in log.messages[-1]
    assert named_slices.log_steps.called and named_slices.log_hint.call_args == call(ANY, displaced=True)


def test_uncertainties_are_written_first_and_without_a_calibration(restore):
    restore(sampler=Sampler(samples=2))
    written = [each.args for each in named_slices.write.call_args_list]
    assert [path.name for path, _, _ in written] == [
        "a.uncertainty.tif",
        "b.uncertainty.tif",
        "a.tif",
        "b.tif",
    ]
    assert written[0][1].tiff_metadata == ("uncalibrated", ANY)


def test_dry_run_checks_every_output_and_the_voxels_and_writes_nothing(restore, stub, log):
    stub("Forecast", forecast := Mock(plan=Mock(shape=(2, 3, 4))))
    forecast.check_voxels.side_effect = lambda: logger.info("routine")
    assert restore(dry_run=True) is forecast and forecast.check_voxels.called
    _, (path, inputs, _, origin) = (each.args for each in named_slices.require_writable.call_args_list)
    assert (path, inputs, origin.task) == (PATHS["b.tif"], [Path("in/b.tif")], "task")
    named_slices.require_creatable.assert_called_once_with(PATHS["a.tif"])
    assert len(log.messages) == 1 and "would be written, 2 x 3 x 4" in log.text
    assert not named_slices.write.called


@pytest.mark.parametrize(
    ("depth", "files", "expected"),
    [(2, ["a", "b"], True), (3, ["a", "b"], False), (2, ["a", "", "b"], False)],
)
def test_slices_keep_their_names_only_if_each_has_one_file_and_one_result(depth, files, expected, stub):
    stub("Forecast", Mock(plan=Mock(shape=(depth, 8, 9))))
    stub("slice_files", files)
    assert named_slices.keeps_slices(Mock(raw=Mock(shape=(len(files), 8, 9)))) is expected


@pytest.mark.parametrize(("other", "integers"), [("b.PNG", True), ("b.tif", False)])
def test_one_png_among_the_outputs_keeps_the_values_integers(other, integers, stub):
    opened = stub("OpenedInput")
    named_slices.open_series("in", {"a": Path("a.tif"), "b": Path(other)}, None)
    assert opened.call_args.kwargs == {"integers": integers}
