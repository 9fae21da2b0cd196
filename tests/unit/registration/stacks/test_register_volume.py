"""The register stage writes the voxels and the metadata of its transforms, and keeps unchanged shards."""

import json
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
from helpers import INTENSITY, write_volume

from emdiffuse.config import Alignment
from emdiffuse.config.instruments import Instrument
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import alignment_check, register_volume
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.estimation import TOO_SMALL_NOTE, StackAlignment
from emdiffuse.registration.stacks.register_volume import AlignmentJob, align_volume, write_shards
from emdiffuse.runtime.errors import DamagedChunkError, DataError, ReplacedError, StoreError
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.memory import ResultCache
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.placement import Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix, unpack_transforms
from emdiffuse.stores.volume import open_volume

VALUES = np.random.default_rng(0).integers(50, 200, (4, 20, 24), np.uint8)
STILL = SliceTransforms.unmoved(4, (20, 24))
SHIFTED = replace(STILL, matrices=np.stack([rigid_matrix((20, 24), (x, 0)) for x in (0, 3, 0, -1)]))
QUALITY = {"aligned": True, "conclusive": True, "conclusion": "Judged.", "caveat": "Caveat.", "unrelated": []}
QUALITY |= {"pairs": [], "slices": [], "limits": {"jitter": 1, "drift": 1}, "drift": {"pixels": 0}}


def written(folder, values=VALUES, transforms=SHIFTED, earlier=None):
    """Write four shards with the voxels of the aligned stack; return their files and the slices read."""
    array = create_array(folder / "0", values.shape, values.dtype, chunk=(2, 20, 12))
    array.earlier = earlier and earlier / "0"
    source = ArraySource(values)
    source.read = mock.Mock(side_effect=source.read)
    stack = AlignedSource(source, transforms)
    digests = [image.tobytes().hex() for image in values]
    write_shards(array, stack, digests, Journal(folder, memory=ResultCache(folder, earlier)))
    zs = {call.args[0] for call in source.read.call_args_list}
    np.testing.assert_array_equal(array[:, :, :], stack.read(0, 4))
    return [array.chunk_path(index) for index in np.ndindex(*array.grid)], zs


@pytest.mark.parametrize("change", ["pixels", "matrices", "bends", "order"])
def test_only_the_shards_of_a_changed_slice_are_written_again(tmp_path, change):
    bends = np.zeros((4, 2, 3, 3), np.float32)
    bends[2, 0] = 1
    changes = {
        "pixels": {"values": VALUES + np.uint8([0, 0, 0, 9])[:, None, None]},
        "matrices": {"transforms": replace(SHIFTED, matrices=SHIFTED.matrices[[0, 1, 1, 3]])},
        "bends": {"transforms": replace(SHIFTED, bends=bends)},
        "order": {"transforms": replace(SHIFTED, order=(0, 1, 3, 2))},
    }
    before, _ = written(tmp_path / "a")
    after, zs = written(tmp_path / "b", earlier=tmp_path / "a", **changes[change])
    assert [old.samefile(new) for old, new in zip(before, after, strict=True)] == [True, True, False, False]
    assert zs == {2, 3}


def test_damaged_shard_is_neither_inherited_nor_kept(tmp_path):
    (first, *_), _ = written(tmp_path / "a")
    first.write_bytes(first.read_bytes()[:-9])
    (*_, last), _ = written(tmp_path / "b", earlier=tmp_path / "a")
    last.write_bytes(last.read_bytes()[:-9])
    array = Array(tmp_path / "b/0")
    stack = AlignedSource(ArraySource(VALUES), SHIFTED)
    write_shards(array, stack, "abcd", Journal(tmp_path / "b"))
    np.testing.assert_array_equal(array[:, :, :], stack.read(0, 4))


@pytest.fixture
def volume(tmp_path):
    values = VALUES.copy()
    values[1, 5, :2] = 255, 1  # a shift moves these out of the field
    facts = {"stage": "acquire", "missing": (3,), "placement": Placement(raw=VoxelGrid(shape=values.shape))}
    facts["intensity"] = INTENSITY | {"invert": True}
    return write_volume(tmp_path / "v.ome.zarr", values, (30, 5, 4), **facts)


