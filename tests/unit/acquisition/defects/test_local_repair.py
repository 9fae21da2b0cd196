"""Folds and debris are filled in from the neighbouring slices, and everything else stays as measured."""

import pickle
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from exhaustive import marked, subset

import emdiffuse
from benchmarks.registration import damage as defects
from benchmarks.registration.wide_stacks import Row, recorded
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.defects import damage_mask, local_repair, screening
from emdiffuse.acquisition.defects.damage_search import Damage, findings_of_damage, search_thumbnails
from emdiffuse.acquisition.defects.evidence import picture_key
from emdiffuse.acquisition.defects.local_repair import RepairedSource
from emdiffuse.acquisition.defects.screening import classify_slices, screen_stack
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.evaluation.report.slices import damaged_fractions
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import Corrections
from emdiffuse.readers.labels import mask_as_setting
from emdiffuse.registration.align_stack import aligned
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.mentions import forward_messages
from emdiffuse.stores.volume import open_volume

FOLD = np.s_[2, 80:96]
Z, Y, X = np.indices((7, 20, 30), np.float32)


@pytest.fixture
def intact(specimen):
    return specimen[:20:4]


@pytest.fixture
def folded(intact):
    stack = intact.copy()
    stack[FOLD] //= 4
    return stack


def saved(path, stack):
    tifffile.imwrite(path, stack, photometric="minisblack")
    return str(path)


def corrected(data, repair=False, **reading):
    source = screen_stack(open_combined(data, Reading(**reading), repair))
    return source.read(0, source.shape[0])


def is_damaged(three_slices):
    """Return whether the middle one of three slices is found to be damaged."""
    source = ArraySource(three_slices)
    area = BinnedArea.of(source.valid)
    return bool(search_thumbnails(enumerate(area.read(source, range(3))), (), area.binning))


def error(image, truth):
    return np.sqrt(np.mean((image.astype(float) - truth) ** 2))


