"""Labels and masks land on the voxels that they mark, whatever was done to the volume."""

import json
from dataclasses import dataclass
from unittest import mock

import exhaustive
import numpy as np
import pytest
import tifffile
from hypothesis import HealthCheck, Phase, example, given, settings
from hypothesis import strategies as st
from scipy import ndimage

import emdiffuse
from emdiffuse.acquisition.acquire import canonical_source
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.labels import open_labels
from emdiffuse.registration import align_stack
from emdiffuse.registration.stacks.estimation import StackAlignment
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix
from emdiffuse.writers import write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage

SHAPE, CROP, PIXEL = (8, 64, 80), {"z": (2, 8), "y": (8, 60), "x": (20, 76)}, 10.0
MARKS = {1: (2, 24, 36), 2: (4, 40, 56), 3: (7, 28, 60)}
"""The slice and the top left corner of each marked square of 4 x 4 pixels."""
FORMATS = [".tif", ".ome.tif", ".mrc", ".h5", ".ome.zarr", ".precomputed"]
LABELS = np.zeros(SHAPE, np.uint16)
for number, (z, y, x) in MARKS.items():
    LABELS[z, y : y + 4, x : x + 4] = number
IMAGE = np.where(LABELS, 250, np.random.default_rng(0).integers(20, 40, SHAPE)).astype(np.uint8)


@dataclass
class Case:
    raw: str = ".tif"
    result: str = ".tif"
    layer: str = ".tif"
    drawn: str = "plain"
    crop: bool = False
    align: bool = False
    uneven: bool = False
    thickness: float = 0
    factor: float = 4
    origin: tuple[float, float, float] = (0, 0, 0)


CASES = st.builds(
    Case,
    *[st.sampled_from(FORMATS)] * 3,
    st.sampled_from(["plain", "sized", "coarse", "box"]),
    *[st.booleans()] * 3,
    st.sampled_from([0, 0.5, 1]),
    st.sampled_from([2, 2.5, 4, 5.625]),
    st.sampled_from([(0, 0, 0), (9000, 640, 1280)]),
)


def values_of(path):
    source = as_upright(open_labels(path))
    return source.read(0, source.shape[0])


def saved(path, values, *geometry):
    write(path, OutputImage(values, *geometry))
    return path


def drawn_layer(folder, case, size):
    """Save the labels as some program would: without metadata, with them, binned, or only a box of them."""
    if case.drawn == "plain":
        return saved(folder / "labels.tif", LABELS)
    values, scale, start = {
        "sized": (LABELS, 1, (0, 0, 0)),
        "coarse": (LABELS[:, ::2, ::2], (1, 2, 2), (0, 0.5, 0.5)),
        "box": (LABELS[2:, 20:44, 32:72], 1, (2, 20, 32)),
    }[case.drawn]
    if case.raw == case.layer == ".mrc" and case.drawn == "box":
        start = (2, SHAPE[1] - 44, 32)  # from the lowest row
    origin = np.add(case.origin, np.multiply(start, size))
    return saved(folder / f"labels{case.layer}", values, tuple(np.multiply(size, scale)), tuple(origin))


def random_alignment(source, *_):
    """Stand in for the estimate of an alignment, with shifts, rotations and bends."""
    depth, *size = source.shape
    random = np.random.default_rng(1)
    matrices = [rigid_matrix(size, random.uniform(-5, 5, 2), random.uniform(-6, 6)) for _ in range(depth)]
    bends = random.uniform(-1.5, 1.5, (depth, 2, 3, 3)).astype(np.float32)
    return StackAlignment(
        SliceTransforms(tuple(size), np.stack(matrices), bends, tuple(range(depth))), [], []
    )


def marks_in(result):
    """Return the centre of each mark in a restored volume, in the order of their slices."""
    regions, count = ndimage.label(result > 140)
    assert count == len(MARKS)
    peaks = (np.where(regions == n, result, 0) for n in range(1, count + 1))
    return sorted(np.argwhere(peak >= 0.9 * peak.max()).mean(0).tolist() for peak in peaks)


