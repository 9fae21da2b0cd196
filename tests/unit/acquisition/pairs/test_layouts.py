"""Pairs as people keep them are recognised by their images, and other folders are not taken for pairs."""

from itertools import product
from pathlib import Path

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from pair_folders import find_training_pairs
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.acquisition.pairs import layouts
from emdiffuse.acquisition.pairs.layouts import PairListing, find_fields
from emdiffuse.acquisition.pairs.names import PairFiles, files_by_field
from emdiffuse.config import Model
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.imaging.matching import rescale_image
from emdiffuse.patches.images import PairSource
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.pairs import open_pairs

HERE = Path()


def field(number, side=72):
    values = gaussian_filter(np.random.default_rng(number).normal(size=(side, side)), 2)
    return 128 + 25 * values / values.std()


def noisy(image, sigma=10):
    return image + np.random.default_rng(int(np.sum(image))).normal(0, sigma, np.shape(image))


def save(path, image, dtype=np.uint8, **options):
    path.parent.mkdir(parents=True, exist_ok=True)
    values = np.clip(np.rint(image), 0, np.iinfo(dtype).max).astype(dtype)
    tifffile.imwrite(path, values, photometric="minisblack", **options)


def acquired(folder, **options):
    acquire_pairs(str(folder / "raw"), (4, 4, 4), folder / "a.zarr", "a", **options)
    store = open_pairs(folder / "a.zarr")
    return store, *(store.image(store.fields[0], role).array[:, :, :][0] for role in ("moving", "fixed"))


@pytest.mark.parametrize(
    "names",
    [
        ("fast/img_{}", "slow/img_{}"),
        ("high/{}", "low/{}"),
        ("2/{}", "1/{}"),
        ("area{}_noisy", "area{}_clean"),
        ("area{}", "area{}_line_average"),
        ("area{}_1us", "area{}_30us"),
        ("area{}/quick", "area{}/long"),
        ("fast/a{}_fast", "slow/a{}_slow"),
        ("monday/scan{}", "friday/reference_1{}"),
        ("area{}_1", "area{}_2"),
    ],
    ids=str,
)
def test_partners_and_sides_are_found(tmp_path, names):
    expected = [tuple(tmp_path / f"{name.format(n)}.tif" for name in names) for n in range(2)]
    for number, (scan, target) in enumerate(expected):
        save(scan, noisy(field(number)))
        save(target, field(number))
    listing = find_training_pairs(tmp_path)
    assert [(pair.moving, pair.fixed) for pair in listing.pairs] == expected and not listing.unpaired
    if listing.roles:  # as a project records them
        assert find_training_pairs(tmp_path, listing.roles) == listing


@pytest.mark.parametrize("missing", marked([["fast/scan1"], ["fast/scan1", "slow/ref3"]], 2))
def test_missing_file_shifts_no_partner_of_another_name(tmp_path, missing):
    for number in range(4):
        save(tmp_path / f"fast/scan{number}.tif", noisy(image := 0.7 * field(9) + 0.3 * field(number)))
        save(tmp_path / f"slow/ref{number}.tif", image)
    for name in missing:
        (tmp_path / f"{name}.tif").unlink()
    pairs = find_training_pairs(tmp_path).pairs
    assert len(pairs) == 4 - len(missing) and all(p.moving.stem[-1] == p.fixed.stem[-1] for p in pairs)


@pytest.mark.parametrize("numbers", [(21, 22, 23), (9, 10, 11), (21, 25, 40)], ids=str)
def test_files_without_common_names_are_paired_in_the_order_of_their_numbers(numbers):
    scans = [f"fast/scan{number}.tif" for number in (8, 9, 10)]
    targets = [f"slow/ref{number}.tif" for number in numbers]
    first, second = files_by_field(sorted(scans + targets), ("fast", "slow"))
    assert {first[name]: second[name] for name in first} == dict(zip(scans, targets, strict=True))


