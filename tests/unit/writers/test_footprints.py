"""The ways in which labels stay on their tissue, and those in which they would leave it."""

import h5py
import numpy as np
import pytest
import zarr

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.footprints import Footprint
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

    export(None)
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
