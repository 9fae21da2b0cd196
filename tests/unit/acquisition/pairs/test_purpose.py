"""Whether matching images are training pairs, and whether their sides are in order."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.pairs.layouts import (
    DetectorsError,
    find_fields,
)
from emdiffuse.acquisition.pairs.purpose import PairSearch, check_sides, find_pair_listings
from emdiffuse.config.reading import Reading
from emdiffuse.imaging.resampling import block_means
from emdiffuse.runtime.errors import DataError

READING = Reading(channel=1)
X, Y, Z = 150 * gaussian_filter(np.random.default_rng(0).normal(size=(3, 64, 64)), (0, 1.5, 1.5))
"""Unrelated fields with a contrast of about 28."""
SLICES = {"w": X - Y / 3, "x": X, "y": X + Y / 3, "z": X + Z / 3}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")


def save(name, field=X, noise=0):
    """Save a scan with its own noise as the second channel of a file, whose first channel is blank."""
    path = Path(f"raw/{name}.tif")
    path.parent.mkdir(parents=True, exist_ok=True)
    scan = np.random.default_rng(list(name.encode())).normal(field, noise)
    tifffile.imwrite(path, np.float32([0 * scan, scan]), imagej=True, metadata={"axes": "CYX"})


def save_pair(names, field=X, noises=(15, 0)):
    for name, noise in zip(names.split(), noises, strict=True):
        save(name, field, noise)


def search(**options):
    return find_pair_listings(Path("raw"), PairSearch(reading=READING, **options))


def check(**options):
    check_sides("raw", find_fields(Path("raw"), reading=READING, **options), READING)


def test_roles_that_no_file_has_are_ignored():
    save_pair("a/x b/x")
    assert search(roles=("b", "a"))[0].roles == ("b", "a")
    assert search(roles=("c", "d"))[0].roles == ("a", "b")


@pytest.mark.parametrize(
    ("first", "second", "target", "advice"),
    [
        ("fast/x", "slow/x", X, None),
        ("wf/x", "gt/x", X, None),
        ("a/x", "b/x", X, "['a', 'b']"),
        ("wf/x", "gt/x", Y, "['INPUT', 'TARGET']"),
    ],
)
def test_data_that_are_declared_otherwise_must_clearly_be_pairs(caplog, first, second, target, advice):
    save(first, X, noise=15)
    save(second, target)
    assert bool(search(is_declared_otherwise=True)) == (advice is None)
    assert f"`roles: {advice}`" in caplog.text if advice else not caplog.messages


def test_bare_numbers_count_slices_if_an_option_says_so(caplog):
    save_pair("1/x 2/x")
    assert search()
    assert search(has_slices=True) == search(is_declared_otherwise=True) == []
    assert not caplog.messages


def test_one_of_two_detectors_must_be_chosen():
    save_pair("BSE/x SE/x")
    for options in ({}, {"has_slices": True}, {"has_slices": True, "is_declared_otherwise": True}):
        with pytest.raises(DetectorsError, match=r"\(raw/BSE or raw/SE\).* `roles: \['BSE', 'SE'\]`"):
            search(**options)


@pytest.mark.parametrize(
    ("names", "options", "advice"),
    [
        ("BSE/x SE/x", {"is_declared_otherwise": True}, "raw/BSE or raw/SE"),
        ("x_BSE x_SE", {"has_slices": True}, "pattern such as 'raw/*"),
        ("x_a x_b", {}, "`pairs.scans`"),
        ("a/x b/x", {"is_declared_otherwise": True, "has_slices": True}, "`roles: ['a', 'b']`"),
    ],
)
def test_unusable_pairs_may_be_other_data(caplog, names, options, advice):
    save_pair(names, noises=(10, 10))
    assert search(**options) == []
    assert advice in caplog.text


def test_series_of_two_magnifications_gives_two_listings():
    for name in ("r/a_2w_1", "r/a_4w_1", "r/a_4w_9"):
        save(name)
    assert [found.pairs[0].moving.stem for found in search()] == ["a_4w_1", "a_2w_1"]


def test_repeated_scans_are_taken_unless_they_are_copies():
    save_pair("a/x b/x", noises=(10, 10))
    assert search()[0].scans == ("a", "b")
    Path("raw/b/x.tif").write_bytes(Path("raw/a/x.tif").read_bytes())
    with pytest.raises(DataError, match="raw: 'a' and 'b' are copies"):
        search()


@pytest.mark.parametrize(
    ("fields", "are_scans"), [({"x": X}, False), ({"x": X, "y": Y}, True), ({"x": X, "y": X}, False)]
)
def test_repeated_scans_in_one_folder_need_several_unrelated_fields(fields, are_scans):
    for name, field in fields.items():
        save_pair(f"{name}_aa {name}_bb", field, noises=(10, 10))
    assert bool(search()) == are_scans


@pytest.mark.parametrize(
    ("names", "fields", "warns"),
    [
        ("aa/{0} bb/{0}", SLICES, True),
        ("aa/{0} bb/{0}", {"x": X, "y": X}, False),
        ("fast/{0} slow/{0}", SLICES, False),
        ("aa/{0} bb/{0}", SLICES | {"z": X[:, :60]}, False),
    ],
    ids=["volumes", "too few slices", "named as scans", "different sizes"],
)
def test_two_volumes_with_neutral_names_may_be_detectors(caplog, names, fields, warns):
    for name, field in fields.items():
        save_pair(names.format(name), field)
    assert search()
    assert ("look like two detectors" in caplog.text) == warns


@pytest.mark.parametrize(
    ("scan", "target", "noises", "warning"),
    [
        (X, X, (15, 3), ""),
        (block_means(X, 2), X, (0, 15), ""),
        (gaussian_filter(X, 1.5), X, (0, 10), ""),
        (X, Y, (15, 3), "other fields"),
        (X, X, (3, 15), "far noisier"),
        (X, X, (10, 10), "as noisy as"),
    ],
    ids=["noisy", "coarse", "blurred", "unrelated", "swapped", "equal"],
)
def test_targets_that_are_not_better_than_their_inputs_get_a_warning(caplog, scan, target, noises, warning):
    save("wf/x", scan, noises[0])
    save("gt/x", target, noises[1])
    check()
    assert (
        warning in caplog.text and "targets, such as gt/x.tif" in caplog.text if warning else not caplog.text
    )


def test_coarser_targets_are_refused_unless_the_inputs_are_wide_or_repeated_scans():
    save("wf/x", X)
    save("gt/x", block_means(X, 2))
    with pytest.raises(DataError, match=r"gt/x\.tif, have larger pixels .* wf/x\.tif; swap"):
        check()
    with pytest.raises(DataError, match=r"`roles: \['gt', 'wf'\]`"):
        check(roles=("wf", "gt"))
    check(scans=("wf", "gt"))
    listing = find_fields(Path("raw"), reading=READING)
    check_sides("raw", replace(listing, pairs=(replace(listing.pairs[0], wide=True),)), READING)


@pytest.mark.parametrize(("last_target", "warns"), [(Y, True), (X, False)])
def test_majority_of_the_readable_pairs_decides(caplog, last_target, warns):
    for number, target in enumerate((X, Y, last_target)):
        save(f"wf/{number}", X, noise=15)
        save(f"gt/{number}", target)
    Path("raw/wf/0.tif").write_bytes(b"no image")
    check()
    assert ("other fields" in caplog.text) == warns