@pytest.mark.parametrize(("coarse", "fine"), ["ab", "ba"])
def test_coarser_image_is_the_input_whichever_comes_first(tmp_path, coarse, fine):
    save(tmp_path / coarse / "1.tif", field(0))
    save(tmp_path / fine / "1.tif", noisy(rescale_image(field(0), 2)))
    assert find_training_pairs(tmp_path).roles == (coarse, fine)


def test_two_numbered_stacks_are_pairs_if_they_show_the_same_fields(tmp_path):
    save(tmp_path / "1us.tif", noisy(np.stack([field(0), field(1)])))
    save(tmp_path / "30us.tif", [field(0), field(1)])
    assert [(pair.moving.name, pair.page) for pair in find_training_pairs(tmp_path).pairs] == [
        ("1us.tif", z) for z in (0, 1)
    ]
    save(tmp_path / "30us.tif", [field(2), field(3)])
    assert find_training_pairs(tmp_path) is None


@pytest.mark.parametrize("count", [2, 4])
def test_numbered_slices_are_no_pairs(tmp_path, specimen, count):
    for z in range(count):
        save(tmp_path / f"slice_{z:03d}.tif", noisy(specimen[z, :96, :96], 20 / (z + 1)))
    assert find_training_pairs(tmp_path) is None


def test_stacks_whose_noise_falls_are_no_dwell_series(tmp_path):
    for z in range(3):
        save(tmp_path / f"fast/img_{z}.tif", noisy(field(0), 20 / (z + 1)))
        save(tmp_path / f"slow/img_{z}.tif", noisy(field(0), 4 / (z + 1)))
    assert find_training_pairs(tmp_path).roles == ("fast", "slow")


@pytest.mark.slow
def test_init_takes_the_roles_of_the_folders_that_have_them(tmp_path):
    for name, number in product(("pairs/a", "pairs/b", "scans"), range(2)):
        save(tmp_path / name / f"{number}.tif", noisy(field(number) + len(name) + ord(name[-1]) % 2))
    raw = (str(tmp_path / "pairs"), str(tmp_path / "scans"))
    proposal = initialise(tmp_path / "project", InitOptions(raw, images=True, roles=("b", "a")))
    assert proposal.training[0].keys.roles == ("b", "a") and proposal.restored


@pytest.mark.parametrize(
    ("ratio", "scale"),
    [(1.5, 2), *(pytest.param(r, round(r), marks=pytest.mark.exhaustive) for r in (1, 2.6, 3, 4))],
)
def test_trimmed_target_of_another_type_and_zoom_is_fitted(tmp_path, ratio, scale):
    tissue = rescale_image(field(0), ratio)
    save(tmp_path / "raw/x/1.tif", noisy(field(0), 3))
    margin = round(10 * ratio)
    save(tmp_path / "raw/y/1.tif", 100 * tissue[margin:-5, : -2 * margin] + 999, np.uint16)
    store, scan, target = acquired(tmp_path)
    assert store.scale == scale and target.dtype == np.uint8
    assert np.abs(rescale_image(target, 1 / scale) - scan).mean() < 4
    assert store.image(store.fields[0], "moving").voxel_size[2] == pytest.approx(4 * ratio, rel=0.01)


def test_stacks_are_paired_by_page_with_the_reading_options(tmp_path):
    clean = np.rint([[field(9), field(z)] for z in range(4)])
    for name, values in (("fast", noisy(clean)), ("slow", clean)):
        save(tmp_path / f"raw/{name}.tif", values, imagej=True, metadata={"axes": "ZCYX"})
    reading = Reading(channel=1, crop=Crop(z=(1, 4), x=(8, 60)), without=(2,))
    store, scan, target = acquired(tmp_path, reading=reading)
    assert [file.pages for file in store.facts.sources] == [(1, 3)] * 2 and scan.shape == target.shape
    np.testing.assert_array_equal(target, clean[1, 1, :, 8:60])


