"""The simulated specimen is repeatable and isotropic, and its labels describe its image."""

import re

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.specimen import VESICLE_RADIUS, Structure, simulate_specimen


@pytest.fixture(scope="module")
def specimen():
    return simulate_specimen((64, 64, 64))


def test_specimen_depends_on_the_seed_alone():
    first, again, other = (simulate_specimen((8, 40, 40), seed).image for seed in (1, 1, 2))
    assert np.array_equal(first, again)
    assert np.abs(first.astype(float) - other).mean() > 10


@pytest.mark.parametrize("shape", [(1, 1, 1), (1, 70, 33), (50, 1, 2), (3, 2, 90)])
def test_specimen_has_any_shape(shape):
    made = simulate_specimen(shape)
    assert made.image.shape == made.cells.shape == made.structures.shape == shape
    assert 20 < made.image.min() <= made.image.max() < 235


@pytest.mark.parametrize("shape", [(0, 4, 4), (4, 4)])
def test_impossible_shape_is_refused(shape):
    with pytest.raises(ValueError, match=re.escape(str(shape))):
        simulate_specimen(shape)


def test_specimen_is_isotropic(specimen):
    gradients = [np.diff(specimen.image.astype(float), axis=axis).std() for axis in range(3)]
    assert max(gradients) < 1.2 * min(gradients)


def test_cells_are_numbered_without_gaps_and_meet_in_membranes(specimen):
    assert np.array_equal(np.unique(specimen.cells), np.arange(1, specimen.cells.max() + 1))
    borders = np.diff(specimen.cells, axis=0) != 0
    assert (specimen.structures[1:][borders] == Structure.MEMBRANE).mean() > 0.99


def test_every_structure_is_darker_than_the_cytoplasm(specimen):
    means = {kind: specimen.image[specimen.structures == kind].mean() for kind in Structure}
    cytoplasm = means.pop(Structure.CYTOPLASM)
    assert max(means.values()) < cytoplasm - 10


def test_specimen_has_every_structure_and_is_mostly_cytoplasm(specimen):
    fractions = {structure: np.mean(specimen.structures == structure) for structure in Structure}
    assert min(fractions.values()) > 0 and max(fractions, key=fractions.get) is Structure.CYTOPLASM


def test_organelles_lie_inside_their_cells_and_vesicles_are_small_spheres(specimen):
    is_border = ndimage.morphological_gradient(specimen.cells, 3) > 0
    assert set(np.unique(specimen.structures[is_border])) <= {Structure.MEMBRANE, Structure.CYTOPLASM}
    vesicles, _ = ndimage.label(specimen.structures == Structure.VESICLE)
    volumes = np.bincount(vesicles.ravel())[1:]
    assert np.median(volumes) == pytest.approx(4 / 3 * np.pi * VESICLE_RADIUS**3, rel=0.3)
