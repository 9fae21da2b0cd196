"""The rules by which a region is damaged, with made-up slices on both sides of each threshold."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.acquisition.defects import damage
from emdiffuse.acquisition.defects.appearance import SliceAppearance
from emdiffuse.acquisition.defects.damage import NormalisedSlice, _SliceWithNeighbours

SHAPE = (96, 128)
Y, X = np.indices(SHAPE, np.float32)
ALL, NONE = np.ones(SHAPE, bool), np.zeros(SHAPE, bool)
CHECKS = 1 - 2 * ((Y + X) % 2)
DEBRIS = np.s_[41:46, 60:70]


def mask(*boxes):
    result = NONE.copy()
    for box in boxes:
        result[box] = True
    return result


def noise(seed):
    return np.random.default_rng(seed).normal(size=SHAPE).astype(np.float32)


def made_up(image=0, texture=0, valid=ALL, median=0, contrast=1):
    image, texture = (np.full(valid.shape, values, np.float32) for values in (image, texture))
    return NormalisedSlice(image, texture, valid, median, contrast)


def triple(reference, first, second=None, tissue=ALL, factor=1):
    return _SliceWithNeighbours(reference, first, second or first, tissue, factor)


def view(image):
    return SliceAppearance(image, image, np.zeros(image.shape, bool), image)


def test_slice_is_scaled_by_the_quartiles_of_its_tissue():
    image = X.copy()
    image[41, 41], image[61, 21] = 500, -500
    scaled = NormalisedSlice.normalised(image, tissue=X < 80, outside=X >= 100)
    assert (scaled.median, scaled.contrast) == pytest.approx((40, 40 / 1.35))
    expected = (image - 40) * 1.35 / 40 * (X < 100)
    np.testing.assert_allclose(scaled.image, expected, atol=1e-5)
    texture = expected - ndimage.uniform_filter(expected, 19, mode="mirror")
    np.testing.assert_allclose(scaled.texture, texture.clip(-1, 1), atol=1e-4)
    np.testing.assert_array_equal(scaled.is_valid, X < 100)
    assert not NormalisedSlice.normalised(0 * X + 5, ALL, NONE).image.any()


def test_neighbour_is_brought_to_the_scale_of_another_slice():
    assert (made_up(2, median=10, contrast=3).on_scale_of(made_up(median=4, contrast=4)) == 3).all()


def test_warped_neighbour_is_valid_where_all_its_sources_are(monkeypatch):
    monkeypatch.setattr(damage, "matched_positions", lambda matches, shape: np.stack([Y + 2, X - 0.5]))
    warped = made_up(noise(0), noise(1), valid=~mask(np.s_[30, 40])).warped("matches")
    for plane, original in ((warped.image, noise(0)), (warped.texture, noise(1))):
        np.testing.assert_allclose(plane[:-2, 1:], (original[2:, 1:] + original[2:, :-1]) / 2, atol=1e-5)
    np.testing.assert_array_equal(~warped.is_valid, mask(np.s_[-2:], np.s_[:, 0], np.s_[28, 40:42]))


def test_percentile_is_taken_from_every_fourth_pixel_of_a_region():
    region = mask(np.s_[:4, :40])
    assert [damage._percentile(X, region, percent) for percent in (0, 49, 50, 99)] == [0, 16, 20, 36]
    assert damage._percentile(np.stack([X + 100, X]), region, 75) == 120


@pytest.mark.parametrize(
    ("shift", "start", "step", "typical"),
    [
        (30, 170, 7.9, 200),
        (30, 170, 8.1, 185),
        (-30, 170, -8.1, 185),
        (0, 80, 48, 70),
        (0, 80, -48, 70),
        (0, 80, 43, 70),
    ],
)
def test_areas_that_change_unlike_the_rest_do_not_set_the_scale(shift, start, step, typical):
    y, x = np.indices((48, 200), np.float32)
    before = 100 + 10 * (1 - 2 * (y % 2))
    middle = before + 3 + shift + np.float32(step) * (x >= start)
    found = damage._typical_tissue([view(before), view(middle), view(before + 6)], y < 40)
    np.testing.assert_array_equal(found, (x < typical) & (y < 40))


@pytest.mark.parametrize(("slope", "is_flat"), [(0.78, True), (0.82, False)])
def test_bright_damage_is_sought_before_dark_damage_and_creases_avoid_both(slope, is_flat):
    calls = []

    def debris_and_voids(sign, sharp, flat, binning):
        calls.append((sign, flat[50, 20], flat[50, 115], binning))
        return [mask(np.s_[sign])]

    def creases(sign, sharp, known):
        calls.append((sign, np.flatnonzero(known[:, 0]).tolist()))
        return [mask(np.s_[5 * sign])]

    sharp = np.cumsum(np.where(X < 96, 2, slope), axis=1, dtype=np.float32)
    fake = SimpleNamespace(debris_and_voids=debris_and_voids, creases=creases)
    regions = damage._bright_and_dark_damage(fake, sharp, ALL, 3)
    assert calls == [(1, False, is_flat, 3), (1, [1]), (-1, False, is_flat, 3), (-1, [1, 5, 95])]
    np.testing.assert_array_equal(regions, [mask(row) for row in (1, 5, -1, -5)])


@pytest.mark.parametrize("is_between_neighbours", [True, False])
def test_regions_that_nearly_touch_are_merged(is_between_neighbours):
    slices = triple(made_up(texture=noise(0), valid=X < 65), made_up(texture=noise(0)))
    regions = [mask(np.s_[20:30, left : left + 10]) for left in (25, 41, 58)]
    masks, certain = zip(*damage._merge_regions(regions, slices, is_between_neighbours), strict=True)
    np.testing.assert_array_equal(masks, [mask(np.s_[19:31, 24:52]), mask(np.s_[19:31, 57:65])])
    assert certain == (is_between_neighbours,) * 2


def wave(periods):
    """Return one of several textures that are uncorrelated over any 20 rows."""
    return np.cos(2 * np.pi * periods * Y / 20)


def correlated(correlation):
    return correlation * wave(1) + np.sqrt(1 - correlation**2) * wave(3)


@pytest.mark.parametrize(
    ("with_slice", "elsewhere", "score"), [(0.43, 0, 11.1), (0.45, 0, 0), (-0.5, 0.3, 24), (0.45, 0.9, 13.5)]
)
def test_mismatch_is_the_missing_correlation_times_the_root_of_the_area(with_slice, elsewhere, score):
    second = made_up(texture=0.8 * wave(1) + 0.6 * wave(2), valid=X < 45)
    slices = triple(made_up(texture=correlated(with_slice)), made_up(texture=wave(1)), second)
    assert slices.mismatch_score(mask(np.s_[20:40, :50]), elsewhere) == pytest.approx(score, abs=1e-3)


@pytest.mark.parametrize(
    ("near", "far", "is_certain"), [(0.38, 0.38, True), (0.32, 1, False), (1, 0.1, False)]
)
def test_damage_is_certain_if_the_tissue_matches_around_it_and_overall(near, far, is_certain):
    region = mask(np.s_[40:44, 40:44])
    weaker = np.where(mask(np.s_[22:62, 22:62]), correlated(near), correlated(far))
    slices = triple(made_up(texture=wave(1)), made_up(texture=wave(1)), made_up(texture=weaker))
    assert slices.matches_around(region, region) == is_certain


@pytest.mark.parametrize(
    ("tissue", "is_certain"),
    [(np.s_[22:31, 24:60], True), (np.s_[21:30, 24:60], False), (np.s_[29:38, 24:60], False)],
    ids=["enough", "too far", "too near"],
)
def test_damage_is_uncertain_without_enough_intact_tissue_around_it(tissue, is_certain):
    region = mask(np.s_[40:44, 40:44])
    same = made_up(texture=noise(0))
    assert triple(same, same, tissue=mask(tissue)).matches_around(region, region) == is_certain


@pytest.mark.parametrize(
    ("usual", "fraction", "width", "valid_rows", "is_found"),
    [
        (1, 0.21, 64, 400, True),
        (1, 0.25, 64, 400, False),
        (1, 0, 28, 400, True),
        (1, 0, 20, 400, False),
        (1, 0, 28, 240, False),
        (1, 0, 28, 0, False),
        (0.5, 0, 40, 400, True),
        (0.5, 0, 28, 400, False),
        (0.25, 0, 100, 400, True),
        (0.22, 0, 100, 400, False),
    ],
)
def test_band_is_unmatched_if_it_is_wide_and_large_and_far_below_the_usual_match(
    usual, fraction, width, valid_rows, is_found
):
    y, x = np.indices((400, 320))
    texture = 0.5 - (y + x) % 2
    is_band = (x >= 60) & (x < 60 + width)
    reference = made_up(texture=texture * usual * np.where(is_band, fraction, 1), valid=y >= 0)
    regions = list(damage._unmatched_regions(reference, made_up(0, texture, y < valid_rows), y >= 0))
    assert len(regions) == is_found
    for region in regions:
        assert np.flatnonzero(region[200])[[0, -1]] == pytest.approx((60, 59 + width), abs=3)


def test_region_is_matched_alone_to_find_where_its_tissue_came_from(monkeypatch):
    region = mask(np.s_[20:60, 80:])
    texture = np.where(region & (X < 121), np.roll(noise(0), -7, 1), noise(1))
    reference, other = made_up(noise(2), texture), made_up(noise(3), noise(0))
    matched = []
    monkeypatch.setattr(damage, "matched_positions", lambda matches, shape: np.stack([Y, X + 7]))
    monkeypatch.setattr(damage, "match_thumbnails", lambda *images: matched.extend(images) or "matches")
    assert damage._correlation_elsewhere(reference, other, region) == pytest.approx(0.92)
    np.testing.assert_array_equal(matched, [np.where(region, noise(2), 0), noise(3)])
    monkeypatch.setattr(damage, "match_thumbnails", lambda *images: None)
    assert damage._correlation_elsewhere(reference, other, region) == 0


@pytest.mark.parametrize(
    ("profile", "prominence"), [([1, 2, 7, 4, 3, 5], 4), ([5, 3, 4, 7, 2, 1], 4), ([1, 1, 6, 6], 0)]
)
def test_peak_is_measured_from_its_higher_side(profile, prominence):
    assert damage._prominence(np.float32(profile)) == prominence


@pytest.mark.parametrize(
    ("image", "neighbour", "contrast"),
    [
        (3 * (Y == 48), 0 * Y, 3),
        (3 * (Y == 32), 0 * Y, 3),
        (3 * (Y == 49), 0 * Y, 0),
        (3 * (Y >= 40), 0 * Y, 0),
        (3 * (Y == 40), 0 * Y + 1, 2),
        (3 * (Y == 40), 2 * (Y == 44) - 5, 1),
        (3 * (Y == 40), 1 * (Y == 44), 2),
    ],
)
def test_line_must_be_both_brighter_and_more_prominent_than_in_the_neighbours(image, neighbour, contrast):
    found = damage._line_contrast(np.array([[10, 40], [100, 40]]), image, [0 * Y - 9, neighbour])
    assert found == pytest.approx(contrast - 0.4, abs=1e-4)


@pytest.mark.parametrize("sign", [1, -1])
def test_long_narrow_line_is_a_crease_unless_it_is_known_or_in_the_neighbours(sign):
    line = abs(0.8 * Y - 0.6 * X) < 1.5
    shading = 0.02 * X
    sharp = 100 + 10 * (shading + sign * 3 * line + 0.1 * noise(0))

    def creases(neighbour, sign=sign, known=NONE):
        slices = triple(made_up(median=100, contrast=10), made_up(neighbour))
        return list(slices.creases(sign, sharp, known))

    (crease,) = creases(shading)
    assert crease[line].mean() > 0.9 and not crease[abs(0.8 * Y - 0.6 * X) > 14].any()
    assert not creases(shading, sign=-sign)
    assert not creases(shading, known=abs(0.8 * Y - 0.6 * X) < 15)
    assert not creases(shading + sign * 3 * line)


@pytest.mark.parametrize(
    ("contrasts", "factor", "count"),
    [((0.7, 0.7, -1), 1, 1), ((0.64, 0.64, -1), 1, 0), ((1.4, 1.4, 0.1), 2, 1), ((1.28, 1.28, 0.1), 2, 0)],
)
def test_evidence_of_a_crease_is_summed_over_segments_that_touch(monkeypatch, contrasts, factor, count):
    """Two segments make a line of 100 pixels with round ends, and a weak third one lies on top of it."""
    segments = np.int32([[10, 40, 60, 40], [60, 40, 110, 40], [20, 40, 100, 40]])
    by_start = dict(zip(segments[:, 0], contrasts, strict=True))
    monkeypatch.setattr(damage.cv2, "HoughLinesP", lambda votes, **settings: segments[:, None])
    monkeypatch.setattr(damage, "_line_contrast", lambda ends, *images: by_start[ends[0, 0]])
    found = list(triple(made_up(), made_up(), factor=factor).creases(1, noise(0), NONE))
    assert [np.flatnonzero(crease[:, 50]).tolist() for crease in found] == count * [list(range(37, 44))]


def test_pixels_that_exceed_the_mean_of_the_neighbours_most_vote_for_a_crease(monkeypatch):
    calls = []
    monkeypatch.setattr(
        damage.cv2, "HoughLinesP", lambda *votes, **settings: calls.append((*votes, settings))
    )
    sharp = 100 + 10 * noise(0)
    first = ndimage.gaussian_filter(noise(0), 0.7) + noise(1) + noise(2) - 2 * (Y == 41)
    second = ndimage.gaussian_filter(noise(0), 0.7) - noise(1) - noise(2) + 0.1 * noise(3)
    slices = triple(made_up(median=100, contrast=10), made_up(first, valid=X < 100), made_up(second))
    assert not list(slices.creases(1, sharp, known=X < 10))
    ((votes, settings),) = calls
    np.testing.assert_array_equal(votes[41], (X[41] >= 10) & (X[41] < 100))
    assert votes[50:, 10:100].mean() == pytest.approx(0.15, abs=0.04)
    assert settings == {"rho": 1, "theta": np.pi / 90, "threshold": 60, "minLineLength": 60, "maxLineGap": 6}


def debris(image, sign=1, factor=1, first=0.5, second=-0.5, flat=NONE, valid=ALL, median=0, threshold=120):
    """Search slices whose extreme level is 2, the value of a strip that all of them have."""
    planes = (sign * np.where(X < 16, 2, values) for values in (image, first, second))
    reference, *neighbours = (made_up(plane, valid=valid, median=sign * median) for plane in planes)
    slices = triple(reference._replace(median=0, is_valid=ALL), *neighbours, factor=factor)
    slices._debris_threshold = lambda extreme, sharp, binning: threshold
    return list(slices.debris_and_voids(sign, 0 * X, flat, 1))


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(
    ("level", "settings", "is_found"),
    [
        (3, {}, True),
        (2.8, {}, False),
        (5.5, {"factor": 2}, True),
        (5.2, {"factor": 2}, False),
        (5.5, {"threshold": 249}, True),
        (5.5, {"threshold": 250}, False),
        (3, {"median": 0.2}, False),
        (2.8, {"median": -1}, False),
        (3, {"second": 0.7}, False),
        (3, {"valid": Y != 41}, False),
        (3, {"second": np.where(Y == 40, 2, 0)}, False),
        (3, {"second": np.where(Y == 39, 2, 0)}, True),
        (2, {"first": -0.9, "second": -0.9}, False),
        (2.1, {"first": -0.9, "second": -0.9}, True),
    ],
)
def test_debris_is_extreme_where_no_neighbour_is_and_has_enough_evidence(sign, level, settings, is_found):
    """The evidence is the excess over the brighter neighbour, summed over 50 pixels."""
    regions = debris(np.where(mask(DEBRIS), level, -0.5), sign, **settings)
    assert len(regions) == is_found
    for region in regions:
        assert region[DEBRIS].all() and not region[~mask(np.s_[38:49, 57:73])].any()


def test_debris_ends_where_a_membrane_adjoins_it():
    (region,) = debris(4.0 * mask(DEBRIS) + 1.9 * mask(np.s_[43, 70:120]))
    assert region[43, 60:72].all() and not region[:, 75:].any()


def test_textured_debris_is_one_region_without_gaps():
    (region,) = debris(5.0 * (mask(np.s_[30:60, 50:90]) & (X % 2 == 0)))
    assert region[32:58, 50:89].all() and not region[~mask(np.s_[28:62, 48:91])].any()


@pytest.mark.parametrize(("level", "is_found"), [(2.35, True), (2.25, False)])
def test_extreme_pixels_need_only_differ_more_than_intact_tissue(level, is_found):
    image = np.where(mask(np.s_[20:60, 50:90]), level, 1.9)
    assert len(debris(image, first=1.9, second=1.9)) == is_found


def test_slice_that_lies_between_its_neighbours_adds_nothing_to_debris():
    (region,) = debris(np.where(mask(DEBRIS), 9, 1), first=1.5, second=-9)
    assert region[DEBRIS].all() and not region[~mask(np.s_[35:52, 54:76])].any()


@pytest.mark.parametrize("flat", [NONE, mask(np.s_[60:90, 30:120])], ids=["textured", "flat"])
def test_offset_of_a_tile_is_no_evidence(monkeypatch, flat):
    without_tile = debris(3.0 * mask(DEBRIS))
    monkeypatch.setattr(_SliceWithNeighbours, "_tile_offsets", lambda self, offset, flat: 0 * offset + 1.5)
    (region,) = debris(3.0 * mask(DEBRIS) + 1.5, flat=flat)
    assert region[without_tile[0]].all() and region.sum() < 2 * without_tile[0].sum()
    assert not region[~mask(np.s_[38:49, 57:73])].any()
    assert not debris(2.8 * mask(DEBRIS) + 1.5, flat=flat)


@pytest.mark.parametrize(
    ("level", "settings", "is_found"),
    [
        (0.55, {}, True),
        (0.5, {}, False),
        (0.55, {"valid": Y != 40}, False),
        (0.55, {"median": 0.1}, False),
        (0.5, {"median": -1}, False),
        (0.55, {"flat": mask(np.s_[40:50, 60:80], np.s_[50:60, 80:100])}, False),
    ],
)
def test_void_is_a_connected_flat_region_that_differs_enough_from_the_neighbours(level, settings, is_found):
    found = debris(level, first=-1, second=-2, **{"flat": mask(np.s_[40:60, 60:80])} | settings)
    np.testing.assert_array_equal(found, is_found * [mask(np.s_[37:63, 57:83])])


@pytest.mark.parametrize(
    ("detail", "rows", "binning", "threshold"),
    [(0.1, 10, 2, 120), (0.425, 10, 2, 735), (1, 10, 2, 1350), (0.1, 9, 2, 240), (0.1, 5, 3, 120)],
)
def test_debris_needs_more_evidence_if_it_has_detail_or_is_a_speck(detail, rows, binning, threshold):
    extreme = mask(np.s_[2 : 2 + rows, 30:55])
    sharp = np.float32(50 + 8 * np.where(Y < 16, detail, 1) * (X % 3 - 1))
    slices = triple(made_up(), made_up())
    assert slices._debris_threshold(extreme, sharp, binning) == pytest.approx(threshold, rel=1e-3)


@pytest.mark.parametrize(
    ("height", "level", "match", "usual", "is_flat", "is_tile"),
    [
        (37, 0.41, 0.55, 1, False, True),
        (36, 0.41, 0.55, 1, False, False),
        (37, 0.38, 0.55, 1, False, False),
        (37, 0.41, 0.5, 1, False, False),
        (37, 0.41, 1, 1, True, False),
        (37, 0.41, 0.26, 0.3, False, True),
        (37, 0.41, 0.24, 0.3, False, False),
    ],
)
def test_tile_is_a_wide_area_with_an_offset_whose_texture_still_matches(
    height, level, match, usual, is_flat, is_tile
):
    tile = mask(np.s_[20 : 20 + height, 40:76])
    offset = tile * np.random.default_rng(0).uniform(level, level + 0.01, SHAPE)
    reference = made_up(texture=2 * CHECKS * np.where(tile, match, usual))
    slices = triple(reference, made_up(texture=CHECKS), made_up(texture=3 * CHECKS))
    expected = is_tile * mask(np.s_[11:66, 31:85]) * np.percentile(offset[29:48, 49:67], 75)
    np.testing.assert_allclose(slices._tile_offsets(offset, tile & is_flat), expected)


SUSPECT = mask(np.s_[10:30, 10:40])


class Search:
    """Runs `find_damage` on three slices, numbered by their brightness, with given measurements."""

    def __init__(self, monkeypatch):
        self.significance = {0: 9, 1: 8, 2: 7}
        self.suspects, self.debris, self.score = [SUSPECT], [], 0
        self.tissue = ALL
        self.matched, self.warps, self.elsewhere, self.neighbours = [], [], None, None
        stand_ins = {
            "common_tissue": lambda slices: (self.tissue, None),
            "_normalise_slices": lambda slices, *masks: [made_up(each.image) for each in slices],
            "match_thumbnails": self.match,
            "matched_positions": lambda matches, shape: self.warps.append(matches) or np.stack([Y, X]),
            "_unmatched_regions": lambda *slices: self.suspects,
            "_bright_and_dark_damage": self.find_debris,
            "_correlation_elsewhere": lambda reference, other, region: 0.5 + other.image.mean(),
            "_merge_regions": lambda regions, slices, is_between_neighbours: [
                *regions,
                is_between_neighbours,
            ],
        }
        for name, stand_in in stand_ins.items():
            monkeypatch.setattr(damage, name, stand_in)
        monkeypatch.setattr(_SliceWithNeighbours, "mismatch_score", self.mismatch_score)

    def match(self, fixed, moving, any_angle=False):
        self.matched.append((fixed[15, 15], fixed[60, 60], moving.mean(), any_angle))
        significance = self.significance[moving.mean()]
        return (significance and SimpleNamespace(significance=significance, call=len(self.matched))) or None

    def find_debris(self, slices, *others):
        self.neighbours = [each.image.mean() for each in slices.neighbours]
        return list(self.debris)

    def mismatch_score(self, region, elsewhere):
        self.elsewhere = elsewhere
        return self.score

    def __call__(self, binning=2, **settings):
        return damage.find_damage([view(0 * X + z) for z in range(3)], binning, **settings)


@pytest.fixture
def search(monkeypatch):
    return Search(monkeypatch)


@pytest.mark.parametrize(("index", "stronger", "weaker"), [(1, 0, 2), (0, 1, 2), (2, 0, 1)])
def test_weaker_neighbour_is_aligned_again_with_the_suspects_hidden(search, index, stronger, weaker):
    assert search(index=index) == []
    assert sorted(search.matched[:2]) == [(index, index, stronger, True), (index, index, weaker, True)]
    assert search.matched[2:] == [(stronger, index, weaker, False)]
    assert [each.significance for each in search.warps] == [9 - stronger, 9 - weaker]
    assert search.warps[1].call == 3
    assert (search.neighbours, search.elsewhere) == ([stronger, weaker], 0.5 + weaker)


@pytest.mark.parametrize(
    ("settings", "overlaps", "threshold"),
    [({}, False, 20), ({}, True, 4), ({"binning": 1}, False, 40), ({"binning": 1, "index": 2}, True, 16)],
)
def test_suspect_needs_a_score_that_depends_on_its_circumstances(search, settings, overlaps, threshold):
    search.debris = [mask(np.s_[80]), mask(np.s_[29 if overlaps else 30])]
    search.score = threshold
    assert len(search(**settings)) == 3
    search.score += 0.1
    *regions, is_between_neighbours = search(**settings)
    np.testing.assert_array_equal(regions, [*search.debris, SUSPECT])
    assert is_between_neighbours == ("index" not in settings)


@pytest.mark.parametrize(
    ("significance", "overlaps", "elsewhere"),
    [
        ((6, 6), False, 0),
        ((6, 2), False, 0),
        ((5.9, 2), False, None),
        ((5.9, 0), True, 0),
        ((0, 0), True, None),
    ],
)
def test_mismatch_with_doubtful_neighbours_counts_only_beside_debris(
    search, significance, overlaps, elsewhere
):
    search.significance = dict(zip((0, 2), significance, strict=True))
    search.debris = [mask(np.s_[29 if overlaps else 30])]
    search()
    assert search.elsewhere == elsewhere


def test_block_is_matched_without_rotation_and_keeps_only_damage_in_its_core(search):
    search.suspects, search.debris = [], [mask(np.s_[:16]), mask(np.s_[:17])]
    region, _ = search(core=np.s_[16:80, 16:112])
    np.testing.assert_array_equal(region, search.debris[1])
    assert search.matched == [(1, 1, 0, False), (1, 1, 2, False)]


@pytest.mark.parametrize(
    ("tissue", "is_searched"),
    [(mask(np.s_[:48, :48]), True), (mask(np.s_[:44, :52]), False), (ALL[:47], False)],
)
def test_slice_with_too_little_tissue_is_not_searched(search, tissue, is_searched):
    search.tissue, search.debris = tissue, [ALL]
    assert bool(search()) == is_searched


def test_usual_match_is_measured_only_in_valid_tissue():
    """The field beside the tissue matches fully, and would make all the tissue look unmatched."""
    x = np.indices((200, 320))[1]
    texture = 0.5 - x % 2
    is_band = (x >= 60) & (x < 120)
    other = made_up(0, texture, x >= 0)

    def count(match):
        reference = made_up(0, texture * np.where(x < 200, match, 4), x >= 0)
        return len(list(damage._unmatched_regions(reference, other, x < 180)))

    assert (count(0.7), count(0.7 * ~is_band)) == (0, 1)


def test_all_three_slices_are_scaled_by_the_same_tissue():
    scaled = damage._normalise_slices([view(X + z) for z in range(3)], X < 80, [NONE, Y < 1, NONE])
    assert [(each.median, each.is_valid.all()) for each in scaled] == [(40, True), (41, False), (42, True)]
