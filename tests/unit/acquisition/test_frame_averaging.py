"""The steps of averaging frames: reading, choosing an anchor, fitting, rejecting and weighting."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.frames import averaging
from emdiffuse.acquisition.frames.averaging import _FrameFit, _FrameReader, _WeightedMean, average_frames
from emdiffuse.acquisition.frames.drift import NO_DISPLACEMENT, Displacement

SHAPE = (64, 80)
ALL = np.ones(SHAPE, bool)


def noisy(image, sigma, seed):
    return np.float32(np.random.default_rng(seed).normal(image, sigma, SHAPE))


TISSUE = 100 + gaussian_filter(noisy(0, 120, 99), 1.5)


def scans(count, sigma=4):
    return [noisy(TISSUE, sigma, seed) for seed in range(count)]


def reader(frames, correct=True):
    return _FrameReader(frames.__getitem__, range(len(frames)), correct)


def mask(*boxes):
    result = ~ALL
    for box in boxes:
        result[box] = True
    return result


def plain_mean(frames):
    mean = _WeightedMean(frames[0])
    for frame in frames:
        mean.add(frame, ALL)
    return mean


def moved_by(y, x):
    return Displacement(np.float32([y, x])[:, None, None])


@pytest.fixture
def still(monkeypatch):
    """Frames need no alignment, and show no pattern of the camera."""
    monkeypatch.setattr(averaging, "find_shift", lambda *images: 0)
    monkeypatch.setattr(averaging, "find_displacement", lambda *images: NO_DISPLACEMENT)
    monkeypatch.setattr(averaging, "have_common_pattern", lambda *images: False)
    monkeypatch.setattr(averaging, "find_coarse_pattern", lambda *images: None)


def test_running_mean_falls_back_where_nothing_was_added_and_can_leave_out_an_image():
    mean, last = _WeightedMean(np.float32([7, 7, 7, 7])), np.float32([10, 20, 30, 40])
    mean.add(np.float32([1, 2, 3, 4]), np.float32([2, 0, 0, 2]))
    mean.add(last, last < 30)
    assert mean.image.tolist() == [4, 20, 7, 4]
    others, overlap = mean.excluding(last, last < 30)
    assert (others.tolist(), overlap.tolist()) == ([1, 20, 30, 40], [True, False, False, False])


@pytest.mark.parametrize("correct", [True, False])
def test_reader_rejects_blank_frames_and_corrects_duplicates_and_bad_pixels(correct):
    first, second = scans(2)
    for frame in (first, second):
        frame[5, 6] += 900
        frame[20:23, 30:34] = 900
    first[40:56, 50:67], first[1, 2] = 3, np.nan
    frames = reader([first, 0 * second + 5, second, second], correct)
    assert frames.rejected == {1: "blank"} | ({3: "duplicate"} if correct else {})
    assert frames.usable == ([0, 2] if correct else [0, 2, 3])
    np.testing.assert_array_equal(frames.bad_pixel_mask, mask(np.s_[5, 6]) & correct)
    unmeasured = mask(np.s_[1, 2], np.s_[18:25, 28:36], np.s_[39:58, 49:69]) | frames.bad_pixel_mask
    image, measured = frames.read(0)
    np.testing.assert_array_equal(measured, ~unmeasured)
    np.testing.assert_allclose(image, np.where(measured, first, first[measured].mean()))


@pytest.mark.parametrize(("chance", "is_region"), [(19, True), (20, False)])
def test_uniform_region_is_chance_if_a_quarter_of_the_other_values_are_equal_too(chance, is_region):
    equal = mask(np.s_[:5], np.s_[7:, : 2 * chance : 2])
    np.testing.assert_array_equal(averaging._uniform_regions(equal, 3), mask(np.s_[:7]) & is_region)


@pytest.mark.parametrize(
    ("correct", "pair", "is_found"),
    [(True, (0, 6), True), (True, (2, 4), True), (True, (), False), (False, (0, 6), False)],
)
def test_fine_pattern_is_sought_in_the_outer_and_in_an_inner_pair(monkeypatch, correct, pair, is_found):
    frames = [noisy(number, 0.1, number) for number in range(7)]
    frames[0][3, 3] = frames[4][3, 3] = np.nan

    def have_common_pattern(first, second, measured):
        assert not measured[3, 3]
        return (round(first.mean()), round(second.mean())) == pair

    monkeypatch.setattr(averaging, "have_common_pattern", have_common_pattern)
    assert reader(frames, correct).has_fixed_pattern == is_found


@pytest.mark.parametrize(
    ("fields", "anchor"),
    [
        ("aabab", 0),
        ("abb", 1),
        ("abbca", 0),
        ("abcdbec", 1),
        ("abbbab", 1),
        ("abc", None),
        ("aaaabbbbb", 0),
        ("abxbba", 1),
    ],
)
def test_anchor_matches_half_of_the_next_five_frames_or_else_any(monkeypatch, fields, anchor):
    monkeypatch.setattr(averaging, "find_shift", lambda first, second: 0 if first == second else None)
    frames = SimpleNamespace(read=lambda number: (fields[number], None))
    assert averaging._find_anchor(frames, range(len(fields))) == anchor


@pytest.mark.parametrize(
    ("count", "sampled"), [(3, []), (4, [1, 2, 3, 4]), (15, [1, 3, 5, 7, 9, 11, 13, 15])]
)
def test_coarse_pattern_is_sought_in_four_to_eight_frames(monkeypatch, count, sampled):
    def find_coarse_pattern(fields, aligned, shape):
        assert shape == (1, 2)
        return fields.tolist(), aligned.tolist()

    monkeypatch.setattr(averaging, "find_coarse_pattern", find_coarse_pattern)
    frames = SimpleNamespace(
        read=lambda number: (np.full((1, 2), number), None),
        read_aligned=lambda number, fit: (np.full((1, 2), fit), np.array([[True, False]])),
    )
    found = averaging._find_coarse_pattern(frames, {n: -n for n in range(count, 0, -1)}, np.full((1, 2), 50))
    assert found == (([[[n, n]] for n in sampled], [[[-n, 50]] for n in sampled]) if sampled else None)


def test_frames_after_the_anchor_are_fitted_first_each_near_the_last_drift(still, monkeypatch):
    frames = [2 * TISSUE + 30, TISSUE[::-1], TISSUE, -TISSUE, np.roll(0.5 * TISSUE - 9, 3, 1)]
    displacements, expectations = iter([moved_by(0, 0), moved_by(0, 3), moved_by(0, 0), None]), []

    def find_displacement(template, frame, expected):
        expectations.append((frame[0, 0], expected.tolist()))
        return next(displacements)

    monkeypatch.setattr(averaging, "find_displacement", find_displacement)
    fits, mean = averaging._align_frames(reader(frames, correct=False), range(5), anchor=2)
    assert expectations == [(frames[n][0, 0], [0, 3 * (n == 0)]) for n in (3, 4, 0, 1)]
    assert list(fits) == [2, 4, 0]
    assert (fits[0].gain, fits[0].offset, fits[4].gain) == pytest.approx((2, 30, 0.5), rel=0.01)
    np.testing.assert_allclose(mean.image, TISSUE, atol=0.5)
    assert mean.weight[5, -5:].tolist() == [3, 3, 2, 2, 2]


@pytest.mark.parametrize(("fit_gain", "gain"), [(True, 1.5), (False, 1)])
def test_intensities_are_matched_without_local_defects(fit_gain, gain):
    image = noisy(gain * TISSUE + 20, 1, 0)
    image[10:18, 10:18] += 200
    image[:, 70:] = gain * TISSUE[:, 70:] + 25
    found_gain, offset = averaging._match_intensities(image, TISSUE, mask(np.s_[:, :70]), fit_gain)
    assert found_gain == pytest.approx(gain, abs=0.03)
    assert 100 * found_gain + offset == pytest.approx(100 * gain + 20, abs=0.3)
    assert averaging._match_intensities(image, TISSUE, ~ALL, fit_gain) == (0, 0)


@pytest.mark.parametrize(
    ("contrast", "sigma", "gain", "is_blurred"),
    [
        (0.83, 0.1, 1, True),
        (0.87, 0.1, 1, False),
        (0.7, 20, 3, True),
        (1, 20, 3, False),
        (1, 20, 0.3, False),
        (-0.5, 1, 1, False),
    ],
)
def test_frame_is_blurred_if_its_detail_is_weaker_whatever_its_noise(contrast, sigma, gain, is_blurred):
    frame = noisy(contrast * TISSUE, sigma, 0)
    frames, mean = reader([gain * frame, TISSUE]), plain_mean([frame, TISSUE])
    assert averaging._is_blurred(frames, 0, _FrameFit(gain=gain), mean) == is_blurred


def weights_of(frames):
    fits = dict.fromkeys(range(len(frames)), _FrameFit())
    return averaging._frame_weights(reader(frames), fits, plain_mean(frames))


def test_weights_are_inverse_variances_but_stay_bounded_for_a_frame_without_noise():
    weights, _ = weights_of([noisy(0, sigma, sigma) for sigma in (2, 3, 6)])
    assert weights == pytest.approx({0: 9 / 14, 1: 4 / 14, 2: 1 / 14}, abs=0.03)
    weights, _ = weights_of([noisy(0, 0.01, 0), noisy(0, 3, 1)])
    assert weights[0] / weights[1] == pytest.approx(50, rel=0.01)


@pytest.mark.parametrize(("deviation", "factor"), [(8**0.5, 1 / 2), (4, 1 / 17), (2, 16 / 17)])
def test_weight_falls_steeply_where_a_frame_deviates_from_the_anchor(deviation, factor):
    """The typical squared deviation is 9."""
    _, factors = weights_of([TISSUE, TISSUE + np.float32(3 * np.where(mask(np.s_[:, :20]), deviation, 1))])
    assert factors[1][8, [0, -1]] == pytest.approx([factor, 1], rel=0.04)
    assert (factors[0] == 1).all()


@pytest.mark.parametrize(
    ("blurred", "correct", "used"),
    [({0}, True, [1, 3]), ({0, 1}, True, [3]), ({0, 1, 3}, True, [0, 1, 3]), ({0}, False, [0, 1, 3])],
)
def test_blurred_frames_are_left_out_unless_all_are(still, monkeypatch, blurred, correct, used):
    monkeypatch.setattr(averaging, "_is_blurred", lambda frames, number, fit, mean: number in blurred)
    frames = [frame + 10 * number for number, frame in enumerate(scans(4))]
    frames[2] *= -1
    result = average_frames(frames.__getitem__, range(4), correct)
    assert result.rejected == {2: "no match with the others"} | dict.fromkeys({0, 1, 3} - {*used}, "blurred")
    assert (list(result.weights), result.drift, result.has_fixed_pattern) == (used, 0, False)
    assert (result.image - TISSUE).mean() == pytest.approx(10 * used[0], abs=0.3)
    assert (result.image - TISSUE).std() == pytest.approx(4 / len(used) ** 0.5, rel=0.1)


def test_frames_are_aligned_again_beneath_a_coarse_pattern_whose_streaks_are_removed(still, monkeypatch):
    frames, calls = scans(4), []
    frames[3] = np.roll(frames[3], (3, 4), (0, 1))
    for frame in frames:
        frame[20:23, 30:34] = 900
        frame[50, 50] += 900
    pattern = SimpleNamespace(
        shift=lambda first, frame: np.float32([3, 4]) * (frame[0, 0] == frames[3][0, 0])
    )
    monkeypatch.setattr(averaging, "_find_coarse_pattern", lambda *arguments: pattern)
    monkeypatch.setattr(averaging, "_match_intensities", lambda *images, fit_gain: (1 + fit_gain, 0))
    monkeypatch.setattr(averaging, "_is_blurred", lambda frames, number, fit, mean: number == 1)
    monkeypatch.setattr(averaging, "remove_streaks", lambda image, *others: calls.extend(others) or image + 7)
    result = average_frames(frames.__getitem__, range(4))
    assert (result.rejected, result.drift, result.bad_pixels, result.has_fixed_pattern) == ({}, 5, 1, True)
    first, last, motion = calls
    assert (first[0, 0], last[0, 0]) == (frames[0][0, 0], frames[3][0, 0])
    assert [(weight, shift.tolist()) for weight, shift in motion] == [
        (result.weights[n], [3, 4] if n == 3 else [0, 0]) for n in range(4)
    ]
    assert (result.image - TISSUE)[:15].mean() == pytest.approx(7, abs=0.3)
    np.testing.assert_array_equal(result.image[18:25, 28:36], frames[0][18:25, 28:36])


def test_intensities_are_matched_where_both_the_frame_and_the_mean_have_data(still, monkeypatch):
    frames, overlaps = scans(2), []
    frames[0][3], frames[1][7] = np.nan, np.nan
    monkeypatch.setattr(
        averaging, "_match_intensities", lambda *given, fit_gain: overlaps.append(given[2]) or (1, 0)
    )
    averaging._align_frames(reader(frames, correct=False), range(2), anchor=0)
    np.testing.assert_array_equal(overlaps, [~mask(3, 7)])
