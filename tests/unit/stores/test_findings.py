"""A finding says what is wrong, what was done, and what the user can do instead."""

import pytest

from emdiffuse.stores.findings import Finding, findings_for_slices


def finding(kind="blank", first=4, last=4, **fields):
    return Finding(kind=kind, first=first, last=last, **fields)


def test_statement_names_the_files_and_up_to_three_regions():
    assert finding().with_files("s{}.tif".format).statement == "slice 4 (s4.tif) is blank"
    assert finding(last=6).with_files("s{}.tif".format).statement == "slices 4-6 (s4.tif to s6.tif) are blank"
    assert finding().with_files(lambda z: "").statement == "slice 4 is blank"
    large, small = (10, 21, 40, 61), (0, 2, 0, 4)
    three = "slice 4 is blank, around x = 50 and y = 15" + 2 * ", around x = 2 and y = 1"
    assert finding(region=large, elsewhere=[small] * 2).statement == three
    assert finding(region=large, elsewhere=[small] * 3).statement == f"{three}, and elsewhere"


@pytest.mark.parametrize(
    ("fields", "treatment", "advice"),
    [
        ({}, "It was kept.", "To leave it out, use `without: 1-2,4`."),
        ({"last": 5}, "They were kept.", "To leave them out, use `without: 1-2,4-5`."),
        ({"action": "left out"}, "It was left out.", "To keep it unchanged, use `auto_correct: false`."),
        ({"action": "filled in"}, "The region was filled in", "use `repair: false`."),
        ({"action": "turned back"}, "It was turned back.", "use `alignment: {method: check}`."),
        ({"kind": "damaged"}, "The damage was kept", "To fill it in, use `repair: true`."),
        (
            {"kind": "damaged", "uncertain": True},
            "It was kept, because",
            "`damage_mask: FILE` to fill it in.",
        ),
        ({"kind": "darker"}, "It was kept.", "`repair: brightness`."),
        ({"kind": "unrelated"}, "It was kept.", "`positions: FILE`."),
        ({"kind": "displaced"}, "It was kept.", "`alignment: {transforms: FILE}`."),
        ({"kind": "blurred"}, "It was kept.", "use `without: 1-2,4` only if no membranes are visible."),
        ({"rest": {"z": (5, 9)}}, "It was kept.", "without them, use `crop: {z: [5, 9]}`."),
        ({"kind": "noisy"}, "It was kept.", "noisier than the rest. It was kept."),
    ],
)
def test_treatment_and_advice_suit_the_kind_and_the_action(fields, treatment, advice):
    this = finding(**fields)
    others = [finding("excluded", 1, 2), finding("blank", 8, 8)]
    assert this.describe(others).startswith(f"{this.statement}. {treatment}")
    assert this.describe(others).endswith(advice)


def test_more_than_three_slices_are_a_lasting_defect():
    runs = findings_for_slices("blank", [1, 2, 3, 6, 7, 8, 9], "left out")
    assert runs == [finding("blank", 1, 3, action="left out"), finding("blank", 6, 9, action="left out")]
    assert [run.is_lasting for run in runs] == [False, True]


def test_user_must_judge_only_harmful_defects_that_were_kept():
    findings = [finding(), finding("noisy"), finding(action="left out")]
    assert [each.is_open for each in findings] == [True, False, False]
