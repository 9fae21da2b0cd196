"""The roles and fields that are read from the names of files."""

import pytest

from emdiffuse.acquisition.pairs import names, words


@pytest.mark.parametrize(
    ("files", "roles"),
    [
        ("a b c d", "ab ac ad bc bd cd"),
        ("a b c d e f g h i", ""),
        ("x/a x/b", "ab"),
        ("x/a y/b", "xy"),
        ("a y/b", ""),
        ("1/a 1/b 2/a 2/b 3/a 3/b", "ab 12 13 23"),
        ("1/a 1/b 2/a 2/b 3/a 3/b 4/a 4/b", "ab"),
        ("x/a y/a zz/a", "xzz yzz xy"),
    ],
)
def test_likeliest_roles_come_first(files, roles):
    found = names.possible_roles([f"{name}.tif" for name in files.split()])
    assert ["".join(pair) for pair in found if all(pair)] == roles.split()


@pytest.mark.parametrize(
    ("first", "second", "pairs"),
    [
        ("7p1 7p2 7p4", "8q2 8q4", {"2": "7p2 8q2", "4": "7p4 8q4"}),
        ("p p2", "q0 q1 q3", {"0": "p q0"}),
        ("p1 p2", "q2 q3", {"a/p1": "p1 q2", "a/p2": "p2 q3"}),
        ("p1 r1", "q1 q2", {"a/p1": "p1 q1", "a/r1": "r1 q2"}),
        ("p1 p2", "q1 r1", {"a/p1": "p1 q1", "a/p2": "p2 r1"}),
        ("p9 p10", "q1 q2", {"a/p9": "p9 q1", "a/p10": "p10 q2"}),
        ("p1 p2", "q3", {}),
        ("p1 p2", "", {}),
    ],
)
def test_folders_without_common_names_are_paired_by_number_or_else_in_order(first, second, pairs):
    files = [f"a/{name}.tif" for name in first.split()] + [f"b/{name}.tif" for name in second.split()]
    one, other = names.files_by_field(files, ("a", "b"))
    assert {field: f"{one[field][2:-4]} {other[field][2:-4]}" for field in one.keys() & other.keys()} == pairs


@pytest.mark.parametrize(
    ("roles", "detectors", "bare_numbers"),
    [
        (("ESB", "SE2"), True, False),
        (("ch0", "ch1"), True, True),
        (("SE_1us", "SE_30us"), False, False),
        (("SE", "other"), False, False),
        (("other", "SE"), False, False),
    ],
)
def test_roles_may_name_detectors_or_count_slices(roles, detectors, bare_numbers):
    assert (words.are_detector_names(roles), words.differ_in_bare_number(roles)) == (detectors, bare_numbers)


def test_words_that_all_names_have_distinguish_none():
    assert words.distinguishing_words(["raw/FastScan", "raw/slow_scan"]) == ["fast", "slow"]


@pytest.mark.parametrize(
    ("given", "marks"),
    [
        ("x/TestSet/val/a b/test", {"x/TestSet/val/a": "x/TestSet"}),
        ("my_train b/test_1 train_test/a", {"b/test_1": "b/test_1"}),
        ("test/a val/a", {}),
    ],
)
def test_test_data_are_marked_by_a_folder_or_by_contrast_to_training_data(given, marks):
    assert words.find_test_names(given.split()) == marks


def test_top_folder_is_no_role():
    assert ("", "y") not in names.possible_roles(["a.tif", "y/b.tif"])


@pytest.mark.parametrize(
    ("fast", "slow", "field"),
    [("fast/a_fast_1", "slow/a_slow_1", "a_1"), ("x/a_fast", "x/a_slow", "x/a"), ("fast", "slow", "field")],
)
def test_field_is_the_path_without_its_role(fast, slow, field):
    files = [f"{fast}.tif", f"{slow}.tif"]
    assert list(names.files_by_field(files, ("fast", "slow"))) == [{field: file} for file in files]


@pytest.mark.parametrize(
    "form", ["{r}/cell{n}.tif", "cell_{n}-{r}.png", "{r} cell.{n}.tif", "cell{n}/{r}.tif"]
)
def test_unknown_roles_are_recovered_from_names(form):
    pairs = [{form.format(r=role, n=n) for role in ("Früh", "spät")} for n in (3, 17, 170, 9, 41)]
    files = sorted(set().union(*pairs))
    first, second = names.files_by_field(files, names.possible_roles(files)[0])
    assert len(first) == 5 and all({first[name], second[name]} in pairs for name in first)
