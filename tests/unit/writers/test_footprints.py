"""The ways in which labels stay on their tissue, and those in which they would leave it."""

import json

import h5py
import numpy as np
import pytest
import tifffile
import zarr

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.footprints import Footprint, require_same_tissue
from emdiffuse.writers.output_image import OutputImage

SHAPE = (4, 16, 16)


def placed(shift=0.0, start=(0, 0, 0)):
    """Return the placement of a crop whose slice 2 is then shifted."""
    transforms = SliceTransforms.unmoved(SHAPE[0], SHAPE[1:])
    transforms.matrices[2, 0, 2] = shift
    crop = Placement(raw=VoxelGrid(shape=(6, 32, 32))).then(GridStep(shape=SHAPE, start=start))
    return crop.then(GridStep(shape=SHAPE, alignment=transforms.packed()))


@pytest.mark.parametrize("record", ["files", "pixels"])
@pytest.mark.parametrize(
    ("slices", "stays"),
    [
        ("abcdef", True),
        ("abcdefgh", True),
        ("abXYef", True),
        ("abcdee", True),
        ("", True),
        ("Xabcdef", False),
        ("abcdeXf", False),
        ("abcdfX", False),
        ("abcdfe", False),
        ("abcXYZ", False),
    ],
)
def test_slices_must_keep_their_numbers(record, slices, stays):
    movement = Footprint(**{record: "abcdef"}).movement(Footprint(**{record: slices}))
    assert (movement is None) == stays


def test_the_same_files_or_the_same_pixels_show_the_same_tissue():
    before = Footprint(files="abc", pixels="abc")
    assert before.movement(Footprint(files="abc", pixels="XYZ")) is None
    assert before.movement(Footprint(files="XYZ", pixels="abc")) is None


@pytest.mark.parametrize(
    ("after", "movement"),
    [
        (Footprint(placed(1.0, (1, 0, 0))), None),
        (Footprint(placed(1.5, (1, 0, 0))), "the tissue of slice 2 would move by 1.5 pixels"),
        (Footprint(placed(5.0, (1, 0, 0)), missing=[2]), None),
        (Footprint(placed(5.0, (1, 0, 0)), "abcXef"), None),
        (Footprint(placed(5.0, (1, 0, 0)), "abXdef"), "the tissue of slice 2 would move by 5.0 pixels"),
        (Footprint(placed(start=(1, 4, 3))), "the tissue of slice 0 would move by 5.0 pixels"),
        (Footprint(placed(start=(2, 0, 0))), "slice 0 would come from another depth"),
    ],
)
def test_voxels_must_come_from_the_same_places(after, movement):
    assert Footprint(placed(start=(1, 0, 0)), "abcdef").movement(after) == movement
    assert Footprint(None, "abcdef").movement(after) is None


def test_export_without_a_record_lies_on_its_raw_data():
    assert Footprint().movement(Footprint(placed(3.0)))
    assert Footprint(placed(3.0)).movement(Footprint())


def test_each_slice_is_identified_by_its_file_or_its_place_in_a_stack():
    def files(checksums):
        sources = [{"sha256": checksum} for checksum in checksums]
        return Footprint.from_metadata({"sources": sources, "placement": placed().as_json()}).files

    assert files("abcdef") == files("abcdefM") == list("abcdef")
    assert len({*files("a"), *files("b")}) == 12
    assert files("") == []


@pytest.mark.parametrize("name", ["ome_zarr", "ome_zarr_old", "precomputed", "hdf5"])
def test_labels_stop_an_export_with_another_alignment(tmp_path, name):
    path = tmp_path / ("out.h5" if name == "hdf5" else "out")

    def export(placement, overwrite=False):
        image = OutputImage(np.ones(SHAPE, np.uint8), (10, 10, 10), placement=placement)
        with overwrite_option(overwrite):
            write(path, image, VolumeFormat[name])

    export(placed())
    if name == "hdf5":
        with h5py.File(path, "a") as file:
            file["labels"] = [1]
    else:
        (path / "labels.csv").touch()
    export(placed(0.5))
    with pytest.raises(OutputError, match=r"labels.* would move by 2\.5 pixels"):
        export(placed(3.0))
    export(placed(3.0), overwrite=True)


