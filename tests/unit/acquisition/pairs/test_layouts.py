"""Pairs as people keep them are recognised by their images, and other folders are not taken for pairs."""

from itertools import product

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.acquisition.pairs.names import files_by_field, possible_roles
from emdiffuse.acquisition.pairs.purpose import find_training_pairs
from emdiffuse.config import Model
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.imaging.matching import rescale_image
from emdiffuse.patches.images import PairSource
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.pairs import open_pairs


def field(number, side=96):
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
        ("source/area{}", "GT/area{}"),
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
    expected = [tuple(tmp_path / f"{name.format(n)}.tif" for name in names) for n in range(3)]
    for number, (scan, target) in enumerate(expected):
        save(scan, noisy(field(number)))
        save(target, field(number))
    listing = find_training_pairs(tmp_path)
    assert [(pair.moving, pair.fixed) for pair in listing.pairs] == expected and not listing.unpaired
    assert find_training_pairs(tmp_path, listing.roles) == listing


def test_random_roles_are_recovered_from_names():
    random = np.random.default_rng(0)
    for _ in range(50):
        stem, *roles = ("".join(random.choice(list("abcdeXYZü"), 6)) for _ in range(3))
        form = random.choice(["{r}/{s}{n}.tif", "{s}_{n}-{r}.png", "{r} {s}.{n}.tif", "{s}{n}/{r}.tif"])
        pairs = [{form.format(r=r, s=stem, n=n) for r in roles} for n in random.permutation(200)[:6]]
        files = sorted(set().union(*pairs))
        first, second = files_by_field(files, possible_roles(files)[0])
        assert len(first) == 6 and all({first[name], second[name]} in pairs for name in first)


@pytest.mark.slow
def test_missing_file_shifts_no_partner(tmp_path):
    for number in range(4):  # which are alike, as successive slices are
        save(tmp_path / f"fast/img_{number}.tif", noisy(image := 0.7 * field(9) + 0.3 * field(number)))
        save(tmp_path / f"slow/img_{number}.tif", image)
    (tmp_path / "slow/img_1.tif").unlink()
    listing = find_training_pairs(tmp_path)
    assert listing.unpaired == ("fast/img_1.tif",)
    assert all(pair.moving.name == pair.fixed.name for pair in listing.pairs)


@pytest.mark.parametrize("missing", marked([["fast/scan1"], ["fast/scan1", "slow/ref4"]], 2))
def test_missing_file_shifts_no_partner_of_another_name(tmp_path, missing):
    for number in range(5):
        save(tmp_path / f"fast/scan{number}.tif", noisy(image := 0.7 * field(9) + 0.3 * field(number)))
        save(tmp_path / f"slow/ref{number}.tif", image)
    for name in missing:
        (tmp_path / f"{name}.tif").unlink()
    pairs = find_training_pairs(tmp_path).pairs
    assert len(pairs) == 5 - len(missing) and all(p.moving.stem[-1] == p.fixed.stem[-1] for p in pairs)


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


@pytest.mark.parametrize("count", [2, 4, 30])
def test_numbered_slices_are_no_pairs(tmp_path, specimen, count):
    for z in range(count):
        save(tmp_path / f"slice_{z:03d}.tif", noisy(specimen[z, :96, :96], 20 / (z + 1)))
    assert find_training_pairs(tmp_path) is None


def test_stacks_whose_noise_falls_are_no_dwell_series(tmp_path):
    for z in range(3):
        save(tmp_path / f"fast/img_{z}.tif", noisy(field(0), 20 / (z + 1)))
        save(tmp_path / f"slow/img_{z}.tif", noisy(field(0), 4 / (z + 1)))
    assert find_training_pairs(tmp_path).roles == ("fast", "slow")


def test_different_fields_are_refused(tmp_path):
    save(tmp_path / "fast/1.tif", noisy(field(0)))
    save(tmp_path / "slow/1.tif", field(1))
    with pytest.raises(DataError, match=r"fast/1\.tif"):
        find_training_pairs(tmp_path)


@pytest.mark.parametrize("noises", [(10, 10), (20, 8, 0)])
def test_ambiguous_sides_must_be_named(tmp_path, noises):
    for name, sigma in zip("abc", noises, strict=False):
        save(tmp_path / name / "1.tif", noisy(field(0) + ord(name) % 3, sigma))
    with pytest.raises(DataError, match="`roles"):
        find_training_pairs(tmp_path)
    assert find_training_pairs(tmp_path, ("b", "a")).pairs[0].moving == tmp_path / "b/1.tif"


def test_init_takes_the_roles_of_the_folders_that_have_them(tmp_path):
    for name, number in product(("pairs/a", "pairs/b", "scans"), range(2)):
        save(tmp_path / name / f"{number}.tif", noisy(field(number) + len(name) + ord(name[-1]) % 2))
    raw = (str(tmp_path / "pairs"), str(tmp_path / "scans"))
    proposal = initialise(tmp_path / "project", InitOptions(raw, images=True, roles=("b", "a")))
    assert proposal.training[0].roles == ("b", "a") and proposal.restored


@pytest.mark.parametrize(
    ("ratio", "scale"),
    [(1, 1), (1.5, 2), *(pytest.param(r, round(r), marks=pytest.mark.exhaustive) for r in (2.6, 3, 4))],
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
    reading = Reading(channel=1, crop=Crop(z=(1, 4), x=(8, 72)), without=(2,))
    store, scan, target = acquired(tmp_path, reading=reading)
    assert [file.pages for file in store.facts.sources] == [(1, 3)] * 2 and scan.shape == target.shape
    np.testing.assert_array_equal(target, clean[1, 1, :, 8:72])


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
