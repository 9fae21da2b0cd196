"""The parts that Neuroglancer gets of a pyramid and of a live restoration."""

import math
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.runtime.errors import DataError
from emdiffuse.viewing import levels
from emdiffuse.viewing.levels import LiveVolume, PyramidVolume, reload_buffers

RAMP = np.fromfunction(lambda z, y, x: 100 * z + 10 * y + x, (3, 5, 8), dtype=np.float32)


def test_neuroglancer_may_zoom_out_beyond_the_coarsest_level():
    volume = PyramidVolume([RAMP, RAMP[:, :2, :4]], (40, 8, 8))
    assert (volume.factors, volume.position) == ([(1, 1, 1), (1, 2, 2)], [0, 0, 0])
    assert (volume.max_downsampling, volume.max_downsampled_size) == (256, 65536)
    assert (volume.max_voxels_per_chunk_log2, volume.max_downsampling_scales) == (16, math.inf)
    assert volume.downsampling_layout == "2d"
    assert PyramidVolume([RAMP[0]], (8, 8), names="yx").downsampling_layout == "3d"
    with pytest.raises(DataError, match="complex64"):
        PyramidVolume([RAMP.astype(np.complex64)], (40, 8, 8))


def test_part_is_averaged_from_the_coarsest_level_that_divides_its_zoom():
    volume = PyramidVolume([RAMP, -RAMP[:, :2, :4]], (40, 8, 8))
    assert volume.part([1, 1, 2], [2, 3, 4], (1, 1, 2)).tolist() == [[[114.5, 116.5], [124.5, 126.5]]]
    assert volume.part([2, 0, 1], [3, 3, 2], (1, 2, 4)).ravel().tolist() == [-202.5, -212.5, -212.5]
    assert volume.part([0, 2, 3], [1, 3, 4], (1, 2, 2)).tolist() == [[[-13]]], "the last row is repeated"


@pytest.mark.parametrize(
    ("start", "end", "factor", "exists"),
    [
        ([0, 0, 0], [3, 3, 4], "1,2,2", True),
        ([0, 0, 0], [3, 4, 4], "1,2,2", False),
        ([0, 1, 0], [3, 1, 4], "1,2,2", False),
        ([0, 0, 0], [1, 1, 1], "1,8,8", True),
        ([0, 0, 0], [1, 1, 1], "1,8,9", False),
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


def test_contrast_comes_from_the_middle_plane_of_the_coarsest_level(monkeypatch):
    monkeypatch.setattr(levels, "tissue_field", finder := Mock(return_value=np.s_[0:1, 1:3, 2:5]))
    monkeypatch.setattr(levels, "display_range", lambda values: (values.min(), values.max()))
    assert PyramidVolume([RAMP, RAMP, -RAMP], (1, 1, 1)).contrast() == (-124, -112)
    plane = finder.call_args.args[0]
    assert plane.shape == (1, 5, 8)
    np.testing.assert_array_equal(plane[0:1, 0:5, 0:8], -RAMP[1:2], strict=False)
    assert PyramidVolume([0 * RAMP], (1, 1, 1)).contrast() is None


def live_volume():
    live = Mock(shape=RAMP.shape, dtype=RAMP.dtype, request=lambda box, timeout: RAMP[box])
    live.volume.preview = lambda output, box: -RAMP[box]
    return LiveVolume(live, (10, 10, 10), ("nm",) * 3, (1, 2, 3))


def test_close_view_is_restored_and_a_distant_one_is_previewed():
    volume = live_volume()
    assert volume.part([1, 1, 3], [2, 3, 4], (1, 2, 2)).ravel().tolist() == [131.5, 146.5]
    assert volume.part([0, 1, 1], [2, 2, 2], (2, 2, 4)).ravel().tolist() == [-30.5, -230.5]
    assert (volume.requested, volume.position) == ([np.s_[1:2, 2:5, 6:8]], (1, 2, 3))


def test_buffers_reload_in_turn_and_only_their_new_requests_are_kept(monkeypatch):
    answered, ignored = Mock(requested=["old", "old"]), Mock(requested=["old"])
    clock = [100]

    def sleep(seconds):
        clock[0] += 1
        if answered.invalidate.called and len(answered.requested) < 2:
            assert not ignored.invalidate.called
            answered.requested.append(clock[0])

    monkeypatch.setattr(levels, "time", Mock(monotonic=lambda: clock[0], sleep=sleep))
    reload_buffers([answered, ignored])
    assert clock == [100 + 2 + 1 + 3 + 1], "two requests, drawing, the timeout, and drawing"
    answered.live.retain.assert_called_once_with([101, 102])
    ignored.invalidate.assert_called_once_with()
