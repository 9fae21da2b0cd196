"""Stores: written data are read back, unfinished or damaged ones refused, metadata follow OME-Zarr 0.5."""

import contextlib
import json
import multiprocessing
import resource
import shutil

import numpy as np
import pytest
import zarr
from helpers import write_volume
from made_up_stores import build_pyramid

from emdiffuse.runtime.errors import AccessError, LostPartsError, StoreError
from emdiffuse.runtime.files.atomic import atomic_folder, write_atomically
from emdiffuse.stores.array import Array, create_array, create_image_array
from emdiffuse.stores.facts import DisplayHints, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.metadata import read_metadata
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.volume import (
    convert_to_time_axis,
    multiscale,
    omero_metadata,
    open_volume,
    write_group,
    write_image_metadata,
)


@pytest.fixture
def image(tmp_path):
    """An anisotropic volume of 9 x 130 x 100 voxels of 40 x 10 x 10 nm, with three levels."""
    path = tmp_path / "image.ome.zarr"
    values = np.random.default_rng(0).integers(0, 255, (9, 130, 100), dtype=np.uint8)
    array = create_image_array(path / "0", values.shape, values.dtype)
    for index in np.ndindex(*array.grid):
        array[array.box(index)] = values[array.box(index)]
    scales = build_pyramid(path, (40, 10, 10))
    levels = [str(i) for i in range(len(scales))]
    ome = {"version": "0.5", "multiscales": [multiscale("image", (40, 10, 10), levels, scales)]}
    write_group(path, {"ome": ome, "emdiffuse": {"dataset": "test"}})
    return path, values, scales


def test_pyramid_makes_anisotropic_volumes_isotropic_first(image):
    path, _, scales = image
    assert scales == [(1, 1, 1), (1, 2, 2), (1, 4, 4)]
    assert [Array(path / str(i)).shape for i in range(3)] == [(9, 130, 100), (9, 65, 50), (9, 33, 25)]


def test_levels_average_and_repeat_the_last_voxel_at_odd_ends(tmp_path):
    values = np.arange(3 * 66 * 66, dtype=np.float32).reshape(3, 66, 66)
    array = create_image_array(tmp_path / "0", values.shape, values.dtype)
    array[array.box((0, 0, 0))] = values
    assert build_pyramid(tmp_path, (1, 1, 1)) == [(1, 1, 1), (2, 2, 2)]
    coarse = Array(tmp_path / "1")[:, :, :]
    assert coarse.shape == (2, 33, 33)
    assert coarse[0, 5, 7] == values[0:2, 10:12, 14:16].mean()
    assert coarse[1, 5, 7] == values[2, 10:12, 14:16].mean()


def test_metadata_is_ome_zarr_0_5(image):
    from ome_zarr.io import parse_url
    from ome_zarr.reader import Reader
    from ome_zarr_models.v05 import Image

    path, values, _ = image
    Image.from_zarr(zarr.open_group(path, mode="r"))  # raises when anything is wrong
    (node,) = Reader(parse_url(str(path)))()
    np.testing.assert_array_equal(node.data[0].compute(), values)
    assert [axis["unit"] for axis in node.metadata["axes"]] == ["nanometer"] * 3
    assert zarr.open_array(path / "0", mode="r").shards is not None
    volume = open_volume(path)
    assert volume.voxel_size == (40, 10, 10) and volume.facts.dataset == "test"


def test_unfinished_store_is_refused(tmp_path):
    create_image_array(tmp_path / "a.ome.zarr" / "0", (4, 4, 4), np.uint8)
    with pytest.raises(StoreError, match=r"a\.ome\.zarr: .*finished"):
        open_volume(tmp_path / "a.ome.zarr")


@pytest.mark.parametrize("text", ["{", '{"node_type": "array"}', '{"node_type": "group", "attributes": {}}'])
def test_foreign_group_is_refused(tmp_path, text):
    (tmp_path / "zarr.json").write_text(text)
    with pytest.raises(StoreError, match=str(tmp_path)):
        open_volume(tmp_path)


