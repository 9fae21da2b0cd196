"""Displacements that are measured in tasks."""

import numpy as np
import pytest

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.estimation import estimate_alignment
from emdiffuse.runtime import journal


@pytest.mark.slow
def test_transforms_do_not_depend_on_tasks_and_are_measured_once(specimen, tmp_path):
    shifts = np.random.default_rng(0).integers(-1, 2, (44, 2))
    shifts[32:] += 20  # a jump at the first slice of a task
    source = ArraySource(
        np.stack([specimen[z, 9 + y :, 9 + x :][:80, :80] for z, (y, x) in enumerate(shifts)])
    )
    source.missing = (31,)
    expected = estimate_alignment(source, 1.0, "rigid").transforms
    assert np.ptp(expected.matrices[:, 0, 2]) > 10
    shared = estimate_alignment(source, 1.0, "rigid", journal=journal.Journal(tmp_path, (2, 2))).transforms
    assert shared.identity == expected.identity
    source = ArraySource(np.zeros(source.shape, np.uint8))  # only the records can give the same result
    assert (
        estimate_alignment(source, 1.0, "rigid", journal=journal.Journal(tmp_path)).transforms.identity
        == shared.identity
    )