@pytest.mark.parametrize("zarr_format", [2, 3])
@pytest.mark.parametrize(
    ("labelled", "shape", "other_file", "may_move"),
    [
        (1, (5, 20, 20), None, True),
        (1, (2, 20, 20), None, True),
        (2, (5, 20, 20), None, False),
        (1, (5, 10, 10), None, False),
        (1, (5, 20, 20), "points.csv", False),
    ],
)
@pytest.mark.each_value_once
def test_only_a_slice_without_labels_may_move(labelled, shape, other_file, may_move, zarr_format, tmp_path):
    image = Placement(raw={"shape": (5, 20, 20)})
    transforms = SliceTransforms.unmoved(5, (20, 20))
    transforms.matrices[2, 0, 2] = 3
    moved = image.then(GridStep(shape=image.shape, alignment=transforms.packed()))
    labels = np.zeros(shape, np.uint32)
    labels[labelled, 3, 4] = 7
    cells = zarr.create_group(tmp_path / "labels", zarr_format=zarr_format).create_group("cells")
    cells.create_array("0", data=labels)
    cells.create_array("1", data=labels[::2, ::2, ::2])
    if other_file:
        (tmp_path / "labels" / other_file).write_text("1,2,3", encoding="utf-8")
    movement = Footprint(image).movement(Footprint(moved), [tmp_path / "labels"])
    assert (movement is None) == may_move


RAW = Placement(raw=VoxelGrid(shape=(6, 20, 30)))


def region(start=(0, 0, 0), shape=(6, 20, 30), scale=(1, 1, 1)):
    return RAW.but(steps=(GridStep(shape=shape, start=start, scale=scale),))


def exported(folder, placement, **info):
    """Return the metadata of an export with a placement, which is all that its footprint needs."""
    folder.mkdir(exist_ok=True)
    (folder / "info").write_text(json.dumps({"placement": placement.as_json(), **info}), encoding="utf-8")
    return folder


@pytest.mark.parametrize("axis", range(3))
@pytest.mark.parametrize(("shift", "covers"), [(0.5, True), (-0.5, True), (0.6, False), (-0.6, False)])
def test_region_is_covered_up_to_half_a_voxel(tmp_path, axis, shift, covers):
    earlier = exported(tmp_path, region((1, 1, 1), (4, 10, 20)))
    start = 1 + shift * np.eye(3)[axis]
    assert Footprint(region(start.tolist(), (4, 10, 20))).covers(earlier) == covers


@pytest.mark.parametrize(("width", "covers"), [(26, True), (25, False)])
def test_coarser_voxels_of_either_image_allow_more_rounding(tmp_path, width, covers):
    coarse = RAW.then(GridStep.resampling((6, 20, 7), (1, 1, 4)))  # which shows 28 columns
    assert Footprint(region(shape=(6, 20, width))).covers(exported(tmp_path, coarse)) == covers
    assert Footprint(coarse).covers(exported(tmp_path, region(shape=(6, 20, 56 - width)))) == covers


def test_finer_voxels_allow_half_a_raw_voxel_and_an_alignment_uncovers_nothing(tmp_path):
    earlier = exported(tmp_path, RAW.then(GridStep.resampling((24, 20, 30), (0.25, 1, 1))))
    for slices, covers in ((22, True), (21, False)):
        assert (
            Footprint(RAW.then(GridStep.resampling((slices, 20, 30), (0.25, 1, 1)))).covers(earlier) == covers
        )
    assert Footprint(placed(9.0)).covers(exported(tmp_path, placed()))


@pytest.mark.parametrize("kind", ["folder", "transforms", "hdf5"])
def test_output_without_steps_is_covered_by_an_uncropped_one_that_is_no_smaller(tmp_path, kind):
    if kind == "folder":
        earlier = exported(tmp_path, RAW)
    elif kind == "transforms":
        earlier = tmp_path / "a.json"
        earlier.write_text(json.dumps({"slices": [{}] * 6, "height": 20, "width": 30}), encoding="utf-8")
    else:
        earlier = tmp_path / "a.h5"
        with h5py.File(earlier, "w") as file:
            file["raw"] = np.zeros(RAW.shape, np.uint8)
    assert Footprint(region(shape=(12, 20, 30), start=(-0.25, 0, 0), scale=(0.5, 1, 1))).covers(earlier)
    assert not Footprint(region(shape=(12, 20, 30), scale=(0.25, 1, 1))).covers(earlier)
    assert not Footprint(region(start=(1, 2, 3))).covers(earlier) and not Footprint().covers(earlier)
    for shape in ((5, 20, 30), (6, 30, 20)):
        assert not Footprint(region(shape=shape)).covers(earlier)


def test_output_of_unknown_shape_is_not_covered(tmp_path):
    (tmp_path / "a.json").write_text(json.dumps({"height": 20, "width": 30}), encoding="utf-8")
    assert not Footprint(region()).covers(tmp_path / "a.json")


