"""Files from before the format versions keep their meaning, and present ones pass unchanged."""

import pytest

from emdiffuse.config import unversioned as migrate


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"report": {"title": "Cortex", "width": 900}}, {"title": "Cortex"}),
        ({"report": {"title": "Cortex"}, "title": "Medulla"}, {"title": "Medulla"}),
        ({"evaluation": {"lpips": None}}, {}),
        ({"evaluation": {"lpips": "a.pth", "typo": 1}}, {"lpips": "a.pth", "evaluation": {"typo": 1}}),
    ],
    ids=["moved", "the present key wins", "unset", "an unknown key is left for validation"],
)
def test_keys_of_former_sections_are_moved_with_one_warning(old, new, caplog):
    assert migrate.configuration(old) == new
    assert migrate.configuration(new) == new
    assert len(caplog.records) == 1


@pytest.mark.parametrize(("estimate", "texture"), [("mean", 0), ("sample", 1)])
def test_old_volume_keeps_its_range_its_kind_of_estimate_and_its_identity(estimate, texture):
    def migrated(checksum):
        old = {"intensity": {"mean": 9, "low": 1, "high": 20}, "sampler": {"estimate": estimate}}
        return migrate.volume(old | {"sources": [{"sha256": checksum}], "hash": "h"})

    volume = migrated("a")
    assert (volume["intensity"], volume["sampler"]) == ({"low": 1, "high": 20}, {"texture": texture})
    assert volume["made"] != migrated("b")["made"] and "hash" not in volume
    assert migrate.volume(volume) == volume