@pytest.mark.slow
@pytest.mark.parametrize(
    "form", marked(["cell/level_{level}/{role}_{field}.tif", "{role}/{level}-{field}.tif"], 2)
)
def test_noise_levels_of_a_field_stay_in_one_split(tmp_path, form):
    for level, number in np.ndindex(2, 3):
        for role, image in (("wf", noisy(field(number), 5 + level)), ("gt", field(number))):
            save(tmp_path / "raw" / form.format(level=level, role=role, field=number), image)
    source = PairSource(acquired(tmp_path)[0].path, Model(task="emdiffuse-n", datasets=("a",)))
    splits = {(source.fields[origin.axis].name[-1], origin.split) for origin in source.origins(0)}
    assert splits == {("0", 0), ("1", 0), ("2", 1)}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def scan(name, noise, number=0):
    """Save an image of a field with its own noise."""
    save(Path(f"{name}.tif"), np.random.default_rng(list(name.encode())).normal(field(number), noise))


def create(names):
    for name in names.split():
        path = Path(f"{name}.tif")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()


def save_stack(name, depth):
    tifffile.imwrite(name, np.ones((depth, 8, 8), np.uint8), photometric="minisblack")


def partners(listing):
    return [f"{pair.moving.with_suffix('')}>{pair.fixed.with_suffix('')}" for pair in listing.pairs]


def named(*names):
    return PairListing(tuple(PairFiles(n, "", "", Path("a", n), Path("b", n), n) for n in names), ())


def test_known_layout_ignores_hidden_folders_and_other_files():
    create("c/l/wf_1 c/l/GT_1 c/l/wf_2 c/l/gt_3 c/l/mask_1 .old/l/wf_1 .old/l/gt_1 a")
    for number in range(9):
        Path(f"c/l/wf_{number}.txt").touch()
    pair = PairFiles("c/l/1", "c", "l", Path("c/l/wf_1.tif"), Path("c/l/GT_1.tif"), "c/1")
    assert find_fields(HERE) == PairListing((pair,), ("c/l/wf_2.tif", "c/l/gt_3.tif"))
    assert "1 pair of 1 field; 2 images" in find_fields(HERE).summary()


def test_only_results_that_are_named_as_such_are_no_partners():
    create("gt_a gt_b_restored gt_c_restored wf_c_restored")
    for name in ("wf_a.tif", "wf_b_restored.tif"):
        tifffile.imwrite(name, np.ones((8, 8), np.uint8), software="emdiffuse")
    assert partners(find_fields(HERE)) == ["wf_a>gt_a", "wf_c_restored>gt_c_restored"]


def test_roles_replace_the_known_words_of_a_pattern():
    create("c/l/1-Fast c/l/1-slow")
    pattern = "{specimen}/{level}/{field}-{role}.tif"
    assert partners(find_fields(HERE, pattern, roles=("FAST", "slow"))) == ["c/l/1-Fast>c/l/1-slow"]
    with pytest.raises(DataError, match=r"first file is c/l/1-Fast\.tif, and \{role\} is one of a or b$"):
        find_fields(HERE, pattern, roles=("a", "b"))
    with pytest.raises(layouts.NoPairsError, match=r"in 'a' and 'b' \(the first is c/l/1-Fast\.tif\)"):
        find_fields(HERE, roles=("a", "b"))


def test_images_without_a_partner_are_listed_for_both_roles():
    create("a/1 a/2 b/1 b/3 c/1")
    listing = find_fields(HERE, roles=("b", "a"))
    assert (partners(listing), listing.unpaired) == (["b/1>a/1"], ("a/2.tif", "b/3.tif"))