@pytest.mark.parametrize(
    ("after", "movement"),
    [
        (region(start=(0.25, 0, 0)), None),
        (region(start=(-0.3, 0, 0)), "slice 0 would come from another depth"),
        (region(scale=(1.06, 1, 1)), "slice 5 would come from another depth"),
        (region(shape=(5, 20, 30), scale=(1.06, 1, 1)), None),
        (region(shape=(9, 20, 30), scale=(1.05, 1, 1)), None),
        (region(scale=(1, 2, 1)), "the tissue of slice 0 would move by 19.0 pixels"),
        (region(scale=(1, 1, 2)), "the tissue of slice 0 would move by 29.0 pixels"),
        (region(start=(0, 19, 0), scale=(1, 0.5, 1)), "the tissue of slice 0 would move by 19.0 pixels"),
    ],
)
def test_all_common_slices_are_compared_up_to_their_corners(after, movement):
    assert Footprint(RAW).movement(Footprint(after)) == movement


def test_slice_that_was_missing_or_scanned_again_may_move():
    moved = placed(5.0)
    assert Footprint(placed(), missing=[2]).movement(Footprint(moved)) is None
    uncropped = Placement(raw=VoxelGrid(shape=SHAPE))
    assert Footprint(uncropped, missing=[2]).movement(Footprint(uncropped.then(moved.steps[-1]))) is None
    assert Footprint(placed(), missing=[1, 3]).movement(Footprint(moved))
    assert Footprint(placed(), "abcd").movement(Footprint(moved, "abXdef")) is None
    assert Footprint(placed(), "abcd", "abcd").movement(Footprint(moved, "WXYd", "abcd"))


@pytest.mark.parametrize(("addition", "may_move"), [("@note", True), ("raw@note", True), ("labels", False)])
def test_attributes_of_an_hdf5_file_lie_on_no_tissue(tmp_path, addition, may_move):
    path = tmp_path / "a.h5"
    with h5py.File(path, "w") as file:
        file.create_dataset("raw", SHAPE, np.uint8).attrs["placement"] = placed().text
    movement = Footprint(placed(3.0)).movement_in(path, [path / "@author", path / addition])
    assert (movement is None) == may_move


@pytest.mark.parametrize(
    ("slices", "spacing", "may_move"),
    [(6, None, True), (3, None, False), (3, 10.05, True), (6, 20, False)],
)
def test_labels_of_the_measured_slices_alone_may_lie_on_any_slice(tmp_path, slices, spacing, may_move):
    measured = Placement(raw=VoxelGrid(shape=(3, 8, 12), voxel_size=(20, 5, 5)))
    image = measured.then(GridStep(shape=(6, 8, 12), scale=(0.5, 1, 1)))
    transforms = SliceTransforms.unmoved(6, (8, 12))
    transforms.matrices[1, 0, 2] = 3
    moved = image.then(GridStep(shape=image.shape, alignment=transforms.packed()))
    values = np.zeros((slices, 8, 12), np.uint16)
    values[[0, 2], 3, 4] = 7
    if spacing:
        write(tmp_path / "labels.tif", OutputImage(values, (spacing, 5, 5)))
    else:
        tifffile.imwrite(tmp_path / "labels.tif", values, photometric="minisblack")
    movement = Footprint(image).movement(Footprint(moved), [tmp_path / "labels.tif"])
    assert (movement is None) == may_move


def test_additions_to_a_store_need_the_grid_and_the_tissue_of_its_finished_replacement(tmp_path):
    def store(name, shift, width=16):
        scale = {"size": [width, 16, 4], "resolution": [8, 8, 8], "voxel_offset": [0, 0, 0]}
        write_manifest(exported(tmp_path / name, placed(shift), scales=[scale]))
        return tmp_path / name

    old = store("old", 0.0)
    (old / "points.csv").touch()
    require_same_tissue(old, store("same", 0.5))
    for new in (store("moved", 3.0), store("wider", 0.0, width=17)):
        with pytest.raises(OutputError, match=r"points\.csv"):
            require_same_tissue(old, new)


@pytest.mark.parametrize(("labelled", "width", "may_move"), [(3, 16, True), (2, 16, False), (3, 8, False)])
def test_one_of_several_label_images_is_enough_to_hold_a_slice(tmp_path, labelled, width, may_move):
    for name, z, columns in (("cells.tif", 1, 16), ("vesicles.tif", labelled, width)):
        values = np.zeros((4, 16, columns), np.uint16)
        values[z, 3, 4] = 7
        tifffile.imwrite(tmp_path / name, values, photometric="minisblack")
    movement = Footprint(placed()).movement(Footprint(placed(3.0)), sorted(tmp_path.iterdir()))
    assert (movement is None) == may_move


def test_output_without_steps_that_is_larger_along_one_axis_keeps_its_own_extent(tmp_path):
    earlier = exported(tmp_path, Placement(raw=VoxelGrid(shape=(7, 20, 30))))
    assert not Footprint(RAW).covers(earlier)
