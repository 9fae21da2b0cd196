"""A source that is read on demand measures and screens only the slices that a request depends on."""

from pathlib import Path

import numpy as np
import pytest

from emdiffuse.acquisition.conversion import on_demand
from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.acquisition.defects import damage_mask
from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.provenance import stage_provenance

MADE = stage_provenance("acquire", "a", {})
SUPPORT = on_demand.SUPPORT_SLICES


class NumberedSource(ArraySource):
    """A stack in which the first pixel of each slice is its number; it records what is read."""

    def __init__(self, depth, **attributes):
        super().__init__(np.add.outer(np.arange(depth), 1000 * np.arange(30).reshape(5, 6)).astype(np.uint16))
        vars(self).update(attributes, reads=[], screened=[])

    def read(self, z0, z1, *window):
        self.reads.append((z0, z1))
        return super().read(z0, z1, *window)


@pytest.fixture(autouse=True)
def _simple_measurements(monkeypatch):
    """Let the range of slice z be z to z + 100, and find no defects."""

    def measure(read, shape, valid):
        numbers = read(slice(0, 1), slice(0, 1)).ravel().astype(float).tolist()
        return [SliceStatistics(z, z + 100, 0, 0, 0, z, (z, z + 100), (z, z + 101)) for z in numbers]

    def screen(source, among):
        source.screened.append(among)
        return source

    monkeypatch.setattr(on_demand, "measure_intensities", measure)
    monkeypatch.setattr(on_demand, "correct_odd_slices", screen)
    monkeypatch.setattr(on_demand, "is_screened_in_parts", lambda source: source.shape[0] >= 500)


def volume_of(source, **options):
    return SourceVolume(source, (30, 4, 4), MADE, **options)


def test_header_and_metadata_describe_the_source():
    source = NumberedSource(3, bar=1, start=(7, 8, 9))
    lazy = volume_of(source, thickness=0.5, positions=(0, 20, 60))
    header = lazy.header
    assert (header.path, header.translation, header.valid) == (Path("the array"), (7, 8, 9), np.s_[0:4, 0:6])
    assert not source.reads
    volume = lazy.measured_around(0, 1)
    facts = volume.facts
    assert (facts.stage, facts.kind, facts.made, facts.thickness) == ("acquire", "volume", MADE, 0.5)
    assert (facts.positions, facts.placement, facts.valid) == ((0, 20, 60), source.placement, (0, 4, 0, 6))
    assert volume.translation == (7, 8, 9) and volume.record is not None and source.screened == [None]


@pytest.mark.parametrize(("particles", "width"), [("keep", 100), ("restore", 101)])
def test_separate_images_are_measured_alone(particles, width):
    source = NumberedSource(500, particles=particles)
    facts = volume_of(source, images=True, thickness=1).measured_around(2, 3).facts
    assert (facts.kind, facts.thickness, facts.intensity.low, facts.intensity.high) == (
        "images",
        0,
        2,
        2 + width,
    )
    assert facts.intensity.lows == (2,) * 3 + (3,) * 497
    assert sorted(source.reads) == [(2, 3), (3, 4)] and not source.screened


def test_slices_that_are_decoded_together_are_read_together_and_once():
    source = NumberedSource(12, block=(4, 1, 1))
    lazy = volume_of(source)
    assert [plane.low for plane in lazy.measured([1, 3, 5, 6])] == [1, 3, 5, 6]
    assert [plane.low for plane in lazy.measured([3, 4])] == [3, 4]
    assert sorted(source.reads) == [(1, 4), (4, 5), (5, 7)]


@pytest.mark.parametrize(("room", "reads"), [(4, [(1, 2), (2, 3)]), (3, [(1, 3), (1, 3)])])
def test_whole_slices_are_cached_if_there_is_room_for_four(monkeypatch, room, reads):
    monkeypatch.setattr(on_demand, "CACHE_BYTES", room * 60)
    source = NumberedSource(9, block=(1, 5, 6))
    lazy = volume_of(source)
    for _ in range(2):
        assert lazy.read(range(1, 3), slice(1, 2), slice(2, 3)).tolist() == [[[8001]], [[8002]]]
    assert source.reads == reads


@pytest.mark.parametrize(
    ("missing", "margin"),
    [((), SUPPORT + 1), ((99,), 2 * SUPPORT + 2), ((103,), 2 * SUPPORT + 2), ((100, 102), SUPPORT + 1)],
)
def test_enough_usable_slices_are_measured_on_both_sides(monkeypatch, missing, margin):
    lazy = volume_of(NumberedSource(200, missing=missing, block=(64, 1, 1)))
    examined = []
    monkeypatch.setattr(lazy, "_missing_slices", lambda slices: examined.append(slices) or list(missing))
    facts = lazy.measured_around(100, 102).facts
    assert examined[-1] == range(100 - margin, 103 + margin) and facts.missing == missing
    assert len(facts.intensity.lows) == 200 and facts.intensity.lows[0] == facts.intensity.lows[100 - margin]


@pytest.mark.parametrize(("z", "examined"), [(1, range(SUPPORT + 3)), (198, range(197 - SUPPORT, 200))])
def test_ends_of_the_stack_need_no_slices_beyond(monkeypatch, z, examined):
    lazy = volume_of(NumberedSource(200, block=(64, 1, 1)))
    asked = []
    monkeypatch.setattr(lazy, "_missing_slices", lambda slices: asked.append(slices) or [])
    lazy.measured_around(z, z)
    assert asked == [examined]


def test_missing_slices_are_replaced_by_the_nearest_trusted_ones():
    volume = volume_of(NumberedSource(9, missing=(3, 4, 8))).measured_around(2, 5)
    assert volume.facts.missing == (3, 4, 8)
    assert volume.array[2:6, 1:2, 2:3].ravel().tolist() == [8002, 8002, 8005, 8005]


def test_large_stack_is_screened_only_in_the_parts_that_are_read(monkeypatch):
    checked = []
    monkeypatch.setattr(damage_mask, "check_damage_mask", lambda source, mask: checked.append(mask))
    volume_of(NumberedSource(500))
    volume_of(NumberedSource(9, damage="checked when it is screened"))
    source = NumberedSource(500, damage="mask")
    lazy = volume_of(source)
    assert checked == ["mask"] and lazy._typical_slice(range(200, 300)).width == 100 and not source.screened
    assert lazy.read(range(63, 66))[:, 0, 0].tolist() == [63, 64, 65]
    assert source.screened == [range(32, 64), range(64, 96)]
