"""The sentence of the report that names the defects which reach the result."""

import pytest

from emdiffuse.evaluation.report.overview import describe_data_quality
from emdiffuse.stores.findings import Finding

BLURRED = Finding(kind="blurred", first=3, last=3)
DISPLACED = Finding(kind="displaced", first=3, last=5)
NOISY = Finding(kind="noisy", first=7, last=7)


@pytest.mark.parametrize(
    ("findings", "sentence"),
    [
        ({"block": [BLURRED, NOISY], "cell": []}, "One slice of block is out of focus."),
        ({"block": [BLURRED, DISPLACED]}, "Three slices of block are faulty."),
        ({"block": [NOISY]}, "The defects that were found in the slices are corrected or harmless."),
    ],
)
def test_sentence_counts_and_names_only_uncorrected_defects(findings, sentence):
    assert describe_data_quality(findings) == sentence