@pytest.mark.parametrize(
    ("form", "pattern"),
    [("{role}/{field}", None), ("{field}-{role}", None), ("{field}-{role}", "{field}-{role}.tif")],
)
def test_repeated_scans_are_paired_successively(form, pattern):
    p, q, r = (form.format(role=role, field="1") for role in "pqr")
    single = form.format(role="q", field="2")
    create(f"{p} {q} {r} {single}")
    listing = find_fields(HERE, pattern, scans=["p", "q", "r"])
    assert partners(listing) == [f"{p}>{q}", f"{q}>{r}"]
    assert [pair.name for pair in listing.pairs] == ["1/p-q", "1/q-r"]
    assert (listing.unpaired, listing.scans, listing.roles) == ((f"{single}.tif",), ("p", "q", "r"), None)
    with pytest.raises(DataError, match=f"no two scans named p and q .* first file is {p}.tif;"):
        find_fields(HERE, "{role}+{field}.tif", scans=["p", "q"])


def test_repeated_scans_keep_a_known_layout_although_one_is_absent():
    create("cell/l/p_1 cell/l/q_1")
    assert [pair.specimen for pair in find_fields(HERE, scans=["p", "q", "r"]).pairs] == ["cell"]


def test_sample_is_spread_evenly():
    assert [pair.name for pair in named(*"abcdefg").sample(3)] == ["a", "d", "g"]


def test_selection_takes_names_folders_and_patterns():
    listing = named("a/1", "a/2", "ab/1", "c/3")
    assert listing.select({"only": ["a", "*3"], "without": ["a/2"]}, "raw") == named("a/1", "c/3")
    with pytest.raises(DataError, match=r"`pairs.only` names 'b', .* like 'a/1'"):
        listing.select({"only": ["a", "b"]}, "raw")
    with pytest.raises(DataError, match="leaves no pair"):
        listing.select({"without": ["*"]}, "raw")


@pytest.mark.parametrize(("noise", "expected"), [(20, "high/1>low/1"), (5, "low/1>high/1")])
def test_high_is_the_input_only_if_its_images_say_so(noise, expected):
    scan("high/1", noise)
    scan("low/1", 5)
    assert partners(find_fields(HERE)) == [expected]


def test_single_series_is_paired_unless_numbers_count_slices():
    for name, noise in (("r/a_1", 20), ("r/a_2", 10), ("r/a_10", 0)):
        scan(name, noise)
    scan("r/b_1", 20, number=1)
    scan("overview", 0, number=2)
    pairs = tuple(
        PairFiles(f"r/a_{n}", "r", f"dwell_time_{n}", Path(f"r/a_{n}.tif"), Path("r/a_10.tif"), "r/a")
        for n in (1, 2)
    )
    assert find_fields(HERE) == PairListing(pairs, ("r/b_1.tif",))
    with pytest.raises(layouts.NoPairsError):
        find_fields(HERE, ruled_out=["numbers"])


@pytest.mark.parametrize(
    ("scale", "expected", "wide"), [(1, "a_4w_1>a_4w_9", False), (2, "a_2w_1>a_4w_9", True)]
)
def test_scale_chooses_between_two_magnifications(scale, expected, wide):
    create("a_2w_1 a_4w_1 a_4w_9 b_4w_1 b_4w_9")
    listing = find_fields(HERE, scale=scale)
    assert partners(listing) == [expected, "b_4w_1>b_4w_9"]
    assert [pair.wide for pair in listing.pairs] == [wide, False]


def test_several_clear_pairings_must_be_chosen_from():
    for name, noise in (("a/1", 0), ("b/1", 8), ("c/1", 20)):
        scan(name, noise)
    with pytest.raises(DataError, match=r"'b' and 'a' and 'c' show .* `roles: \['b', 'a'\]`"):
        find_fields(HERE)


def test_equal_scans_are_those_that_share_a_role_with_the_likeliest_pairing():
    for folder, name in product("abc", "xy"):
        scan(f"{folder}/{name}", 10)
    with pytest.raises(layouts.EqualScansError, match=r"`roles: \['x', 'y'\]`") as caught:
        find_fields(HERE)
    assert caught.value.scans == ("x", "y")
    for folder in "abc":
        Path(folder, "y.tif").unlink()
    with pytest.raises(layouts.EqualScansError, match=r"'a' and 'b' and 'c' .* `roles: \['a', 'b'\]`"):
        find_fields(HERE)