@pytest.mark.parametrize("damage", ["flip", "truncate"])
def test_damaged_chunk_is_found(tmp_path, damage):
    array = create_array(tmp_path / "a", (1, 64, 64), np.float32, chunk=(1, 64, 64))
    array[array.box((0, 0, 0))] = np.random.default_rng(0).random((1, 64, 64), np.float32)
    file = array.chunk_path((0, 0, 0))
    content = bytearray(file.read_bytes())
    if damage == "flip":
        content[len(content) // 2] ^= 1
    else:
        del content[-100:]
    file.write_bytes(content)
    with pytest.raises(StoreError, match=r"c/0/0/0: .*damaged"):
        Array(tmp_path / "a")[:, :, :]


@contextlib.contextmanager
def no_more_files(chunk):
    """Let the process open no further file, even if the garbage collector closes one meanwhile."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@contextlib.contextmanager
def instead(chunk, place):
    """Make a chunk's path point to an unreadable place."""
    aside = chunk.with_name("aside")
    chunk.rename(aside)
    chunk.symlink_to(place)
    yield
    assert chunk.is_symlink(), "what could not be read was deleted"
    aside.replace(chunk)


TROUBLES = {
    "Too many open files": no_more_files,
    "Input/output error": lambda chunk: instead(chunk, "/proc/self/mem"),
}


@pytest.mark.parametrize("cause", TROUBLES)
@pytest.mark.parametrize("shard", [None, (2, 64, 64)])
def test_os_error_is_not_reported_as_corruption(tmp_path, cause, shard):
    array = create_array(tmp_path / "a", (2, 64, 64), np.uint8, chunk=(2, 32, 32), shard=shard)
    values = np.random.default_rng(0).integers(0, 255, array.shape, np.uint8)
    array[:, :, :] = values
    for use in (lambda: array.is_intact((0, 0, 0)), lambda: array[:, :, :], lambda: array.loss((0, 0, 0))):
        with TROUBLES[cause](array.chunk_path((0, 0, 0))), pytest.raises(AccessError, match=cause):
            use()
    np.testing.assert_array_equal(array[:, :, :], values)


def test_too_many_open_files_is_not_reported_as_unfinished(tmp_path):
    create_array(tmp_path / "a", (4, 4), np.uint8, chunk=(2, 2))
    with no_more_files(tmp_path / "a"), pytest.raises(OSError, match="Too many open files"):
        Array(tmp_path / "a")


def test_all_zero_chunk_is_written(tmp_path):
    array = create_array(tmp_path / "a", (4, 4), np.float32, chunk=(2, 2))
    array[array.box((1, 0))] = np.zeros((2, 2), np.float32)
    assert array.exists((1, 0)) and not array.exists((0, 0))


def names(folder):
    return sorted(path.name for path in folder.iterdir())


def write_part(partial, name):
    """Write a file as in a store."""
    (partial / "c").mkdir(exist_ok=True)
    (partial / "c" / name).write_text(name)


def test_replaced_keeps_the_old_output_until_the_new_is_complete(tmp_path):
    path = tmp_path / "store"
    with atomic_folder(path) as partial:
        write_part(partial, "1")
    with pytest.raises(RuntimeError), atomic_folder(path) as partial:
        write_part(partial, "2")
        raise RuntimeError
    assert names(tmp_path) == ["store"] and names(path / "c") == ["1"]


def _build(path, text, started, go):
    with atomic_folder(path) as partial:
        write_part(partial, text)
        started.set()
        go.wait(120)
        write_part(partial, f"{text}-end")


@pytest.mark.slow
def test_concurrent_builders_of_a_store_do_not_mix(tmp_path):
    path = tmp_path / "store"
    context = multiprocessing.get_context("spawn")
    events = [(context.Event(), context.Event()) for _ in range(2)]
    builders = [context.Process(target=_build, args=(path, n, *e)) for n, e in zip("12", events, strict=True)]
    for builder, (started, _) in zip(builders, events, strict=True):
        builder.start()
        assert started.wait(120)
    for builder, (_, go) in zip(builders, events, strict=True):
        go.set()
        builder.join()
        assert builder.exitcode == 0
    assert names(path / "c") == ["2", "2-end"] and names(tmp_path) == ["store"]


@pytest.mark.slow
def test_leftovers_of_a_killed_builder_are_removed(tmp_path):
    path = tmp_path / "store"
    context = multiprocessing.get_context("spawn")
    started, go = context.Event(), context.Event()
    builder = context.Process(target=_build, args=(path, "1", started, go))
    builder.start()
    assert started.wait(120)
    builder.kill()
    builder.join()
    assert len(list(tmp_path.glob(".store.partial-*"))) == 1
    with atomic_folder(path) as partial:
        write_part(partial, "3")
    assert names(tmp_path) == ["store"]


def test_write_atomically_leaves_no_temporary_file(tmp_path):
    write_atomically(tmp_path / "a.json", json.dumps({"a": 1}))
    assert [p.name for p in tmp_path.iterdir()] == ["a.json"]


def test_cast_rounds_and_clips():
    np.testing.assert_array_equal(
        cast_to(np.array([-3.0, 1.5, 2.4, 300.0]), np.dtype(np.uint8)), [0, 2, 2, 255]
    )


@pytest.fixture
def bare_array(tmp_path):
    create_array(tmp_path / "0", (2, 3, 4), np.uint8, chunk=(2, 3, 4))
    return tmp_path


def opened(path, size=(30, 0.5, 0.25), level="0", origin=(1, 2, 3), **changes):
    metadata = multiscale("a", size, [level], [(1, 1, 1)], origin) | changes
    ome = {"ome": {"multiscales": [metadata]}}
    (path / "zarr.json").write_text(json.dumps({"node_type": "group", "attributes": ome}))
    return open_volume(path)


def test_foreign_image_is_its_own_raw_data_at_the_sum_of_its_translations(bare_array):
    volume = opened(
        bare_array, coordinateTransformations=[{"type": "translation", "translation": [10, 20, 30]}]
    )
    grid = VoxelGrid(shape=(2, 3, 4), voxel_size=(30, 0.5, 0.25), origin=(11, 22, 33))
    assert volume.placement == Placement(raw=grid) and volume.valid == np.s_[0:3, 0:4]
    assert volume.restoration == RestoredMetadata() and volume.is_tissue(np.s_[0:1, 0:1, 0:1])
    assert opened(bare_array, origin=(1, np.inf, 3)).translation == (0, 0, 0)
    for name in ("made", "intensity"):
        with pytest.raises(StoreError):
            getattr(volume, name)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"size": (1, 0, 1)}, r"invalid voxel size \(1, 0, 1\)"),
        ({"size": (1, 1, np.inf)}, "invalid voxel size"),
        ({"level": "../0"}, "outside the store"),
        ({"level": "/0"}, "outside the store"),
        ({"level": "1"}, "no finished Zarr array"),
        ({"axes": [{"name": name} for name in "xyz"]}, "but are x, y, z"),
    ],
)
def test_image_with_unusable_metadata_is_refused(bare_array, changes, message):
    with pytest.raises(StoreError, match=message):
        opened(bare_array, **changes)


