"""A version that is named by its number keeps its hash, its steps and its voxels."""

import json

import numpy as np
import pytest
from compat.model_versions import RECORDED, cases, key, outcome

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("version", "instrument"), cases())
def test_numbered_version_gives_what_was_recorded(version, instrument):
    recorded = json.loads(RECORDED.read_text())
    assert key(version, instrument) in recorded, "run `python tests/compat/model_versions.py`"
    expected, now = recorded[key(version, instrument)], outcome(version, instrument)
    np.testing.assert_allclose(now.pop("voxels"), expected.pop("voxels"), atol=1)
    assert now == expected
