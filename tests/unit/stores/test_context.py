"""A volume denoiser sees the nearest trusted slices, which separate images do not have."""

from contextlib import nullcontext
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.context import context_slices, require_neighbours
from emdiffuse.stores.facts import VolumeMetadata


def test_missing_slices_are_skipped_and_the_only_neighbour_serves_twice():
    assert [context_slices(z, 5, missing=[1]) for z in (0, 2, 4)] == [(2, 0, 2), (0, 2, 3), (3, 4, 3)]
    with pytest.raises(DataError, match="only one slice"):
        context_slices(0, 2, missing=[1])


@pytest.mark.parametrize(
    ("depth", "facts", "is_refused"),
    [
        (2, {}, False),
        (1, {}, True),
        (2, {"kind": "images"}, True),
        (2, {"kind": "images", "degraded": {"every": 1}}, False),
    ],
)
def test_images_have_neighbours_only_if_they_come_from_every_slice(depth, facts, is_refused):
    volume = SimpleNamespace(path="a", array=np.zeros((depth, 3, 3)), facts=VolumeMetadata(**facts))
    with pytest.raises(DataError, match="separate images") if is_refused else nullcontext():
        require_neighbours(volume)