def test_own_image_keeps_its_origin_and_names_a_lost_level(bare_array):
    write_image_metadata(bare_array, "a", (4, 2, 2), RestoredMetadata(model="m"), origin=(1, 2, 3))
    volume = open_volume(bare_array)
    assert (volume.voxel_size, volume.translation, volume.restoration.model) == ((4, 2, 2), (1, 2, 3), "m")
    shutil.rmtree(bare_array / "0")
    with pytest.raises(LostPartsError, match=rf"^{bare_array / '0'}/zarr\.json: this part"):
        open_volume(bare_array)


def test_only_groups_with_a_provenance_have_a_backup(tmp_path):
    write_group(tmp_path / "plain", {"emdiffuse": {}})
    write_volume(tmp_path / "made", np.zeros((1, 2, 2), np.uint8), (1, 1, 1))
    assert list(tmp_path.glob("*/.zarr.json.kept")) == [tmp_path / "made/.zarr.json.kept"]
    assert read_metadata(tmp_path / "plain", "group")["zarr_format"] == 3


@pytest.mark.parametrize(("interval", "unit", "step"), [(None, {}, 1), (0.2, {"unit": "second"}, 0.2)])
def test_frames_get_a_time_axis_that_starts_at_zero(interval, unit, step):
    image = multiscale("a", (40, 10, 5), ["1"], [(1, 2, 4)], (7, 8, 9))
    convert_to_time_axis(image, interval)
    assert image["axes"][0] == {"name": "t", "type": "time", **unit}
    assert image["datasets"][0]["coordinateTransformations"] == [
        {"type": "scale", "scale": [step, 20, 20]},
        {"type": "translation", "translation": [0, 13, 16.5]},
    ]


@pytest.mark.parametrize(
    ("dtype", "channel", "label", "limits"),
    [("int8", "SE", "SE", (-128, 127)), ("float32", None, "0", (3, 9))],
)
def test_display_window_lies_within_the_limits_of_the_type(dtype, channel, label, limits):
    assert omero_metadata(DisplayHints(), np.dtype(dtype)) == {}
    omero = omero_metadata(DisplayHints(window=(3, 9), channel=channel), np.dtype(dtype))["omero"]
    window = {"min": limits[0], "max": limits[1], "start": 3, "end": 9}
    assert omero["channels"] == [{"label": label, "color": "FFFFFF", "active": True, "window": window}]


def test_slices_count_as_aligned_after_any_alignment():
    crop = GridStep(shape=(2, 2, 2))
    placement = Placement(raw=VoxelGrid(shape=(3, 3, 3)), steps=[crop])
    cases = [{"placement": placement}, {"placement": placement.then(crop.but(alignment="a"))}]
    cases.append({"slices_moved": {"count": 1}})
    assert [VolumeMetadata(**case).slices_aligned for case in cases] == [False, True, True]


def test_message_names_the_file_of_its_slice():
    assert VolumeMetadata(slice_files=("a", "b", "c")).with_file_names("slice 1 is") == "slice 1 (b) is"
