"""The pixels that pass from the input to the result, and those that were never measured."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from made_up_plans import DENOISING, plan_for, tissue, volume_of

from emdiffuse.restoration.corrections import margins
from emdiffuse.restoration.corrections.passthrough import PassthroughPixels
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms

WHOLE = np.s_[0:24, 0:40]


def marked(box, shape=(24, 40)):
    mask = np.zeros(shape, bool)
    mask[box] = True
    return mask


def annotated(volume, boxes):
    """Return a volume with an annotated box in some slices."""
    masks = {z: marked(box) for z, box in boxes.items()}
    annotations = SimpleNamespace(patches=masks.__contains__, mask=lambda z, *box: masks[z][box])
    return replace(volume, annotations=annotations)


def passing(volume, slices, box=WHOLE, denoised=False, **fields):
    return PassthroughPixels(plan_for(volume, **fields), volume, box, denoised).at(slices)[1]


@pytest.mark.parametrize(
    ("first", "second", "passes"),
    [
        (0, 0, True),
        (0, 255, False),
        (np.nan, np.nan, True),
        (20, 20, False),
        (19, 19, True),
        (np.nan, 90, False),
    ],
)
def test_fill_outside_the_range_passes_if_both_slices_have_it(first, second, passes):
    values = np.float32(tissue(2, 24, 40))
    values[0, :, :20] = first
    values[1, :20, :] = second
    assert np.array_equal(passing(volume_of(values), [0, 1]), marked(np.s_[:20, :20]) & passes)


@pytest.mark.parametrize(("empty", "passes"), [("mark", True), ("plain", False)])
def test_open_canvas_within_the_range_passes_where_empty_regions_are_marked(empty, passes):
    values = np.full((2, 100, 200), 90, np.uint8)
    values[..., 150:] = tissue(2, 100, 50)
    mask = passing(volume_of(values), [0], np.s_[40:41, 50:160], sampler={"empty": empty})
    assert mask[0, [0, 99, 109]].tolist() == [passes, False, False]


@pytest.mark.parametrize(
    ("keys", "passes"), [({}, False), ({"denoised": True}, True), ({"images": True}, True)]
)
def test_particles_pass_only_in_denoised_slices(keys, passes):
    values = np.float32(tissue(2, 24, 40))
    values[1, 5:9, 7:12] += 2000
    assert np.array_equal(passing(volume_of(values), [1], **keys), marked(np.s_[5:9, 7:12]) & passes)


def test_data_bar_and_common_annotations_pass():
    volume = volume_of(tissue(3, 24, 40), valid=(0, 20, 0, 37))
    volume = annotated(volume, {0: np.s_[2:6, 3:9], 1: np.s_[4:8, 1:5]})
    outside = ~marked(np.s_[:20, :37])
    assert np.array_equal(passing(volume, [0, 1]), outside | marked(np.s_[4:6, 3:5]))
    assert np.array_equal(passing(volume, [1, 2]), outside)


def test_passing_pixels_are_enlarged_to_the_box():
    volume = volume_of(tissue(2, 24, 40), valid=(0, 4, 0, 40))
    plane, mask = PassthroughPixels(plan_for(volume, images=True, scale=2), volume, np.s_[5:9, 6:11]).at([1])
    assert np.array_equal(plane, volume.array[1][np.ix_([2, 3, 3, 4], [3, 3, 4, 4, 5])])
    assert np.array_equal(mask, marked(np.s_[3:], (4, 5)))


@pytest.fixture
def aligned():
    """Three slices whose last 3, 5 and 0 columns came from well beyond the edge, above a data bar."""
    shape = (3, 24, 40)
    transforms = SliceTransforms.unmoved(3, shape[1:])
    transforms.matrices[:2, 0, 2] = (5, 7)
    steps = [
        GridStep(shape=shape),
        GridStep(shape=shape),
        GridStep(shape=shape, alignment=transforms.packed()),
    ]
    placement = Placement(raw=VoxelGrid(shape=shape), steps=steps)
    return annotated(
        volume_of(tissue(*shape), placement=placement, valid=(0, 18, 0, 40)), {1: np.s_[2:4, 30:38]}
    )


@pytest.mark.parametrize(("slices", "width"), [([1], 5), ([0, 1], 3), ([1, 0], 3), ([2, 1], 0)])
def test_common_margin_is_the_narrowest(aligned, slices, width):
    mask = margins.common_margin_mask(plan_for(aligned, **DENOISING), aligned, slices, WHOLE)
    assert np.array_equal(mask, marked(np.s_[:, 40 - width :]))


def test_margins_are_unmeasured_only_with_hidden_annotations(aligned):
    plan = plan_for(aligned, **DENOISING)
    label = marked(np.s_[2:4, 30:38])
    assert np.array_equal(margins.unmeasured_mask(plan, aligned, 1, WHOLE), label | marked(np.s_[:, 35:]))
    assert not margins.common_margin_mask(plan, replace(aligned, annotations=None), [1], WHOLE).any()