def test_fold_is_only_reported_without_repair(folded, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(screening, "GROUP_SLICES", 2)  # so that the next slice is in another group
    stack = folded[1:4, 24:152, :128]
    np.testing.assert_array_equal(corrected(saved(tmp_path / "a.tif", stack)), stack)
    assert "slice 1 is damaged" in caplog.text and "`repair: true`" in caplog.text


@pytest.mark.slow
def test_slices_are_compared_again_if_an_earlier_release_began_the_run(folded, tmp_path):
    journal = Journal(tmp_path)
    journal.map("comparisons", lambda zs: [(128.0, (), None)] * len(zs), len(folded), "old", "slice", size=64)
    source = open_combined(folded, Reading(), False)
    assert classify_slices(source, journal) == classify_slices(source)


@pytest.mark.parametrize("jitter", marked([9, 0], 2))
def test_repair_fills_in_a_fold_and_keeps_the_rest(intact, folded, jitter):
    folded[1], folded[3] = np.roll(folded[1], jitter, 0), np.roll(folded[3], -jitter, 1)
    source = screen_stack(open_combined(folded[1:4], Reading(), True))
    assert source.corrections.repaired == (1,) and source.findings[0].action == "filled in"
    result = source.read(0, 3)
    unshifted_mean = intact[[1, 3], FOLD[1]].mean(0)
    assert error(result[1, FOLD[1]], intact[FOLD]) < 1.15 * error(unshifted_mean, intact[FOLD])
    result[1, 68:108] = folded[2, 68:108]
    np.testing.assert_array_equal(result, folded[1:4])


@pytest.mark.parametrize("band", marked([4, 0], 2))
def test_tissue_that_a_fold_has_drawn_aside_is_filled_in(specimen, band):
    intact = specimen[2:8:2]
    stack = intact.copy()
    stack[1, :, 120:] = np.roll(intact[1], -40, 1)[:, 120:]
    stack[1, :, 120 - band : 120 + band] //= 4
    source = screen_stack(open_combined(stack, Reading(), True))
    assert [(each.kind, each.first) for each in source.findings] == [("damaged", 1)]
    result = source.read(1, 2)[0]
    assert error(result[:, 130:], intact[1, :, 130:]) < 0.6 * error(stack[1, :, 130:], intact[1, :, 130:])
    np.testing.assert_array_equal(result[:, :80], intact[1, :, :80])


@pytest.mark.slow
def test_really_folded_section_is_found_and_not_called_aligned(real_data):
    pages = tifffile.imread(real_data / "more/fly_sections_real_fold_3x1000.tif")
    stack, alignment = aligned(ArraySource(pages[[0, 1, 0]]), 1)
    assert [(each.kind, each.first) for each in stack.findings] == [("damaged", 1)]
    assert not alignment.quality["conclusion"].startswith("The slices are aligned")


def test_black_debris_is_found_among_black_membranes(real_data):
    stack = tifffile.imread(real_data / "more/brain_sbfsem_20x640.tif", key=range(1, 4)).astype(np.float32)
    stack[1] = defects.debris(stack[1], np.random.default_rng(0))
    assert defects.open_slices(stack) == {1}


@pytest.mark.slow
@pytest.mark.parametrize("z", [0, 2, 4])
def test_tear_is_found_in_any_slice_but_filled_in_only_between_two_others(intact, z):
    stack = intact.copy()
    tear = np.s_[z, :, 70:110]
    stack[tear] = np.random.default_rng(0).normal(np.percentile(stack, 97), 2, stack[tear].shape)
    source = screen_stack(open_combined(stack, Reading(), True))
    assert {(each.kind, each.first) for each in source.findings} == {("damaged", z)}
    if z == 2:
        assert error(source.read(0, 5)[tear], intact[tear]) < 0.8 * error(stack[tear], intact[tear])
    else:
        np.testing.assert_array_equal(source.read(0, 5), stack)


@pytest.mark.parametrize(("corner", "z"), [("se", 31), pytest.param("sw", 25, marks=pytest.mark.exhaustive)])
def test_myelin_in_one_of_three_distant_sections_is_reported_but_kept(real_data, corner, z, caplog):
    stack = tifffile.imread(real_data / f"more/mouse_cortex_atum_{corner}_63x480.tif", key=[z - 3, z, z + 3])
    source = screen_stack(open_combined(stack, Reading(), True))
    assert [(each.first, each.uncertain, each.is_open) for each in source.findings] == [(1, True, True)]
    assert "`damage_mask: FILE`" in caplog.text and "`repair: true`" not in caplog.text
    assert not source.corrections.settings()
    np.testing.assert_array_equal(source.read(0, 3), stack)


def test_real_debris_is_filled_in(real_data):
    stack = tifffile.imread(real_data / "more/mouse_cortex_atum_se_63x480.tif", key=range(11, 14))
    (finding,) = screen_stack(open_combined(stack, Reading(), True)).findings
    assert (finding.first, finding.action) == (1, "filled in")


def test_uncertain_damage_is_reported_unless_it_is_filled_in_with_another_piece():
    square = np.array([[[0, 0]], [[0, 20]], [[20, 20]], [[20, 0]]], np.int32)
    whole, block = BinnedArea(np.s_[0:2048, 0:2048], 8), BinnedArea(np.s_[1000:2048, 0:1024], 4)
    certain = Damage(whole, 3, square + np.int32((0, 130)), True)
    inside, beside = (Damage(block, 3, square + np.int32((x, 15)), False) for x in (5, 35))
    assert [each.action for each in findings_of_damage([certain, inside], "filled in")] == ["filled in"]
    findings = findings_of_damage([certain, beside], "filled in")
    assert [each.action for each in findings] == ["filled in", "kept"]
    assert len(set(map(picture_key, findings))) == 2


def test_thin_curved_fold_is_found_in_a_binned_section(real_data):
    section = tifffile.imread(real_data / "more/fly_sections_real_fold_3x1000.tif", key=0)[:700, 300:750]
    y, x = np.indices(section.shape)
    folded = np.where(np.abs(x - 300 + (y - 400) ** 2 / 12000) < 4, section // 3, section)
    stack = np.random.default_rng(0).normal([section, folded, section], 8).astype(np.float32)
    assert is_damaged(stack)


@pytest.mark.slow
def test_both_sides_of_a_fold_return_to_their_places_in_a_wide_section(real_data):
    files = [real_data / f"more/mouse_cortex_atum_{corner}_63x480.tif" for corner in ("nw", "ne", "sw", "se")]
    parts = [tifffile.imread(file, key=range(z, z + 5)) for z in (44, 23, 33, 53) for file in files]
    sections = np.concatenate(parts, 2)
    stack = sections[..., 32:-32].copy()
    stack[2] = np.delete(sections[2, :, 2:-2], np.s_[3300:3360], 1)
    stack[2, :, 3285:3315] //= 4
    result, alignment = aligned(open_combined(stack, Reading(), True), 5)
    assert [each.first for each in result.findings] == [2] and not alignment.unrelated
    for x, move in ((1000, 30), (6000, -30)):
        before, folded = (result.transforms.origins(z, slice(240, 241), slice(x, x + 1)) for z in (1, 2))
        assert (folded - before)[1].item() == pytest.approx(move, abs=6)


@pytest.mark.parametrize("sign", marked([1, -1], 2), ids=["fold", "tear"])
def test_narrow_line_is_found_among_membranes(real_data, sign):
    stack = tifffile.imread(real_data / "more/mouse_cortex_atum_nw_63x480.tif", key=range(30, 33))
    y, x = np.indices(stack.shape[1:])
    stack[1, np.abs(0.6 * y + 0.8 * x - 300) < 3] //= 4
    assert is_damaged(stack * np.float32(sign))


@pytest.mark.parametrize("width", marked([256, 40, 80, 120], 4))
def test_last_slice_of_resin_before_a_specimen_is_not_damaged(real_data, width):
    stack = tifffile.imread(real_data / "more/mouse_cortex_atum_sw_63x480.tif", key=range(1, 4))[
        :, :256, :256
    ]
    stack[:2] = stack[2:, :, width:] = 200
    noisy = np.random.default_rng(0).normal(stack, 8).astype(np.float32)
    assert not is_damaged(noisy)


@pytest.mark.parametrize(
    ("corner", "z", "x"),
    [
        ("ne", 48, 224),
        pytest.param("sw", 6, 0, marks=pytest.mark.exhaustive),
        pytest.param("sw", 20, 224, marks=pytest.mark.exhaustive),
    ],
)
def test_dark_organelle_in_one_section_of_a_small_field_is_not_damage(real_data, corner, z, x):
    sections = tifffile.imread(
        real_data / f"more/mouse_cortex_atum_{corner}_63x480.tif", key=[z - 1, z, z + 1]
    )
    assert not is_damaged(sections[:, :256, x : x + 256])


def test_debris_at_the_edge_is_found_beside_a_blank_slice(specimen):
    stack = specimen[2:10:2, :128].astype(np.float32)
    stack[1, :50, 60:120] /= 10
    stack[2] = 0
    assert classify_slices(ArraySource(stack))[0].damaged == (1,)


@pytest.mark.parametrize("part", [np.s_[:2], np.s_[:, :40, :40]], ids=["few", "small"])
def test_search_that_gives_up_says_so(intact, part):
    shown = []
    with forward_messages(shown.append):
        classify_slices(ArraySource(intact[part]))
    assert "can go unnoticed" in shown[0]


@pytest.mark.parametrize(
    "box",
    [np.s_[:, 80:200], pytest.param(np.s_[30:85, 90:150], marks=pytest.mark.exhaustive)],
    ids=["half", "debris"],
)
def test_large_damage_in_a_small_field_is_not_taken_for_resin_or_a_tile(real_data, box):
    sections = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")
    for z in subset(range(0, 6, 2), 3):
        stack = sections[z : z + 3].copy()
        stack[1][box] //= 10
        assert is_damaged(stack)


@pytest.fixture
def wide(intact):
    return np.pad(intact[1:4], ((0, 0), (0, 0), (0, 8192 - intact.shape[2])), "reflect")


@pytest.mark.slow
def test_debris_is_found_in_a_wide_strip_also_between_two_blocks(wide):
    debris = np.s_[1, 60:100, 7150:7190]
    stack = wide.copy()
    stack[debris] //= 5
    source = screen_stack(open_combined(stack, Reading(), True))
    (finding,) = source.findings
    assert finding.region == pytest.approx((60, 100, 7150, 7190), abs=10)
    assert error(source.read(0, 3)[debris], wide[debris]) < wide.std()


@pytest.mark.slow
def test_each_damaged_place_of_a_wide_slice_is_named_once(wide):
    wide[1, 60:100, 7150:7190] //= 5
    wide[1, 50:110, 1350:1410] //= 5
    wide[1, 60:112, 1850:1902] //= 5  # in the same block
    findings = screen_stack(open_combined(wide, Reading(), True)).findings
    lefts = sorted(left for finding in findings for _, _, left, _ in finding.regions)
    assert lefts == pytest.approx([1350, 1850, 7150], abs=10)
    assert sum(finding.statement.count("around x") for finding in findings) == 3
    assert damaged_fractions(findings, wide.shape).tolist() == [0, 4 / 32, 0]


@pytest.mark.slow
@pytest.mark.parametrize(("gain", "offset"), [(1, 70), (1.3, 0), (0.8, -30)])
def test_intact_tile_of_another_brightness_is_never_repaired(wide, gain, offset):
    stack = wide[..., :3072].astype(np.float32)
    stack[1, :, 1050:2200] = gain * stack[1, :, 1050:2200] + offset  # a block sees only a sliver of it
    np.testing.assert_array_equal(corrected(stack, repair=True), stack)


@pytest.mark.slow
def test_intact_tile_at_the_end_of_a_compressed_section_is_never_repaired(specimen):
    stack = recorded([specimen], Row((3, 640, 6144)), seed=0)[0].astype(np.float32)
    stack[1] = stack[1][:, np.linspace(0, 6000, 6144).astype(int)]
    stack[1, :, -1000:] += 40
    np.testing.assert_array_equal(corrected(stack, repair=True), stack)


@pytest.mark.slow
def test_stored_and_lazy_repairs_agree_in_any_region(folded, tmp_path, monkeypatch):
    monkeypatch.setattr(local_repair, "TILE_SIDE", 90)
    path = saved(tmp_path / "a.tif", folded)
    acquire(path, (40, 10, 10), tmp_path / "a.ome.zarr", "a", repair=True)
    stored = open_volume(tmp_path / "a.ome.zarr")
    assert stored.made.settings["corrections"] == {"repaired": [2]}
    part = screen_stack(open_combined(path, Reading(), True)).read(1, 3, slice(85, 99), slice(70, 120))
    np.testing.assert_array_equal(part, stored.array[1:3, 85:99, 70:120])


@pytest.mark.parametrize(
    "slices",
    [[0], [2], pytest.param([1, 2], marks=pytest.mark.exhaustive)],
    ids=["first", "middle", "adjacent"],
)
def test_damage_mask_replaces_exactly_its_pixels(intact, tmp_path, slices):
    intact = intact[:, :, :100]
    mask = np.zeros_like(intact)
    mask[slices, 40:60, 50:90] = 1
    settings = {"damage_mask": saved(tmp_path / "mask.tif", mask), "crop": Crop(y=(10, 150))}
    mask, results = mask[:, 10:150] > 0, []
    for value in (0, 255):
        damaged = intact.copy()
        damaged[:, 10:150][mask] = value
        results.append(corrected(damaged, odd_slices="keep", **settings))
    np.testing.assert_array_equal(*results)
    np.testing.assert_array_equal(results[0][~mask], intact[:, 10:150][~mask])
    assert error(results[0][mask], intact[:, 10:150][mask]) < intact.std()


def test_masked_damage_gets_no_other_finding(folded):
    part = np.s_[1:4, 40:136, :96]
    reading = Reading(damage_mask=mask_as_setting(fold_mask(folded)[part]))
    (finding,) = screen_stack(open_combined(folded[part], reading)).findings
    assert (finding.kind, finding.first, finding.is_open) == ("masked", 1, False)


@pytest.mark.slow
def test_changed_damage_mask_changes_the_store(intact, tmp_path):
    path, hashes = saved(tmp_path / "a.tif", intact), set()
    for row in (10, 30):
        mask = np.zeros_like(intact)
        mask[2, row] = 1
        reading = Reading(damage_mask=saved(tmp_path / "mask.tif", mask), odd_slices="keep")
        acquire(path, (40, 10, 10), tmp_path / "a.ome.zarr", "a", reading=reading)
        hashes.add(open_volume(tmp_path / "a.ome.zarr").made.hash)
    assert len(hashes) == 2


def test_unusable_damage_mask_is_refused(intact, tmp_path):
    with pytest.raises(EmdiffuseError, match=r"small\.tif: .*voxel size"):
        corrected(intact, damage_mask=saved(tmp_path / "small.tif", intact[:, :9]))
    with pytest.raises(EmdiffuseError, match="damage_mask"):
        emdiffuse.restore(intact[0], damage_mask=saved(tmp_path / "mask.tif", intact[0]))


def fold_mask(stack):
    mask = np.zeros(stack.shape, bool)
    mask[FOLD] = True
    return mask


def test_large_damage_mask_is_judged_by_a_sample(tmp_path, monkeypatch):
    monkeypatch.setattr(damage_mask, "MAX_READ_VOXELS", 2**10)
    stack = np.ones((40, 300, 20), np.uint8)
    with pytest.raises(EmdiffuseError, match="about 100 %"):
        corrected(stack, damage_mask=saved(tmp_path / "mask.tif", stack))


@pytest.mark.slow
@pytest.mark.parametrize("row", [FOLD[1], slice(10, 26)], ids=["the fold", "another region"])
def test_only_damage_outside_the_mask_is_reported(folded, tmp_path, caplog, row):
    caplog.set_level("INFO")
    mask = np.zeros(folded.shape, bool)
    mask[2, row] = True
    corrected(saved(tmp_path / "a.tif", folded), damage_mask=saved(tmp_path / "mask.tif", mask))
    assert f"mask.tif: {100 * mask.mean():.3g} % of" in caplog.text
    assert ("will spread" in caplog.text) == (row != FOLD[1])


@pytest.mark.slow
@pytest.mark.parametrize("rows", [slice(0, 70), slice(120, 130)], ids=["the tear", "another region"])
def test_torn_slice_is_kept_if_the_mask_covers_the_tear(specimen, caplog, rows):
    stack = specimen[6:33:3].copy()
    stack[5, :70] = 0
    mask = np.zeros(stack.shape, bool)
    mask[5, rows] = True
    source = screen_stack(open_combined(stack, Reading(damage_mask=mask_as_setting(mask))))
    left_out = rows.start > 0
    assert source.missing == (5,) * left_out and ("partly empty" in caplog.text) == left_out


@pytest.mark.slow
def test_damage_mask_may_be_a_path_or_an_array(folded, tmp_path):
    mask, path = fold_mask(folded), saved(tmp_path / "a.tif", folded)
    expected = corrected(folded, damage_mask=saved(tmp_path / "mask.tif", mask))
    for given in (tmp_path / "mask.tif", mask):
        restored = emdiffuse.restore(emdiffuse.open(path, damage_mask=given), "linear", factor=2)
        np.testing.assert_array_equal(pickle.loads(pickle.dumps(restored))[::2], expected)
        restored.save(tmp_path / "out.tif")
        np.testing.assert_array_equal(tifffile.imread(tmp_path / "out.tif")[::2], expected)
    other = emdiffuse.restore(path, "linear", factor=2, damage_mask=np.roll(mask, 40, 1))
    np.testing.assert_array_equal(other[4][FOLD[1]], folded[FOLD])


def masked(values, *boxes):
    source = ArraySource(values)
    mask = np.zeros(values.shape, bool)
    for box in boxes:
        mask[box] = True
    source.damage = SimpleNamespace(read=lambda z0, z1, y, x: mask[z0:z1, y, x])
    return source


@pytest.mark.parametrize(
    ("damaged", "nearest"),
    [(slice(1, 2), [1]), (slice(2, 4), [2, 3]), (slice(0, 1), [1]), (slice(6, 7), [5])],
)
def test_damage_is_interpolated_along_z_by_the_distance_of_the_intact_slices(damaged, nearest):
    """The damaged region grows brighter by 10 from slice to slice, and its surroundings stay the same."""
    values = np.full(Z.shape, 100, np.float32)
    values[:, 2:18, 4:26] += 10 * Z[:, 2:18, 4:26]
    spoilt = values.copy()
    spoilt[damaged, 2:18, 4:26] = 7
    repaired = RepairedSource(masked(spoilt, np.s_[damaged, 2:18, 4:26]), Corrections()).read(0, 7)
    assert repaired[damaged, 10, 15] == pytest.approx(values[nearest, 10, 15], abs=3)
    np.testing.assert_array_equal(repaired[spoilt != 7], values[spoilt != 7])


def test_pixels_stay_if_no_slice_is_intact_there_or_if_they_belong_to_the_data_bar():
    source = masked(Z + X, np.s_[:, 3:6, 3:6], np.s_[2, 15:])
    source.bar = 5
    np.testing.assert_array_equal(RepairedSource(source, Corrections()).read(0, 7), Z + X)


def test_filling_takes_the_brightness_of_its_slice_and_skips_missing_neighbours(specimen):
    values = np.float32([specimen[0, :64, :64]] * 4)
    values[1] += 40
    values[2] = 0
    truth = values[1].copy()
    values[1, 20:30, 20:40] = 0
    source = RepairedSource(masked(values, np.s_[1, 20:30, 20:40]), Corrections(missing=(2,)))
    assert error(source.plane(1)[20:30, 20:40], truth[20:30, 20:40]) < 5


def test_displaced_neighbours_fill_a_binned_slice_in_any_region_that_is_read(specimen):
    section = np.float32(np.hstack([specimen[0], specimen[50], specimen[25].T]))
    values = np.stack([section[:160, :470], section[9:169, 30:500], section[20:180, 45:515]])
    hole = np.s_[1, 70:100, 300:340]
    source = RepairedSource(masked(values, hole), Corrections())
    assert error(source.read(1, 2, *hole[1:]), values[hole]) < 0.25 * section.std()
    np.testing.assert_array_equal(source.plane(1)[hole[1:]], source.plane(1, *hole[1:]))


def test_slice_that_is_masked_entirely_is_the_mean_of_its_neighbours_in_every_tile(monkeypatch):
    monkeypatch.setattr(local_repair, "TILE_SIDE", 16)
    monkeypatch.setattr(local_repair, "HALO_WIDTH", 4)
    values = np.where(Z == 3, 0, 10 * Z + Y + 2 * X)
    repaired = RepairedSource(masked(values, np.s_[3]), Corrections()).plane(3)
    np.testing.assert_allclose(repaired, (values[2] + values[4]) / 2, atol=1)