@pytest.fixture
def job_with(volume, tmp_path, monkeypatch):
    """A function that returns a job which finds a given alignment, and the settings of its estimates."""
    monkeypatch.setattr(register_volume, "draw_alignment", lambda *parts: parts[-1].write_text(parts[-2]))

    def make(alignment, instrument=None, **settings):
        estimates = []

        def aligned(source, spacing, method, tolerance, transforms, journal, drift="keep", any_angle=True):
            estimates.append((spacing, method, tolerance, drift, any_angle))
            return None, alignment

        monkeypatch.setattr(register_volume, "aligned", aligned)
        settings = Alignment(**{"method": "rigid"} | settings)
        return AlignmentJob(
            volume, settings, tmp_path / "work", None, tmp_path / "v.quality.json", instrument
        ), estimates

    return make


def registered(job, folder):
    align_volume(job, folder / "out.ome.zarr", folder / "v.quality.json", folder / "v.png")
    return open_volume(folder / "out.ome.zarr"), json.loads((folder / "v.quality.json").read_bytes())


def test_moved_volume_records_its_moves_its_gaps_and_its_new_range(job_with, tmp_path):
    alignment = StackAlignment(replace(SHIFTED, order=(0, 1, 3, 2)), quality=QUALITY)
    job, estimates = job_with(alignment, Instrument.fib_sem, method="if-needed", tolerance=2, drift="remove")
    result, report = registered(job, tmp_path)
    assert estimates == [(7.5, "if-needed", 2, "remove", False)]
    voxels = result.array[:, :, :]
    np.testing.assert_array_equal(voxels[1, :, :-3], VALUES[1, :, 3:])
    np.testing.assert_array_equal(voxels[3, :, 1:], VALUES[2, :, :-1])
    assert result.facts.missing == (2,) and any((voxels[2] == voxels[z]).all() for z in (1, 3))
    assert result.facts.slices_moved == {"largest": 3, "slices": 3, "transforms": job.checksum}
    assert (result.intensity.minimum, result.intensity.maximum, result.intensity.invert) == (50, 199, True)
    step = result.placement.steps[-1]
    assert unpack_transforms(step.alignment, step.shape).identity == alignment.transforms.identity
    assert result.made.settings == job.result.settings | {"transforms": alignment.transforms.identity[:16]}
    assert result.made.inputs == job.result.inputs and result.made.settings["drift"] == "remove"
    assert report["conclusion"].startswith(f"Judged. {alignment.sentence} To keep only the region")
    assert (tmp_path / "v.png").read_text() == alignment.sentence


@pytest.mark.parametrize(
    ("conclusive", "unrelated", "is_repeated"), [(False, [], False), (True, [], True), (False, [1], True)]
)
def test_still_volume_is_linked_and_called_too_small_only_once(
    job_with, tmp_path, caplog, conclusive, unrelated, is_repeated
):
    alignment = StackAlignment(
        STILL, [TOO_SMALL_NOTE], unrelated, quality=QUALITY | {"conclusive": conclusive}
    )
    job, _ = job_with(alignment)
    result, report = registered(job, tmp_path)
    assert result.array.chunk_path((0, 0, 0)).samefile(job.volume.array.chunk_path((0, 0, 0)))
    assert result.facts.slices_moved is None and not result.made.settings
    assert report["conclusion"] == f"Judged. {alignment.sentence if is_repeated else 'Caveat.'}"
    assert any(record.levelname == "WARNING" for record in caplog.records) != conclusive


def test_worker_needs_the_transforms_of_its_own_settings(job_with):
    first, estimates = job_with(StackAlignment(SHIFTED), method="warp")
    with pytest.raises(StoreError, match="without --worker"):
        first.write((1, 2))
    assert first.alignment().transforms.identity == first.measure().transforms.identity
    assert estimates == [(7.5, "elastic", 1, "keep", True)]
    record = first._cache.read_bytes()

    second, _ = job_with(StackAlignment(STILL))
    second.alignment()
    assert not second.path.exists()
    third, _ = job_with(StackAlignment(SHIFTED), tolerance=3)
    third.alignment()
    first._cache.write_bytes(record)
    with pytest.raises(ReplacedError):
        first.write((1, 2))


