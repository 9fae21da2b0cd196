"""A finding says what is wrong, what was done, and what the user can do instead."""

import pytest

from emdiffuse.stores.findings import Finding, findings_for_slices


def finding(kind="blank", first=4, last=4, **fields):
    return Finding(kind=kind, first=first, last=last, **fields)


def test_more_than_three_slices_are_a_lasting_defect():
    runs = findings_for_slices("blank", [1, 2, 3, 6, 7, 8, 9], "left out")
    assert runs == [finding("blank", 1, 3, action="left out"), finding("blank", 6, 9, action="left out")]
    assert [run.is_lasting for run in runs] == [False, True]


def test_user_must_judge_only_harmful_defects_that_were_kept():
    findings = [finding(), finding("noisy"), finding(action="left out")]
    assert [each.is_open for each in findings] == [True, False, False]


def test_statement_names_the_files_and_the_centres_of_the_regions():
    assert "slice 4 (s4.tif)" in finding().with_files("s{}.tif".format).statement
    assert "slices 4-6 (s4.tif to s6.tif)" in finding(last=6).with_files("s{}.tif".format).statement
    statement = finding(region=(10, 20, 40, 60), elsewhere=[(0, 2, 0, 4)] * 20).statement
    assert "x = 50 and y = 15" in statement and 0 < statement.count("x = 2 and y = 1") < 20


@pytest.mark.parametrize(
    ("fields", "setting"),
    [
        ({}, "`without: 1-2,4`"),
        ({"last": 5}, "`without: 1-2,4-5`"),
        ({"action": "left out"}, "`auto_correct: false`"),
        ({"action": "filled in"}, "`repair: false`"),
        ({"action": "turned back"}, "`alignment: {method: check}`"),
        ({"kind": "damaged"}, "`repair: true`"),
        ({"kind": "damaged", "uncertain": True}, "`damage_mask: FILE`"),
        ({"kind": "darker"}, "`repair: brightness`"),
        ({"kind": "unrelated"}, "`positions: FILE`"),
        ({"kind": "displaced"}, "`alignment: {transforms: FILE}`"),
        ({"kind": "blurred"}, "`without: 1-2,4`"),
        ({"rest": {"z": (5, 9)}}, "`crop: {z: [5, 9]}`"),
    ],
)
def test_description_says_what_was_done_and_which_setting_changes_that(fields, setting):
    this = finding(**fields)
    description = this.describe([finding("excluded", 1, 2), finding("blank", 8, 8)])
    assert description.startswith(this.statement) and this.action in description and setting in description


@pytest.mark.parametrize("action", ["kept", "filled in"])
def test_even_certain_damage_is_said_to_be_possibly_tissue(action):
    assert "myelin" in finding(kind="damaged", action=action).describe([])
