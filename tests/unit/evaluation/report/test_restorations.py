"""The details of a restoration."""

import pytest

from emdiffuse.config import Sampler
from emdiffuse.evaluation.report import restorations
from emdiffuse.stores.facts import RestoredMetadata

EMPTY = {"share": 0.25, "block": 4, "contrast": 1, "noisy": 1}


@pytest.mark.parametrize(
    ("share", "sampler", "portion", "end"),
    [
        (0.02, None, "2.0 %", "the input was interpolated."),
        (0.0001, Sampler(), "less than 0.1 %", "the input was interpolated."),
        (0.25, Sampler(empty="mark"), "25.0 %", "do not trust any detail there."),
    ],
)
def test_empty_regions_are_described_with_their_treatment(share, sampler, portion, end):
    metadata = RestoredMetadata(empty=EMPTY | {"share": share}, sampler=sampler)
    (sentence,) = restorations.describe_empty_regions(metadata, images=False)
    assert f"make up {portion} of the result" in sentence and sentence.endswith(end)
    assert restorations.describe_empty_regions(RestoredMetadata(empty=EMPTY | {"share": 0}), False) == []
