"""Slices are compared and aligned in their tissue, wherever it lies."""

import numpy as np
import pytest
import tifffile
from awkward import KINDS, SPACING, awkward, sections

from emdiffuse.acquisition.discovery import DiscoveryOptions, find_datasets
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.alignment_check import check_stack
from emdiffuse.registration.stacks.estimation import estimate_alignment
from emdiffuse.registration.stacks.spacing import slice_spacing
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

WIDE = (210, 1700)
"""A size of slices in which no central window reaches the tissue."""


def displaced(values):
    moved = values.copy()
    moved[6] = np.roll(values[6], (4, -4), (0, 1))
    return moved


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_check_and_spacing_are_those_of_the_tissue(kind):
    aligned = ArraySource(awkward(kind, canvas=WIDE).values)
    verdict = check_stack(aligned, SPACING)
    assert verdict["conclusive"] and verdict["aligned"]
    assert slice_spacing(aligned) == pytest.approx(
        slice_spacing(ArraySource(awkward("ordinary").values)), abs=1
    )
    moved = ArraySource(awkward(kind, displaced(sections()), canvas=WIDE).values)
    moved.odd_slices = "keep"
    quality = check_stack(moved, SPACING)
    assert quality["reason"].startswith("slice 6 by 5")
    (offset,) = ((entry["y"], entry["x"]) for entry in quality["slices"] if entry["slice"] == 6)
    np.testing.assert_allclose(offset, (4, -4), atol=0.7)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_displaced_slice_is_put_back(kind):
    volume = awkward(kind, displaced(sections()), canvas=(256, 640))
    transforms = estimate_alignment(ArraySource(volume.values[3:10]), SPACING, "rigid").transforms
    centre = np.argwhere(volume.tissue[6]).mean(0)[:, None, None]
    moves = np.array([transforms.origin(z, centre) - centre for z in range(7)])[..., 0, 0]
    rounding = 0.5  # a slice that is merely shifted moves by whole pixels
    np.testing.assert_allclose(moves[3] - moves[[2, 4]].mean(0), (4, -4), atol=0.7 + rounding)
    others = moves[[1, 2, 4, 5]]  # the stack as a whole may move
    assert np.abs(others - others.mean(0)).max() < 0.7


def test_extended_transforms_move_the_specimen_alike():
    rows, columns = np.mgrid[-1:1:9j, -1:1:9j]
    bends = 2 * np.stack([rows**2, rows * columns], dtype=np.float32)[None]
    small = SliceTransforms((200, 160), rigid_matrix((200, 160), (3, -2), 4)[None], bends, (0,))
    corner, points = np.array([[50], [700]]), np.random.default_rng(0).uniform(30, 130, (2, 20))
    large = small.extended((50, 700), (400, 1000))
    inner, outer = points[..., None], (points + corner)[..., None]
    np.testing.assert_allclose(large.origin(0, outer) - outer, small.origin(0, inner) - inner, atol=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("related", [True, False])
def test_init_tells_a_volume_from_separate_images(kind, related, tmp_path):
    specimen = sections() if related else np.stack([np.rot90(s, z) for z, s in enumerate(sections())])
    for z, image in enumerate(awkward(kind, specimen, canvas=(210, 1000)).values):
        tifffile.imwrite(tmp_path / f"{z:02}.tif", image)
    assert len(find_datasets([str(tmp_path)], DiscoveryOptions())) == (1 if related else len(specimen))
