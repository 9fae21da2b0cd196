"""An alignment that is kept for a later run."""

from unittest.mock import patch

import numpy as np
import pytest

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration import align_stack


@pytest.mark.slow
def test_alignment_is_estimated_again_only_for_other_settings_or_after_damage(specimen, tmp_path):
    source = ArraySource(np.stack([specimen[z, 5 * (z == 2) :][:80, :80] for z in range(5)]))
    saved = tmp_path / "alignment.npz"
    with patch.object(align_stack, "estimate_alignment", wraps=align_stack.estimate_alignment) as estimate:
        first, again = (align_stack.aligned(source, 1, "shift", saved=saved)[0] for _ in range(2))
        assert (
            first.transforms.moves(2)
            and again.correction_history == first.correction_history
            and estimate.call_count == 1
        )
        saved.write_bytes(saved.read_bytes()[:100])
        align_stack.aligned(source, 1, "shift", saved=saved)
        align_stack.aligned(source, 1, "rigid", saved=saved)
        assert estimate.call_count == 3
