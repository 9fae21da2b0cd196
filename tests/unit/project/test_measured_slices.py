"""The measured slices that are handed over have the values of the raw data, and overlay the result."""

import shutil
from pathlib import Path
from typing import get_args

import direct_project
import exhaustive
import numpy as np
import pytest
import simulated
import tifffile
from direct_project import ACQUIRED, REGISTERED, configured, deliver, file_of, scan

from emdiffuse.config import layout
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.stores.array import Array
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SLICES = range(3, 9)
EXPORT_FOLDER = layout.export_folder(layout.RESULTS, "a", "m")


@pytest.fixture
def empty_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    direct_project.save(*SLICES)


def read(file):
    """Return the voxels of a file, and the positions of their centres along each axis."""
    source = as_upright(open_source(file))
    axes = zip(source.translation, source.voxel_size, source.shape, strict=True)
    return source.read(0, source.shape[0]), [first + side * np.arange(count) for first, side, count in axes]


def delivered(format="tiff", **keys):
    return deliver(configured(**keys).but(export=format))


@pytest.mark.parametrize("format", exhaustive.marked(get_args(layout.ExportFormat), 2))
def test_thin_slices_lie_where_the_result_has_them(finished_project, format):
    export = delivered(format)
    measured, (depths, *plane) = read(export.measured)
    result, (result_depths, *result_plane) = read(export.path)
    np.testing.assert_array_equal(measured, [scan(z) for z in SLICES])
    np.testing.assert_allclose(plane, result_plane)
    np.testing.assert_array_equal(result[::2], measured)
    rounding = 5 * (format == "precomputed")  # whose volumes start at whole voxels
    np.testing.assert_allclose(depths, result_depths[::2], atol=rounding)


@pytest.mark.parametrize("format", exhaustive.marked(get_args(layout.ExportFormat), 1))
def test_thick_slices_of_a_crop_fill_the_same_box_as_the_result(empty_project, format):
    keys = {"slice_thickness": 1, "crop": {"z": [1, 5], "y": [4, 28], "x": [8, 32]}}
    direct_project.run(**keys)
    export = delivered(format, **keys)
    measured, (depths, *plane) = read(export.measured)
    _, (result_depths, *result_plane) = read(export.path)
    np.testing.assert_array_equal(measured, [scan(z)[4:28, 8:] for z in SLICES[1:5]])
    np.testing.assert_allclose(plane, result_plane, atol=1e-3)
    np.testing.assert_allclose(depths, result_depths.reshape(4, -1).mean(1), atol=1e-3)


def test_uneven_slices_lie_at_their_positions(empty_project):
    positions = [0, 20, 70, 90, 130, 140]
    keys = {"positions": positions}
    direct_project.run(**keys)
    export = delivered(**keys)
    measured, (depths, *_) = read(export.measured)
    np.testing.assert_allclose(depths, read(export.path)[1][0])
    np.testing.assert_array_equal(measured[np.array(positions) // 10], [scan(z) for z in SLICES])


def test_slices_are_aligned_alike_whichever_copy_is_left(empty_project):
    size = (32, 32)
    unmoved = SliceTransforms.unmoved(len(SLICES), size)
    matrices = np.stack([rigid_matrix(size, (z / 3, -z), z) for z in range(len(SLICES))])
    SliceTransforms(size, matrices, unmoved.bends, unmoved.order).write(Path("moves.json"))
    keys = {"alignment": {"method": "rigid", "transforms": "moves.json"}}
    direct_project.run(**keys)
    aligned = Array(REGISTERED / "0")[:, :, :]
    assert not np.array_equal(aligned[-1], scan(SLICES[-1]))
    for hidden in ([], [REGISTERED, ACQUIRED], [REGISTERED, Path("stack")]):
        for number, path in enumerate(hidden):
            path.rename(f"hidden{number}")
        measured = delivered(**keys).measured
        np.testing.assert_array_equal(read(measured)[0], aligned)
        shutil.rmtree(EXPORT_FOLDER)
        for number, path in enumerate(hidden):
            Path(f"hidden{number}").rename(path)


def test_corrections_do_not_reach_them_and_excluded_slices_are_black(empty_project):
    raw = simulated.tissue()[SLICES, :32, :32]
    raw[2] //= 2
    tifffile.imwrite(file_of(SLICES[2]), raw[2])
    keys = {"repair": "brightness", "without": [4]}
    direct_project.run(**keys)
    assert not np.array_equal(Array(REGISTERED / "0")[:, :, :][2], raw[2])
    raw[4] = 0
    np.testing.assert_array_equal(read(delivered(**keys).measured)[0], raw)


def test_marked_damage_is_delivered_as_it_was_measured(empty_project):
    mask = np.zeros((len(SLICES), 32, 32), np.uint8)
    mask[2, 10:20, 10:20] = 255
    tifffile.imwrite("damage.tif", mask)
    direct_project.run(damage_mask="damage.tif")
    measured = delivered(damage_mask="damage.tif").measured
    np.testing.assert_array_equal(read(measured)[0], [scan(z) for z in SLICES])
    file_of(SLICES[-1]).unlink()
    assert direct_project.raw(damage_mask="damage.tif").difference()


def test_without_raw_data_an_earlier_file_stays_but_no_corrected_copy_is_called_measured(
    empty_project, caplog
):
    direct_project.run(repair="brightness")
    measured = delivered(repair="brightness").measured
    shutil.rmtree("stack")
    assert delivered(repair="brightness").measured == measured
    shutil.rmtree(EXPORT_FOLDER)
    export = delivered(repair="brightness")
    assert export.measured is None and export.path.exists() and "bring the raw data back" in caplog.text


def test_slices_that_were_freed_of_stripes_are_delivered_with_them(empty_project):
    raw = simulated.tissue()[SLICES, :64, :64] // 2 + np.random.default_rng(0).integers(0, 90, 64, np.uint8)
    for z, image in zip(SLICES, raw, strict=True):
        tifffile.imwrite(file_of(z), image)
    direct_project.run(repair="stripes")
    assert not np.array_equal(Array(REGISTERED / "0")[:, :, :], raw)
    np.testing.assert_array_equal(read(delivered(repair="stripes").measured)[0], raw)
