"""The parts that Neuroglancer gets of a pyramid and of a live restoration."""

from functools import partial
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.viewing.levels import LiveVolume, PyramidVolume, reload_buffers

RAMP = np.fromfunction(lambda z, y, x: 100 * z + 10 * y + x, (3, 5, 8), dtype=np.float32)


def test_part_is_averaged_from_the_coarsest_level_that_divides_its_zoom():
    coarse = -RAMP[:, :2, :4]  # told apart by its sign
    volume = PyramidVolume([RAMP, coarse], (40, 8, 8))
    assert volume.max_downsampling > PyramidVolume([RAMP], (40, 8, 8)).max_downsampling
    np.testing.assert_array_equal(
        volume.part([0, 0, 0], [3, 5, 4], (1, 1, 2)), (RAMP[..., ::2] + RAMP[..., 1::2]) / 2
    )
    np.testing.assert_array_equal(
        volume.part([0, 0, 0], [3, 2, 2], (1, 2, 4)), (coarse[..., ::2] + coarse[..., 1::2]) / 2
    )


@pytest.mark.parametrize(
    ("start", "end", "factor", "exists"),
    [
        ([0, 0, 0], [3, 3, 4], "1,2,2", True),
        ([0, 0, 0], [3, 4, 4], "1,2,2", False),
        ([0, 1, 0], [3, 1, 4], "1,2,2", False),
        ([0, 0, 0], [1, 2, 2], "1,4,4", True),
        ([0, 0, 0], [1, 1, 1], "1,64,64", False),
    ],
)
def test_only_parts_within_the_volume_and_the_zoom_limit_are_served(start, end, factor, exists):
    volume = PyramidVolume([RAMP], (40, 8, 8))
    request = ("npz", np.array(start), np.array(end), factor)
    if exists:
        assert volume.get_encoded_subvolume(*request)[1] == "application/octet-stream"
    else:
        with pytest.raises(ValueError, match="no such part"):
            volume.get_encoded_subvolume(*request)


def live_volume():
    live = Mock(shape=RAMP.shape, dtype=RAMP.dtype, request=lambda box, timeout: RAMP[box])
    live.volume.preview = lambda output, box: -RAMP[box]
    return LiveVolume(live, (10, 10, 10), ("nm",) * 3, (1, 2, 3))


def test_close_view_is_restored_and_a_distant_one_is_previewed():
    volume = live_volume()
    assert volume.part([1, 1, 3], [2, 2, 4], (1, 2, 2)).item() == RAMP[1:2, 2:4, 6:8].mean()
    assert volume.part([0, 1, 1], [1, 2, 2], (1, 2, 4)).item() == -RAMP[0:1, 2:4, 4:8].mean()
    assert volume.requested == [np.s_[1:2, 2:4, 6:8]]


def test_buffers_reload_in_turn_and_only_parts_that_are_asked_for_again_are_kept(monkeypatch):
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    buffers = [live_volume(), live_volume()]
    for z, buffer in enumerate(buffers):
        buffer.part([2, 0, 0], [3, 5, 8], (1, 1, 1))  # the user has since left this slice
        buffer.invalidate = partial(
            buffer.part, [z, 0, 0], [z + 1, 5, 8], (1, 1, 1)
        )  # as Neuroglancer answers
    kept = []
    buffers[0].live.retain = kept.extend
    reload_buffers(buffers)
    assert kept == [np.s_[0:1, 0:5, 0:8], np.s_[1:2, 0:5, 0:8]]
