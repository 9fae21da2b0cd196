"""The choice between the poses that the coarse alignment finds for a slice."""

import numpy as np
import pytest
import tifffile

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import poses
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.poses import Pose, link_slices
from emdiffuse.stores.transforms import Transforms


@pytest.mark.parametrize(("unmirrored", "is_mirrored"), [(9.4, False), (5.0, True)])
def test_slice_is_mirrored_only_if_that_matches_clearly_better(monkeypatch, unmirrored, is_mirrored):
    nearby = iter([Pose(significance=12), Pose(significance=unmirrored)])
    monkeypatch.setattr(poses, "_nearby_pose", lambda fixed, moving: next(nearby))
    monkeypatch.setattr(poses, "_searched_pose", lambda fixed, moving: Pose(mirrored=True, significance=9.8))
    values = np.random.default_rng(0).random((3, 32, 32), np.float32)
    stack = Aligned(ArraySource(values), Transforms.still(3, (32, 32)))
    assert link_slices(stack, range(3))[2].pose.mirrored == is_mirrored


def test_swirling_tissue_is_not_taken_for_a_rotated_section(real_data):
    volume = tifffile.imread(real_data / "medulla_training1_250.tif")
    sections = volume[159:167, 63:213, 75:225].reshape(2, 4, 150, 150).mean(1, np.float32)
    stack = Aligned(ArraySource(sections), Transforms.still(2, (150, 150)))
    assert link_slices(stack, range(2))[1].pose.angle == 0
