"""A version that is named by its number keeps its hash and its steps, and stays close to its voxels."""

import json

import numpy as np
import pytest
from compat.model_versions import RECORDED, cases, key, outcome

pytestmark = pytest.mark.slow

CLOSE = 3
"""Grey levels, as a root mean square, by which corrections may move a result. The input has noise of 20."""


@pytest.mark.parametrize(("version", "instrument"), cases())
def test_numbered_version_gives_what_was_recorded(version, instrument):
    recorded = json.loads(RECORDED.read_text())
    assert key(version, instrument) in recorded, "run `python tests/compat/model_versions.py`"
    expected, now = recorded[key(version, instrument)], outcome(version, instrument)
    difference = np.subtract(now.pop("voxels"), expected.pop("voxels"))
    assert np.sqrt(np.mean(difference**2)) <= CLOSE
    if key(version, instrument) == "vemdiffuse@5 fib-sem":  # each slice is judged, in place of a sample
        del expected["sampler"]["denoise_first"]
    assert now == expected
