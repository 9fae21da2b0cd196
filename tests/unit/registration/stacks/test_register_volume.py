"""The register stage writes the voxels and the metadata of its transforms, and keeps unchanged shards."""

import json
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
import simulated
from blank_figures import draw_empty_figure
from helpers import INTENSITY, write_volume

from emdiffuse.config import Alignment
from emdiffuse.config.instruments import Instrument
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import alignment_check, register_volume
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.estimation import TOO_SMALL_NOTE, StackAlignment
from emdiffuse.registration.stacks.register_volume import AlignmentJob, align_volume, write_shards
from emdiffuse.runtime.errors import DamagedChunkError, ReplacedError, StoreError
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
    values[0, 0, :2] = 210, 40  # the extremes of the slices that stay
    values[1, 5, :2] = 255, 1  # a shift moves these out of the field
    facts = {"stage": "acquire", "missing": (3,), "placement": Placement(raw=VoxelGrid(shape=values.shape))}
    facts["intensity"] = INTENSITY | {"invert": True}
    return write_volume(tmp_path / "v.ome.zarr", values, (30, 5, 4), **facts)


@pytest.fixture
def job_with(volume, tmp_path, monkeypatch):
    """A function that returns a job. Without given `transforms`, the field is too small to move anything."""
    monkeypatch.setattr(register_volume, "draw_alignment", draw_empty_figure)

    def make(transforms=None, name="given.json", **settings):
        if transforms:
            transforms.write(tmp_path / name, conclusion="Given.")
            settings["transforms"] = str(tmp_path / name)
        alignment = Alignment(**{"method": "rigid"} | settings)
        return AlignmentJob(volume, alignment, tmp_path / "work", None, tmp_path / "v.quality.json")

    return make


def registered(job, folder):
    align_volume(job, folder / "out.ome.zarr", folder / "v.quality.json", folder / "v.png")
    return open_volume(folder / "out.ome.zarr"), json.loads((folder / "v.quality.json").read_bytes())


def test_moved_volume_records_its_moves_its_gaps_and_its_new_range(job_with, tmp_path):
    transforms = replace(SHIFTED, order=(0, 1, 3, 2))
    job = job_with(drift="remove")
    job.keep_transforms(StackAlignment(transforms))  # as an earlier run would have saved them
    result, report = registered(job, tmp_path)
    voxels = result.array[:, :, :]
    np.testing.assert_array_equal(voxels[1, :, :-3], VALUES[1, :, 3:])
    np.testing.assert_array_equal(voxels[3, :, 1:], VALUES[2, :, :-1])
    assert result.facts.missing == (2,) and any((voxels[2] == voxels[z]).all() for z in (1, 3))
    assert result.facts.slices_moved == {"largest": 3, "slices": 3, "transforms": job.checksum}
    assert (result.intensity.minimum, result.intensity.maximum, result.intensity.invert) == (40, 210, True)
    step = result.placement.steps[-1]
    assert unpack_transforms(step.alignment, step.shape).identity == transforms.identity
    assert result.made.settings == job.result.settings | {"transforms": transforms.identity[:16]}
    assert result.made.inputs == job.result.inputs and result.made.settings["drift"] == "remove"
    assert "3 of 4 slices" in report["conclusion"] and "--crop y=0:20,x=1:21" in report["conclusion"]


def test_still_volume_is_linked_and_called_too_small_only_once(job_with, tmp_path, caplog):
    caplog.set_level("INFO", logger="emdiffuse")
    job = job_with()
    result, report = registered(job, tmp_path)
    assert result.array.chunk_path((0, 0, 0)).samefile(job.volume.array.chunk_path((0, 0, 0)))
    assert result.facts.slices_moved is None and not result.made.settings
    assert "20 x 24 pixels are too few" in report["conclusion"] and TOO_SMALL_NOTE not in report["conclusion"]
    assert report["conclusion"].endswith(report["caveat"]) and report["conclusion"] in caplog.text


@pytest.mark.parametrize(
    ("spacing", "settings", "moved"),
    [(4, {}, [3, 4]), (4, {"tolerance": 9}, []), (8, {}, []), (8, {"drift": "remove"}, [3, 4])],
)
def test_voxel_size_and_settings_decide_whether_a_jump_is_removed(tmp_path, spacing, settings, moved):
    """At a spacing of two pixels along x, the field is too small to tell a jump from the motion of tissue."""
    values = np.stack([simulated.tissue()[30, row : row + 64, :80] for row in (0, 0, 0, 5, 5)])
    volume = write_volume(tmp_path / "v.ome.zarr", values, (spacing, 8, 4))
    job = AlignmentJob(volume, Alignment(method="warp", **settings), tmp_path / "work")
    assert job.measure().transforms.moved == moved


def test_worker_needs_the_transforms_of_its_own_settings(job_with):
    first = job_with(SHIFTED)
    with pytest.raises(StoreError, match="without --worker"):
        first.write((1, 2))
    assert first.alignment().transforms.identity == first.measure().transforms.identity == SHIFTED.identity
    records = {path: path.read_bytes() for path in first.work_folder.glob("*.npz")}

    second = job_with()
    second.alignment()
    assert not second.path.exists()
    job_with(SHIFTED, tolerance=3).alignment()
    for path, content in records.items():  # as if the first worker had read them just before
        path.write_bytes(content)
    with pytest.raises(ReplacedError):
        first.write((1, 2))


@pytest.mark.parametrize(("name", "is_own"), [("v.transforms.json", True), ("given.json", False)])
def test_file_of_transforms_is_not_replaced_by_its_own_result(job_with, tmp_path, name, is_own):
    job = job_with(SHIFTED, name)
    before = (tmp_path / name).read_bytes()
    assert (job.keep_transforms(job.alignment()) == "Given.") == is_own
    assert (tmp_path / name).read_bytes() == before
    assert job.provenance.hash != job_with().provenance.hash and not job.checksum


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
    job_with().keep_transforms(StackAlignment(SHIFTED))
    assert job_with().measure().transforms.identity == SHIFTED.identity
    assert "earlier alignment" in caplog.text
    assert not job_with(tolerance=2).measure().transforms.moved


def test_interrupted_job_leaves_no_record_of_the_settings_before_it(job_with, monkeypatch):
    first, second = job_with(), job_with(SHIFTED)
    first.alignment()
    with monkeypatch.context() as patch, pytest.raises(OSError, match="full"):
        patch.setattr(np, "savez", mock.Mock(side_effect=OSError("full")))
        second.alignment()
    with pytest.raises(StoreError, match="have not been estimated"):
        first.write()


@pytest.mark.parametrize(("instrument", "mirrored"), [(Instrument.sbf_sem, []), (None, [1])])
def test_block_face_is_not_searched_for_mirrored_slices(tmp_path, instrument, mirrored):
    image = simulated.tissue()[30, :72, :80]
    volume = write_volume(tmp_path / "v.ome.zarr", np.stack([image, image[:, ::-1]]), (4, 4, 4))
    job = AlignmentJob(volume, Alignment(method="if-needed"), tmp_path / "work", instrument=instrument)
    assert job.measure().quality["mirrored"] == mirrored