@pytest.mark.parametrize("names", ["BSE/x SE/x", "r/x_BSE r/x_SE"])
def test_detectors_are_paired_only_on_request(names):
    for name, noise in zip(names.split(), (20, 0), strict=True):
        scan(name, noise)
    assert len(find_fields(HERE).pairs) == 1
    with pytest.raises(layouts.DetectorsError, match="look like two detectors"):
        find_fields(HERE, ruled_out=["detectors"])


@pytest.mark.parametrize(
    ("names", "seem_pairs"),
    [("fast/x slow/x", True), ("fast/x slow/x top", False), ("a/fast/x b/fast/x", False)],
)
def test_unrelated_images_are_an_error_only_if_their_folders_name_scans(names, seem_pairs):
    for number, name in enumerate(names.split()):
        scan(name, 10, number)
    with pytest.raises(DataError, match=f"the first is {names.split()[0]}.tif") as caught:
        find_fields(HERE)
    assert isinstance(caught.value, layouts.NoPairsError) != seem_pairs


@pytest.mark.parametrize(
    ("names", "is_stack"),
    [
        ("s1_0 s1_1 s1_2", True),
        ("s1 s2", True),
        ("s1", False),
        ("s1 t2", False),
        ("s1_1 s2_2", False),
        ("a4w_1 a4w_2", False),
        ("deep1 deep2", False),
        ("deep1 deep2 deep3", True),
    ],
)
def test_stack_is_named_by_one_varying_number(names, is_stack):
    save_stack("deep1.tif", 2)
    assert layouts.is_numbered_stack(HERE, [f"{name}.tif" for name in names.split()], Reading()) == is_stack


def test_stacks_of_equal_length_are_paired_by_their_selected_pages():
    for name, depth in (("wf_a", 5), ("gt_a", 5), ("wf_b", 5), ("gt_b", 2)):
        save_stack(f"{name}.tif", depth)
    listing = find_fields(HERE, reading=Reading(crop={"z": (1, 4)}, without=(2,)))
    assert [(pair.name, pair.field, pair.page) for pair in listing.pairs] == [
        ("a/1", "/a/1", 1),
        ("a/3", "/a/3", 3),
        ("b", "/b", None),
    ]
    assert len(find_fields(HERE, reading=Reading(crop={"y": (1, 4)})).pairs) == 6
    with pytest.raises(DataError, match="leave none of its 5 pages"):
        find_fields(HERE, reading=Reading(crop={"z": (2, 3)}, without=(2,)))


def test_extension_of_a_pattern_stands_for_its_format():
    for name in ("a/wf.tif", "a/gt.TIFF", "b/wf.png", "b/gt.png"):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).touch()
    assert partners(find_fields(HERE, "{field}/{role}.tif")) == ["a/wf>a/gt"]


@pytest.mark.parametrize("pattern", ["{role}/{field}{field}.tif", "{role}/{field}{day}.tif", "{role}.tif"])
def test_malformed_pattern_is_refused(pattern):
    create("wf/1 gt/1")
    with pytest.raises(DataError, match="once each"):
        find_fields(HERE, pattern)


@pytest.mark.parametrize(("noisier", "cleaner"), ["ab", "ba"])
def test_most_fields_decide_which_side_is_the_input(noisier, cleaner):
    for number, noise in enumerate((5, 20, 20)):
        scan(f"{noisier}/{number}", noise, number)
        scan(f"{cleaner}/{number}", 5, number)
    assert find_fields(HERE).roles == (noisier, cleaner)


def test_files_named_by_role_are_not_a_series(tmp_path):
    for number in range(3):
        for role in ("noisy", "clean"):
            (tmp_path / f"{role}_{number}.tif").touch()
    names = {(pair.moving.name, pair.fixed.name) for pair in find_fields(tmp_path).pairs}
    assert names == {(f"noisy_{n}.tif", f"clean_{n}.tif") for n in range(3)}
