"""The count of membranes, and the benchmarks that report it."""

import numpy as np
import pytest
import simulated
from imagecodecs import png_encode

import emdiffuse
from benchmarks.quality import epfl, predecessors
from benchmarks.support.data import linear_interpolation
from benchmarks.support.membranes import KINDS, MembraneTally
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.metrics import psnr


def sheets(degrees):
    """Return parallel dark sheets, 12.7 voxels apart, at an angle to the slices."""
    z, _, x = np.indices((49, 24, 64))
    across = z * np.cos(np.radians(degrees)) + x * np.sin(np.radians(degrees))
    noise = np.random.default_rng(degrees).normal(0, 0.5, z.shape)
    return 200 - 100 * np.exp(-((across % 12.7 - 6.35) ** 2) / 4) + noise


def tally_of(truth, **results):
    tally = MembraneTally()
    tally.add(truth, results)
    return tally


@pytest.mark.parametrize(
    ("degrees", "kind"), [(27, "flat"), (33, "oblique"), (57, "oblique"), (63, "upright")]
)
def test_sheets_are_sorted_by_their_angle(degrees, kind):
    present = tally_of(sheets(degrees)).present
    assert present[KINDS.index(kind)] == present.sum() > 0


def test_contrast_changes_no_score_and_noise_scores_by_chance():
    truth = sheets(45)
    noise = np.random.default_rng(0).normal(0, 1, truth.shape)
    tally = tally_of(truth, faint=truth / 4, noise=noise)
    assert tally.percent("faint")["oblique"] == 100
    assert tally.percent("noise")["oblique"] == pytest.approx(8, abs=4)


def test_interpolation_misses_oblique_membranes_but_not_upright_ones():
    tally = MembraneTally()
    for truth in (sheets(45), sheets(90), sheets(90)[:9]):  # the last block has nothing but borders
        tally.add(truth, {"linear": linear_interpolation(truth[::8], 8)})
    found = tally.percent("linear")
    assert found["oblique"] < 30 and found["upright"] > 70 and np.isnan(found["flat"])


@pytest.mark.parametrize(
    ("missed", "failed"), [((9, 9, 99), []), ((11, 9, 0), ["flat"]), ((0, 11, 0), ["oblique"])]
)
def test_model_may_miss_one_point_more_than_its_predecessor(missed, failed, monkeypatch):
    tally = MembraneTally()
    tally.present += 1000
    tally.found = {"old": np.full(3, 500), "new": 500 - np.array(missed)}
    monkeypatch.setattr(predecessors, "count_membranes", lambda *arguments: tally)
    rows = predecessors.compare_on_membranes([], ["old", "new"])
    assert [row.split()[0] for row in rows] == 2 * failed  # for thin and for thick slices


@pytest.mark.slow
def test_slabs_of_a_folder_score_like_the_whole_volume(tmp_path, monkeypatch):
    truth = simulated.with_noise(simulated.tissue((42, 64, 64)), 10)
    for z, image in enumerate(truth):
        (tmp_path / f"mask{z:04}.png").write_bytes(png_encode(image))
    monkeypatch.setattr(epfl, "SLAB_DEPTH", 20)
    parts = epfl.Reconstructions(emdiffuse.open(tmp_path), 4, None, "vemdiffuse")
    assert parts.slabs() == [range(5), range(5, 10)]
    scores = epfl.scores(parts)

    options = {"instrument": "sbf-sem", "voxel_size": (20, 5, 5)}
    wholes = {
        "cubic interpolation": interpolate(parts.slices, parts.grid, range(40), "cubic"),
        "default": emdiffuse.restore(parts.slices, **options),
        "consistent": emdiffuse.restore(parts.slices, consistent=True, **options),
    }
    for method, whole in wholes.items():
        decibels, *_ = scores[method]
        assert decibels == pytest.approx(psnr(np.asarray(whole), truth[:40], 255), abs=0.02), method


def test_kept_out_slices_are_scored_but_reach_no_input():
    sections = np.clip(simulated.tissue((6, 64, 64)), 0, 200).astype(np.uint8)
    volume = np.repeat(sections, 4, axis=0)
    volume[2::4] = 255
    parts = epfl.Reconstructions(volume, 4, None, "linear", kept_out=True)
    assert np.array_equal(parts.slices, sections)
    decibels, *_ = epfl.scores(parts)["cubic interpolation"]
    cubic = interpolate(sections, parts.grid, range(24), "cubic")
    assert decibels == pytest.approx(psnr(cubic[2::4], volume[2::4], 255), abs=0.05)
