"""Odd slices are named and corrected the same way in every interface; intact ones are left alone."""

import cv2
import numpy as np
import pytest
import simulated
import tifffile
from hypothesis import given, settings
from hypothesis import strategies as st

import emdiffuse
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.conversion import on_demand
from emdiffuse.acquisition.defects import odd_slices, repair, screening
from emdiffuse.acquisition.defects.odd_slices import OddSlices, find_odd_slices
from emdiffuse.acquisition.defects.slice_comparison import compare_slices, slice_features
from emdiffuse.config.reading import Reading
from emdiffuse.config.slice_numbers import describe_slices, parse_slice_numbers
from emdiffuse.enhance.one_file import enhance
from emdiffuse.imaging.warping import identity_map, warp
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.stacks.spacing import slice_spacing
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.volume import open_volume

DEFECTS = {
    "none": (lambda stack: stack[5], OddSlices()),
    "faint": (lambda stack: stack[5] / 8, OddSlices()),
    "inverted": (lambda stack: 255 - stack[5], OddSlices(inverted=(5,))),
    "repeated": (lambda stack: stack[4], OddSlices(unusable={"repeated": (5,)})),
    "blank": (lambda stack: 20, OddSlices(unusable={"blank": (5,)})),
    "half black": (
        lambda stack: stack[5] * (np.arange(184) < 92),
        OddSlices(unusable={"partly empty": (5,)}),
    ),
    "magnified": (
        lambda stack: cv2.resize(stack[5, :140, :140], (184, 184)),
        OddSlices(unusable={"magnified": (5,)}),
    ),
    "x-ray hit": (lambda stack: stack[5] + np.pad([[6e4]], (90, 93)), OddSlices()),
    "folded": (lambda stack: stack[5] / (1 + 3 * (np.arange(184) // 16 == 5)), OddSlices(damaged=(5,))),
    "out of focus": (lambda stack: cv2.GaussianBlur(stack[5], (0, 0), 2.5), OddSlices()),
    "rotated": (lambda stack: np.rot90(stack[5]), OddSlices(unmatched=(5,))),
}


def saved(folder, stack):
    tifffile.imwrite(folder / "raw.tif", stack, photometric="minisblack")
    return str(folder / "raw.tif")


def acquired(folder, path, **reading):
    acquire(path, (20, 10, 10), folder / "a.ome.zarr", "a", reading=Reading(**reading))
    return open_volume(folder / "a.ome.zarr")


@pytest.fixture
def intact(specimen):
    return specimen[:20:2, :96, :96]


@pytest.fixture
def damaged(intact, tmp_path):
    """A file whose slice 2 is half black and whose slices 7-9 are inverted."""
    stack = intact.copy()
    stack[2, 48:] = 0
    stack[7:] = 255 - stack[7:]
    return saved(tmp_path, stack)


@pytest.mark.slow
@pytest.mark.parametrize("defect", DEFECTS)
def test_each_defect_is_classified(specimen, defect):
    damage, expected = DEFECTS[defect]
    stack = specimen[:40:4].astype(np.float32)
    stack[5] = damage(stack)
    stack += np.random.default_rng(0).normal(0, 4, stack.shape)
    assert screening.classify_slices(ArraySource(stack))[0] == expected


@pytest.mark.slow
@pytest.mark.parametrize(("noise", "named"), [(15, True), (40, False)])
def test_slice_of_pure_noise_between_tissue_is_reported(specimen, noise, named):
    stack = specimen[:10].astype(np.float32)
    stack[5] = 20
    odd, _ = screening.classify_slices(
        ArraySource(stack + np.random.default_rng(0).normal(0, noise, stack.shape))
    )
    assert odd == (OddSlices(unusable={"blank": (5,)}) if named else OddSlices(unmatched=(5,)))


@pytest.mark.slow
@pytest.mark.parametrize(("side", "padding"), [(64, 64), (40, 100)])
def test_padding_does_not_make_slices_look_odd(specimen, side, padding):
    tissue = specimen[26:33, :side, :side]
    padded = np.pad(tissue.astype(np.uint16) * 30 + 30000, ((0, 0), (padding,) * 2, (padding,) * 2))
    assert screening.classify_slices(ArraySource(padded))[0] == OddSlices()


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize("order", [1, -1], ids=["first", "last"])
@pytest.mark.parametrize("noise", [0.7, 4])
def test_resin_at_an_end_of_the_stack_is_kept(intact, tmp_path, caplog, order, noise):
    z, _, x = np.indices(intact.shape)
    stack = np.where(x < 40 * (z - 2), intact, 190) + np.random.default_rng(0).normal(0, noise, intact.shape)
    assert acquired(tmp_path, saved(tmp_path, stack[::order].astype(np.float32))).facts.missing == ()
    assert "left out" not in caplog.text and "does not continue" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("z", [1, 3, 4])
def test_inverted_slice_is_found_where_the_specimen_begins(specimen, z):
    tissue = specimen[:60:6, :128, :128]
    depth, _, x = np.indices(tissue.shape)
    stack = np.where(x < 25 * (depth - 2.5), tissue, 200.0)
    stack[z] = 255 - stack[z]
    stack += np.random.default_rng(0).normal(0, 8, stack.shape)
    assert screening.classify_slices(ArraySource(stack))[0].inverted == (z,)


@pytest.mark.parametrize("weak", [(4, 5), (5, 6)], ids=["start", "end"])
def test_coarse_structure_shows_where_an_inversion_ends_if_there_is_no_peak(specimen, weak):
    stack = specimen[:40:4, :128, :128].astype(np.float32)
    stack[5] = 255 - stack[5]
    compared, reread = compared_slices(stack)
    for z, each in compared.items():
        for earlier, _ in each.heights:
            if earlier <= weak[0] and weak[1] <= z:
                each.heights[earlier, z] = (3.0, 3.0)
    assert find_odd_slices(compared, reread).inverted == (5,)


def test_slices_that_are_turned_around_are_not_inverted_for_their_shading(intact):
    stack = intact[:7] + np.linspace(0, 300, 96)
    stack[3] = stack[3, ::-1, ::-1]
    assert not judged(stack).inverted


def test_blank_slice_is_found_between_two_that_are_partly_resin(intact):
    stack = np.where(np.arange(96) < 30, 190, intact[:3])
    stack[1] = 20
    assert judged(stack) == OddSlices(unusable={"blank": (1,)})


@pytest.mark.slow
def test_growing_droplet_is_not_another_magnification():
    z, y, x = np.ogrid[0:48:4, :136, :136]
    distance = np.sqrt((z - 46) ** 2 + (y - 66) ** 2 + (x - 70) ** 2) - 30
    tissue = simulated.tissue((64, 136, 136))[:48:4].astype(np.float32)
    stack = tissue + np.clip(0.5 - distance / 3, 0, 1) * (45 - tissue)
    stack += np.random.default_rng(0).normal(0, 20, stack.shape)
    stack[7] = 0
    assert screening.classify_slices(ArraySource(stack))[0].unusable == {"blank": (7,)}


@pytest.mark.slow
def test_first_slice_below_the_surface_is_inverted_back_to_the_brightness_of_the_tissue(specimen):
    stack = specimen[:20:2, :128, :128].astype(np.float32)
    stack[:3] = stack[3, :, :90] = 200
    stack += np.random.default_rng(0).normal(0, 3, stack.shape)
    intact = stack[4].copy()
    stack[4] = 255 - intact
    corrected = screening.screen_stack(ArraySource(stack)).read(4, 5)[0]
    assert abs(np.mean(corrected - intact)) < 3


@pytest.mark.slow
def test_section_that_is_much_brighter_and_rotated_is_not_inverted(specimen):
    stack = specimen[:40:4].astype(np.float32)
    stack[5] = np.rot90(stack[5]) + 100
    assert screening.classify_slices(ArraySource(stack))[0].inverted == ()


@pytest.mark.slow
@pytest.mark.parametrize("level", [65535, 65650])
@pytest.mark.parametrize("debris", [False, True])
def test_full_scale_is_preferred_only_if_it_explains_an_inverted_slice(specimen, level, debris):
    intact = specimen[:10].astype(np.uint16) * 30 + 29000
    if debris:  # which changes the medians of slices like flicker
        intact[[1, 7], :20] -= 2000
    stack = intact.copy()
    stack[4] = level - intact[4].astype(int)
    corrected = screening.screen_stack(ArraySource(stack)).read(4, 5)[0]
    error = np.mean(corrected - intact[4].astype(float))
    assert error == 0 if level == 65535 else abs(error) < 30


@pytest.mark.slow
def test_runs_of_zero_counts_are_no_padding(specimen):
    dose = (specimen[:40:4] / specimen.mean()) ** 5
    counts = np.random.default_rng(0).poisson(0.2 * dose).astype(np.uint8)
    assert not screening.classify_slices(ArraySource(counts))[0].unusable


def test_tissue_after_much_resin_is_not_repeated(intact):
    assert judged(np.concatenate([np.full((6, 96, 96), 190), intact[:3]])) == OddSlices()


@pytest.mark.slow
@pytest.mark.parametrize("align", [False, True])
def test_lazy_and_stored_restorations_agree(damaged, intact, small_model, tmp_path, caplog, align):
    lazy = emdiffuse.restore(damaged, small_model, factor=2, steps=1, without="5", align=align)
    enhance(damaged, tmp_path / "out.tif", lazy.settings)
    stored = tifffile.imread(tmp_path / "out.tif")
    np.testing.assert_array_equal(lazy, stored)
    assert [z for z in range(10) if (stored[2 * z] != intact[z]).any()] == [2, 5]
    assert stored[4, 48:].mean() > 50
    assert caplog.text.count("slices 7-9 are inverted") == caplog.text.count("slice 2 is partly empty") == 1
    assert "not aligned" not in caplog.text


class Counted(ArraySource):
    def _read(self, z0, z1, y, x):
        self.seen.update(range(z0, z1))
        return super()._read(z0, z1, y, x)


@pytest.fixture
def long_stack(specimen, monkeypatch):
    """A stack that counts as large, and runs back and forth through the specimen."""
    monkeypatch.setattr(repair, "MAX_WHOLE_SCREENING_SLICES", 9)
    monkeypatch.setattr(on_demand, "SCREENED_SLICES", 8)
    return np.stack([specimen[abs(z % 120 - 60), z // 2 :, :64][:64] for z in range(0, 240, 2)])


@pytest.mark.slow
def test_large_stack_is_corrected_alike_when_stored_and_when_read_in_part(long_stack, tmp_path):
    stack = long_stack.copy()
    stack[14:17], stack[20, 24:] = 255 - stack[14:17], 0
    stored = acquired(tmp_path, saved(tmp_path, stack))
    np.testing.assert_array_equal(stored.array[:20, :, :], long_stack[:20])
    source = Counted(stack)
    source.seen = set()
    part = on_demand.SourceVolume(source, (2, 1, 1), stored.made).measured_around(14, 21)
    assert part.facts.missing == stored.facts.missing == (20,)
    np.testing.assert_array_equal(part.array[14:22, :, :], stored.array[14:22, :, :])
    assert part.intensity.lows[14:22] == stored.intensity.lows[14:22]
    assert len(source.seen) < 0.7 * len(stack)


@pytest.mark.slow
@pytest.mark.parametrize("corrected", [False, True])
def test_existing_store_is_not_screened_again(damaged, tmp_path, monkeypatch, corrected):
    if not corrected:  # as earlier versions left a large stack
        monkeypatch.setattr(screening, "screen_stack", lambda source, **_: source)
    before = acquired(tmp_path, damaged).made.hash
    monkeypatch.undo()
    monkeypatch.delattr(screening, "classify_slices")
    assert acquired(tmp_path, damaged).made.hash == before


@pytest.mark.slow
def test_close_slices_are_not_repeats_if_their_positions_are_given(specimen, tmp_path):
    positions = [0, 60, 120, 180, 181, 240, 300, 360]
    stack = specimen[[position // 10 for position in positions]]
    path = saved(tmp_path, stack + np.random.default_rng(0).normal(0, 2, stack.shape))
    assert acquired(tmp_path, path).facts.missing == (4,)
    assert acquired(tmp_path, path, positions=positions).facts.missing == ()


def test_slices_that_cannot_be_excluded_are_refused(damaged, tmp_path):
    with pytest.raises(ConfigError, match="slice 10"):
        acquired(tmp_path, damaged, without=10)
    with pytest.raises(ConfigError, match="fewer"):
        acquired(tmp_path, damaged, without="1-9")
    with pytest.raises(ConfigError, match="`without`"):
        acquire(damaged, (1, 1, 1), tmp_path / "a.ome.zarr", "a", images=True, reading=Reading(without=3))


@pytest.mark.slow
@settings(max_examples=30)
@given(st.sets(st.integers(0, 20), min_size=1))
def test_slice_numbers_in_messages_are_valid_input(numbers):
    assert parse_slice_numbers(describe_slices(sorted(numbers)).split(" ", 1)[1]) == tuple(sorted(numbers))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "allowed"),
    [("more/medulla_validation_far_250.tif", [[4]]), ("medulla_training2_250.tif", [[4], []])],
)
def test_only_the_displaced_slice_of_a_small_field_moves(real_data, name, allowed):
    """In the strongly oblique tissue of the second volume, the displacement may go undetected."""
    specimen = tifffile.imread(real_data / name, key=range(60, 96))
    stack = specimen[:36:4, 20:116, 20:116].copy()
    stack[4] = specimen[16, 26:122, 15:111]
    source = ArraySource(stack)
    assert 3 <= slice_spacing(source) <= 6
    transforms = aligned(source, slice_spacing(source))[0].transforms
    assert [z for z in range(9) if transforms.moves(z)] in allowed


def test_images_beyond_the_size_limit_of_opencv_are_warped():
    image = np.random.default_rng(0).random((4, 33000), np.float32)
    shift = np.float32([0, 3])[:, None, None]
    np.testing.assert_allclose(
        warp(image, identity_map(image.shape) + shift)[:, :-3], image[:, 3:], atol=1e-6
    )


@pytest.mark.slow
def test_slices_whose_coarse_structure_continues_are_not_inverted():
    """Only their fine detail is reversed, as when cristae move by half a period."""
    noise = np.random.default_rng(0).normal(size=(2, 96, 256))
    fine, coarse = 20 * noise[0], 400 * cv2.GaussianBlur(noise[1], (0, 0), 8)
    stack = np.stack([128 + coarse + sign * fine for sign in (1, 1, 1, 1, 1, -1, -1, -1)], dtype=np.float32)
    assert not screening.classify_slices(ArraySource(stack))[0].inverted
    stack[5:] = 255 - stack[0]
    assert screening.classify_slices(ArraySource(stack))[0].inverted == (5, 6, 7)


@pytest.mark.slow
def test_real_sections_in_a_narrow_field_are_not_inverted(real_data):
    sections = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")
    assert not screening.classify_slices(ArraySource(sections))[0].inverted


def compared_slices(stack):
    """Return the comparisons of the slices, and the function that returns their features."""
    images = dict(enumerate(map(np.float32, stack)))
    return dict(enumerate(compare_slices(images))), lambda z: slice_features(images[z])


def judged(stack, open_ends=()):
    noise = np.random.default_rng(0).normal(0, 4, np.shape(stack))
    return find_odd_slices(*compared_slices(stack + noise), open_ends)


def test_chance_peak_does_not_hide_an_inverted_slice(specimen):
    stack = specimen[:40:4, :128, :128].astype(np.float32)
    stack[5] = 255 - stack[5]
    compared, reread = compared_slices(stack)
    # the positive and the negative peak of thick, noisy slices
    compared[5].heights[4, 5] = (4.7, 6.7)
    for earlier, later in ((2, 5), (3, 5), (5, 7), (5, 8)):
        compared[later].heights[earlier, later] = (3.0, 3.0)
    assert find_odd_slices(compared, reread).inverted == (5,)


def enlarged(image):
    return cv2.resize(image[12:84, 12:84], (96, 96))


@pytest.mark.parametrize(
    ("zs", "change", "expected"),
    [
        ([5], lambda image: image / 4, OddSlices()),
        ([5], lambda image: 20, OddSlices(unusable={"blank": (5,)})),
        ([0], lambda image: 20, OddSlices()),
        (
            [5],
            lambda image: np.where(np.arange(96) < 48, image, 20),
            OddSlices(unusable={"partly empty": (5,)}),
        ),
        ([0, 4, 5], lambda image: 255 - image, OddSlices(inverted=(0, 4, 5))),
        (range(7), lambda image: 255 - image, OddSlices(inverted=(7, 8, 9))),
        ([4, 5], enlarged, OddSlices(unusable={"magnified": (4, 5)})),
        (range(7), enlarged, OddSlices(unusable={"magnified": (7, 8, 9)})),
        ([2, 6], np.rot90, OddSlices(unmatched=(2, 6))),
        ([4, 5], lambda image: cv2.GaussianBlur(image, (0, 0), 1.5) + 60, OddSlices()),
        ([4, 5], np.rot90, OddSlices(unmatched=(4, 5))),
        ([0, 1], np.rot90, OddSlices()),
    ],
)
def test_changed_slices_are_odd_if_they_are_the_minority_within_the_specimen(intact, zs, change, expected):
    stack = intact.astype(np.float32)
    for z in zs:
        stack[z] = change(stack[z])
    assert judged(stack) == expected


def test_run_at_an_open_end_may_be_the_majority(intact):
    assert judged([*intact[:7], *(255 - intact[7:])], open_ends=[9]) == OddSlices()


@pytest.mark.parametrize(
    ("cut", "expected"), [(0, OddSlices(unusable={"repeated": (5,)})), (1, OddSlices(thin=(5,)))]
)
def test_second_scan_of_a_block_face_is_told_from_a_thin_cut(specimen, cut, expected):
    depths = np.cumsum([0, 4, 4, 4, 4, cut, 4, 4, 4, 4])
    assert judged(specimen[depths, :96, :96]) == expected


def test_inverted_resin_is_told_by_its_brightness_at_both_ends(intact):
    resin = np.full((4, 96, 96), 200)
    stack = np.concatenate([resin, intact[:5], resin])
    stack[[1, 11]] = 255 - stack[[1, 11]]
    assert judged(stack).inverted == (1, 11)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("shading", [0, 20])
@pytest.mark.parametrize(
    ("count", "inverted", "found"), [(5, [3], [3]), (5, [1, 3], [1, 3]), (5, [2, 3], []), (2, [0], [])]
)
def test_intact_resin_beside_inverted_resin_is_not_inverted(intact, count, inverted, found, shading, order):
    resin = np.full((count, 96, 96), 220.0) + np.linspace(0, shading, 96)
    stack = np.concatenate([resin, intact[:6] / 2 + 60])
    stack[inverted] = 255 - stack[inverted]
    numbers = range(len(stack))[::order]
    assert set(found) <= {numbers[z] for z in judged(stack[::order]).inverted} <= set(inverted)


def test_quiet_slices_before_a_lasting_rise_of_the_noise_are_no_repeats(specimen):
    stack = np.float32(specimen[:12, :64, :64])
    stack[6:] += np.random.default_rng(1).normal(0, 40, stack[6:].shape)
    assert judged(stack) == OddSlices()


def test_verdicts_do_not_depend_on_the_parts_in_which_a_stack_is_judged(specimen, monkeypatch):
    stack = specimen[:40:2, :96, :96].copy()
    stack[[7, 8]] = 255 - stack[[7, 8]]
    stack[12] = 20
    stack[16] = np.rot90(stack[16])
    monkeypatch.setattr(odd_slices, "PART_SLICES", 8)
    assert judged(stack) == OddSlices((7, 8), {"blank": (12,)}, unmatched=(16,))
