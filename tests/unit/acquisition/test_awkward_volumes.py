"""Statistics of acquisition describe the tissue, wherever it lies."""

import numpy as np
import pytest
from awkward import KINDS, awkward, sections
from exhaustive import marked
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects.changes import find_changes
from emdiffuse.acquisition.defects.odd_slices import OddSlices
from emdiffuse.acquisition.defects.screening import classify_slices, screen_stack
from emdiffuse.acquisition.defects.stripes import find_artefacts
from emdiffuse.acquisition.intensities.brightness import EqualisedSource
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.record import CellCache, LazyCellStatistics

pytestmark = pytest.mark.slow
CANVAS, WIDE = (256, 640), (210, 1400)
"""Sizes of slices; in the wide ones, no central window reaches the tissue."""


def repaired(values):
    source = ArraySource(values)
    source.repair = True
    return screen_stack(source).read(0, len(values))


@pytest.mark.parametrize("kind", KINDS)
def test_intensity_range_covers_the_tissue(kind):
    volume, statistics = awkward(kind, canvas=WIDE), StackStatistics(np.dtype(np.uint8))
    for image in volume.values:
        statistics.add_image(image)
    assert not any(statistics.doubtful().values())
    intensity = statistics.intensity(kind)
    for z in (5, 10):
        low, high = np.percentile(volume.values[z][volume.tissue[z]], (5, 95))
        assert intensity.lows[z] <= low and high <= intensity.highs[z]
        assert intensity.highs[z] - intensity.lows[z] < 2 * (high - low)


@pytest.mark.parametrize("kind", marked(KINDS, 3))  # the next two tests also check their intact slices
def test_intact_slices_are_neither_odd_nor_damaged(kind):
    assert classify_slices(ArraySource(awkward(kind, canvas=CANVAS).values))[0] == OddSlices()


@pytest.mark.parametrize("kind", KINDS)
def test_inverted_and_blurred_slices_are_found(kind):
    volume = awkward(kind, noise=4, canvas=CANVAS)
    values, imaged = volume.values.copy(), volume.clean[5] > 0
    blurred = gaussian_filter(np.where(imaged, volume.clean[5], 128), 2.5) + values[5] - volume.clean[5]
    values[5][imaged] = blurred[imaged]
    values[9] = 255 - values[9]
    assert classify_slices(ArraySource(values))[0] == OddSlices(inverted=(9,))
    findings = find_changes(LazyCellStatistics(values, ArraySource(values).valid, (), CellCache()))
    assert [finding.slices for finding in findings if finding.kind == "blurred"] == [range(5, 6)]


@pytest.mark.parametrize("kind", KINDS)
def test_repair_changes_a_fold_and_nothing_else(kind):
    specimen = sections().copy()
    specimen[6, 88:104] /= 4
    volume, intact = awkward(kind, specimen, canvas=CANVAS), awkward(kind, canvas=CANVAS)
    result, fold = repaired(volume.values), volume.clean != intact.clean
    assert np.median(np.abs(result - intact.clean)[fold]) < 15
    assert not (result != volume.values)[gaussian_filter(1.0 * fold, (0, 4, 4)) == 0].any()


@pytest.mark.parametrize("surroundings", ["black", "white", "oblique", "noisy", "resin", "round"])
def test_outline_of_a_specimen_is_no_fold(surroundings):
    tissue = awkward("ordinary", noise=5).values[:5]
    _, y, x = np.indices(tissue.shape)
    width, noise = np.reshape([4, 30, 6, 34, 20], (5, 1, 1)), np.random.default_rng(0).normal(0, 2, x.shape)
    outside, ground = {
        "black": (x < width, 0),
        "white": ((x < width) | (y > 191 - width[::-1]), 255),
        "oblique": (y < (width - 15) * (x - 96) / 150 + 8, 0),
        "noisy": (x < width, 20 + noise),
        "resin": (x > 90, tissue.mean() + noise),
        "round": (np.hypot(y - 96, x - 90 - width / 4) > 76, 200 + noise),
    }[surroundings]
    values = np.where(outside, ground, tissue).round().astype(np.uint8)
    np.testing.assert_array_equal(repaired(values), values)


@pytest.mark.parametrize("kind", KINDS)
def test_stripes_are_measured_in_the_tissue(kind):
    volume = awkward(kind, canvas=WIDE)
    assert not find_artefacts(ArraySource(volume.values))
    stripes = np.random.default_rng(1).normal(0, 20, (len(volume.values), 1, volume.values.shape[2]))
    (found,) = find_artefacts(ArraySource((volume.values + stripes * volume.tissue).astype(np.float32)))
    assert found.kind == "vertical stripes" and found.amount == pytest.approx(20, rel=0.25)


@pytest.mark.parametrize("kind", KINDS)
def test_evened_slices_have_the_same_tissue(kind):
    volume = awkward(kind, canvas=CANVAS)
    values = volume.values.copy()
    values[6] = 0.7 * values[6]
    evened, present = EqualisedSource(ArraySource(values), 1).read(0, len(values)), volume.tissue.any((1, 2))
    for measure, tolerance in ((np.mean, 0.08), (np.std, 0.2)):
        levels = [measure(evened[z][volume.tissue[z]]) for z in np.flatnonzero(present)]
        assert np.ptp(levels) < tolerance * np.mean(levels)
    np.testing.assert_array_equal(evened[~present], values[~present])
