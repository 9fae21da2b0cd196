"""Remedies are worded as keys, and for the goal of the call."""

import pytest

from emdiffuse.enhance.calls import ShellCall
from emdiffuse.runtime.remedies import Export, Remedy, advise, advising


def test_remedies_name_their_keys_as_a_configuration_has_them():
    advice = advise(Remedy({"crop": {"z": [0, 2]}, "factor": None}, "to use less"), Remedy({"axes": None}))
    assert "`crop: {z: [0, 2]}` to use less" in advice and "remove `axes`" in advice
    assert "factor" not in advice


@pytest.mark.parametrize("instrument", [None, "sbf-sem"])
def test_remedy_that_gives_up_the_volume_is_dropped_if_an_instrument_is_named(instrument):
    with advising(ShellCall(name="enhance", inputs=("a.tif",), settings={"instrument": instrument})):
        advice = advise(Remedy({"channel": 0}, keeps_volume=False), Remedy({"axes": "zyx"}))
    assert "axes" in advice and ("channel" in advice) is (instrument is None)


def test_export_is_spelled_out_without_a_call():
    advice = advise(Remedy({}, wording="copy it", export=Export("a", "b", "4")))
    assert "`emdiffuse export a b --voxel-size 4`" in advice