def test_file_of_transforms_is_not_replaced_by_its_own_result(job_with, tmp_path):
    path = tmp_path / "v.transforms.json"
    SHIFTED.write(path, conclusion="Given.")
    before = path.read_bytes()
    job, _ = job_with(StackAlignment(SHIFTED), transforms=str(path))
    assert job.keep_transforms(job.alignment()) == "Given." and path.read_bytes() == before
    assert job.provenance.hash != job_with(None)[0].provenance.hash


@pytest.mark.parametrize("drift", [0, 3])
def test_check_adds_its_remarks_and_refuses_a_volume_that_was_never_aligned(
    volume, tmp_path, monkeypatch, caplog, drift
):
    def check_stack(source, spacing, tolerance):
        assert (source.missing, spacing, tolerance) == ((3,), 7.5, 2)
        drifting = {"pairs": [{"y": 0, "x": 20}], "scatter": 1, "regions": {"moves": [0]}, "reason": "why"}
        drifting |= {"jumps": [], "removed_drift": 0}
        return QUALITY | drifting | {"aligned": False, "unrelated": [1], "drift": {"pixels": drift}}

    monkeypatch.setattr(alignment_check, "check_stack", check_stack)
    monkeypatch.setattr(alignment_check, "draw_quality", lambda report, path: path.touch())
    out, quality, figure = (tmp_path / name for name in ("out.ome.zarr", "q.json", "q.png"))
    if drift:
        with pytest.raises(DataError, match="not aligned: why; set `alignment"):
            alignment_check.check_alignment(volume, Alignment(tolerance=2), out, quality, figure)
    else:
        alignment_check.check_alignment(volume, Alignment(tolerance=2), out, quality, figure)
    assert figure.exists() and out.exists() == (not drift)
    conclusion = json.loads(quality.read_bytes())["conclusion"]
    assert conclusion.startswith("Judged. However, the tissue does not continue after slice 1 ")
    assert "drifts by 80 nm" in conclusion and conclusion.endswith(" Caveat.")
    assert "v: the tissue does not continue" in caplog.text


def test_stored_volume_passes_what_acquisition_has_found_to_the_alignment(tmp_path):
    finding = Finding(kind="damaged", first=1, last=1)
    facts = {"valid": (0, 17, 0, 24), "positions": (0, 30, 70, 90), "findings": (finding,)}
    volume = open_volume(write_volume(tmp_path / "v.ome.zarr", VALUES, (30, 5, 4), **facts))
    source = alignment_check.CachedVolume(volume)
    assert (source.bar, source.evenly_spaced, source.findings) == (3, False, (finding,))
    volume.array.chunk_path((0, 0, 0)).unlink()
    with pytest.raises(DamagedChunkError):
        alignment_check.CachedVolume(volume)


@pytest.mark.parametrize(("dataset", "name"), [("cells", "cells"), (None, "v")])
def test_job_is_named_after_its_dataset_or_else_its_store(tmp_path, dataset, name):
    path = write_volume(tmp_path / "v.ome.zarr", VALUES, (30, 5, 4), dataset=dataset)
    job = AlignmentJob(path, Alignment(method="rigid"), tmp_path / "work")
    assert job.provenance.name == job.result.name == name


def test_saved_transforms_are_applied_without_a_new_estimate(job_with, caplog):
    caplog.set_level("INFO")
    job, estimates = job_with(None, drift="remove")
    job.keep_transforms(StackAlignment(SHIFTED))
    assert job.measure().transforms.identity == SHIFTED.identity and not estimates
    assert "applying the transforms of its earlier alignment" in caplog.text


def test_interrupted_job_leaves_no_record_of_the_settings_before_it(job_with, monkeypatch):
    first, _ = job_with(StackAlignment(STILL))
    first.alignment()
    second, estimates = job_with(StackAlignment(SHIFTED), drift="remove")
    monkeypatch.setattr(register_volume, "create_image_array", mock.Mock(side_effect=OSError("full")))
    with pytest.raises(OSError, match="full"):
        second.alignment()
    assert estimates == [(7.5, "rigid", 1, "remove", True)]
    with pytest.raises(StoreError, match="have not been estimated"):
        first.write()