@pytest.mark.slow
@settings(
    max_examples=25 if exhaustive.enabled else 10,
    phases=[Phase.explicit, Phase.generate],
    suppress_health_check=list(HealthCheck),
)
@given(CASES)
@example(Case(".mrc", ".mrc", ".mrc", "box", True, True, True, 1, 5.625, (9000, 640, 1280)))
@example(Case(".tif", ".precomputed", ".precomputed", "box", True, False, False, 0, 2.5))
def test_labels_and_masks_land_on_the_marks(tmp_path_factory, case):
    folder, size = tmp_path_factory.mktemp("case"), (case.factor * PIXEL, PIXEL, PIXEL)
    raw, labels = saved(folder / f"raw{case.raw}", IMAGE, size, case.origin), drawn_layer(folder, case, size)
    crop = CROP if case.crop else None
    options = {"crop": crop, "align": case.align, "thickness": case.thickness, "auto_correct": False}
    if case.uneven:
        options["positions"] = (size[0] * np.cumsum([0, 1, 1, 0.8, 1.9, 0.7, 1.6, 1])).tolist()
    with mock.patch.object(align_stack, "estimate_alignment", random_alignment):
        restored = emdiffuse.restore(raw, "linear", **options)
        restored.save(result := folder / f"result{case.result}")
        tissue = emdiffuse.restore(raw, "linear", tissue_mask=labels, **options).volume.tissue_mask

    export_volume(labels, placed := folder / f"placed{case.layer}", like=result)
    on_result = values_of(placed)
    for number, centre in zip(MARKS, marks_in(values_of(result)), strict=True):
        z, y, x = np.rint(centre).astype(int)
        assert np.abs(np.argwhere(on_result[z] == number).mean(0) - centre[1:]).max() < 1.1
        assert on_result[z, y, x] == number

    export_volume(placed, folder / "back.tif", like=raw)
    segmented = saved(folder / "segmented.tif", on_result)
    export_volume(segmented, folder / "named.tif", like=raw, drawn_on=result)
    for back in map(values_of, (folder / "back.tif", folder / "named.tif")):
        assert np.count_nonzero(back != LABELS) <= 8 * len(MARKS) * case.align
        assert all((back[z, y + 1 : y + 3, x + 1 : x + 3] == n).all() for n, (z, y, x) in MARKS.items())

    bright = np.argwhere(restored.scan[:] > 140)
    assert tissue.cells[*(bright // tissue.cell).T].all() and tissue.cells.sum() <= 12 * len(MARKS)
    damaged = as_upright(open_source(raw, reading=Reading(crop=crop, damage_mask=labels)))
    np.testing.assert_array_equal(
        damaged.damage.read(0, damaged.shape[0]), damaged.read(0, damaged.shape[0]) > 140
    )


@pytest.mark.slow
@pytest.mark.parametrize("suffix", [".png", ".tif"])
def test_labels_follow_an_enlarged_crop_that_has_the_shape_of_the_raw_image(image_models, tmp_path, suffix):
    raw, labels = saved(tmp_path / "raw.tif", IMAGE[2:3]), saved(tmp_path / "labels.tif", LABELS[2:3])
    crop, result = {"y": (8, 40), "x": (20, 60)}, tmp_path / f"large{suffix}"
    emdiffuse.restore(raw, image_models / "emdiffuse-r", crop=crop, steps=1).save(result)
    export_volume(labels, tmp_path / "up.tif", like=result)
    np.testing.assert_array_equal(
        values_of(tmp_path / "up.tif"), LABELS[2:3, 8:40, 20:60].repeat(2, 1).repeat(2, 2)
    )
    export_volume(tmp_path / "up.tif", tmp_path / "down.tif", like=raw)
    np.testing.assert_array_equal(values_of(tmp_path / "down.tif"), LABELS[2:3])


@pytest.mark.slow
def test_labels_follow_a_result_of_a_converted_crop_and_its_copy(tmp_path):
    raw, labels = saved(tmp_path / "raw.tif", IMAGE, (40, 10, 10)), saved(tmp_path / "labels.tif", LABELS)
    export_volume(raw, tmp_path / "crop.h5", reading=Reading(crop=Crop(**CROP)))
    emdiffuse.restore(tmp_path / "crop.h5", "linear", thickness=1, auto_correct=False).save(
        tmp_path / "a.ome.zarr"
    )
    export_volume(tmp_path / "a.ome.zarr", tmp_path / "copy.mrc")
    cropped = LABELS[2:8, 8:60, 20:76]
    for source in (labels, saved(tmp_path / "cropped.tif", cropped)):
        with overwrite_option(True):
            export_volume(source, tmp_path / "out.tif", like=tmp_path / "copy.mrc")
        np.testing.assert_array_equal(values_of(tmp_path / "out.tif"), cropped.repeat(4, 0))


@pytest.mark.slow
@pytest.mark.parametrize("origin", [(0, 0, 0), (9010, 642, 1285)])
def test_precomputed_layers_of_the_same_raw_data_cover_the_same_region(tmp_path, origin):
    raw = saved(tmp_path / "raw.tif", IMAGE, (40, 10, 10), origin)
    export_volume(raw, tmp_path / "raw.precomputed")
    export_volume(raw, tmp_path / "fine.precomputed", voxel_size=(10, 5, 5))
    restored = emdiffuse.restore(raw, "linear", thickness=1, auto_correct=False)
    for name in ("a.precomputed", "a.tif"):
        restored.save(tmp_path / name)
        export_volume(tmp_path / name, tmp_path / f"copy of {name}.precomputed")
    scales = [json.loads(info.read_bytes())["scales"][0] for info in tmp_path.glob("*.precomputed/info")]
    corners = {tuple(np.multiply(scale["voxel_offset"], scale["resolution"]).round(3)) for scale in scales}
    assert len(scales) == 5 and len(corners) == 1


@pytest.mark.slow
def test_crop_of_uneven_slices_lies_on_the_whole_result_and_keeps_its_own_labels(tmp_path):
    raw, positions = saved(tmp_path / "raw.tif", IMAGE, (40, 10, 10)), [0, 20, 50, 120, 160, 240, 270, 330]
    restored = emdiffuse.restore(raw, "linear", positions=positions, crop={"z": (2, 8)}, auto_correct=False)
    restored.save(result := tmp_path / "a.h5")
    assert open_source(result).translation == (50, 0, 0)
    labels = saved(tmp_path / "labels.tif", restored[:], (10, 10, 10), (50, 0, 0))
    export_volume(labels, tmp_path / "out.tif", like=result)
    np.testing.assert_array_equal(values_of(tmp_path / "out.tif"), restored[:])


def test_damage_mask_is_resampled_with_pixels_that_are_not_square(tmp_path):
    raw, mask = saved(tmp_path / "raw.tif", IMAGE, (40, 20, 10)), saved(tmp_path / "mask.tif", LABELS)
    reading = Reading(square_pixels=True, damage_mask=mask)
    source = canonical_source(open_source(raw, reading=reading), None, False, reading).source
    np.testing.assert_array_equal(source.damage.read(0, 8), LABELS.repeat(2, 1) > 0)


def test_labels_of_another_shape_need_a_voxel_size(tmp_path):
    tifffile.imwrite(tmp_path / "labels.tif", LABELS[:, ::2, ::2], photometric="minisblack")
    raw = saved(tmp_path / "raw.tif", IMAGE, (40, 10, 10))
    with pytest.raises(DataError, match=r"labels\.tif: .*`--voxel-size`"):
        export_volume(tmp_path / "labels.tif", tmp_path / "out.tif", like=raw)
    export_volume(tmp_path / "labels.tif", tmp_path / "out.tif", like=raw, voxel_size=(40, 20, 20))
    np.testing.assert_array_equal(values_of(tmp_path / "out.tif"), LABELS)


@pytest.mark.slow
def test_labels_that_also_fit_an_aligned_result_need_to_be_told_their_volume(tmp_path):
    raw, labels = saved(tmp_path / "raw.tif", IMAGE, (10, 10, 10)), saved(tmp_path / "labels.tif", LABELS)
    with mock.patch.object(align_stack, "estimate_alignment", random_alignment):
        align_stack.align_stack(str(raw), tmp_path / "aligned.tif")
    with pytest.raises(DataError, match=r"aligned\.tif.*`--drawn-on`"):
        export_volume(labels, tmp_path / "out.tif", like=raw)
    export_volume(labels, tmp_path / "out.tif", like=raw, drawn_on=raw)
    np.testing.assert_array_equal(values_of(tmp_path / "out.tif"), LABELS)


@pytest.mark.slow
def test_labels_reach_the_restoration_of_an_aligned_file_from_both_its_sides(tmp_path):
    raw, labels = saved(tmp_path / "raw.tif", IMAGE, (20, 10, 10)), saved(tmp_path / "labels.tif", LABELS)
    aligned, result, out = (tmp_path / f"{name}.tif" for name in ("aligned", "result", "out"))
    with mock.patch.object(align_stack, "estimate_alignment", random_alignment):
        align_stack.align_stack(str(raw), aligned)
    emdiffuse.restore(aligned, "linear", align=False).save(result)
    export_volume(labels, tmp_path / "moved.tif", like=aligned)
    moved = values_of(tmp_path / "moved.tif")

    with pytest.raises(DataError, match="--drawn-on"):
        export_volume(labels, out, like=result)
    for source, volume in ((labels, raw), (saved(tmp_path / "drawn.tif", moved), aligned)):
        export_volume(source, out, like=result, drawn_on=volume)
        np.testing.assert_array_equal(values_of(out)[::2], moved)
        out.unlink()
