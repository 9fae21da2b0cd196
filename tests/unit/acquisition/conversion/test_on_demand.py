"""A source that is read on demand measures and screens only the slices that a request depends on."""

import numpy as np
import pytest

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.acquisition.defects import repair
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_array
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.labels import mask_as_setting
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import open_volume

MADE = stage_provenance("acquire", "a", {})


class CountedSource(ArraySource):
    """A stack of noise whose slices grow brighter; it records which of them are read."""

    def __init__(self, depth, **attributes):
        noise = np.random.default_rng(0).integers(0, 200, (depth, 8, 10))
        super().__init__(np.uint16(noise + np.arange(depth)[:, None, None]))
        vars(self).update({"odd_slices": "keep"} | attributes, reads=[])

    def read(self, z0, z1, *window):
        self.reads.extend(range(z0, z1))
        return super().read(z0, z1, *window)


def volume_of(source, **options):
    return SourceVolume(source, (30, 4, 4), MADE, **options)


def test_header_and_metadata_describe_the_source():
    source = CountedSource(3, bar=1, start=(7, 8, 9))
    lazy = volume_of(source, thickness=0.5, positions=(0, 20, 60))
    assert (lazy.header.translation, lazy.header.valid) == ((7, 8, 9), np.s_[0:7, 0:10])
    assert not source.reads
    volume = lazy.measured_around(0, 1)
    facts = volume.facts
    assert (facts.stage, facts.kind, facts.made, facts.thickness) == ("acquire", "volume", MADE, 0.5)
    assert (facts.positions, facts.placement, facts.valid) == ((0, 20, 60), source.placement, (0, 7, 0, 10))
    assert volume.translation == (7, 8, 9)


def test_separate_images_are_measured_alone_and_once():
    source = CountedSource(500)
    lazy = volume_of(source, images=True, thickness=1)
    lazy.measured_around(2, 3)
    facts = lazy.measured_around(3, 3).facts
    assert sorted(source.reads) == [2, 3] and (facts.kind, facts.thickness) == ("images", 0)
    assert facts.intensity.at(3).low == source.plane(3).min()


def test_missing_slices_are_replaced_by_the_nearest_trusted_ones():
    source = CountedSource(9, missing=(3, 4, 8))
    volume = volume_of(source).measured_around(2, 5)
    assert volume.facts.missing == (3, 4, 8)
    np.testing.assert_array_equal(volume.array[2:6, 1:3, 2:5], source.read(0, 9)[[2, 2, 5, 5], 1:3, 2:5])


def test_large_stack_is_read_only_near_the_request():
    source = CountedSource(2000, odd_slices="auto")
    values = volume_of(source).read(range(3, 6))
    assert len(set(source.reads)) < 300
    np.testing.assert_array_equal(values, source.read(3, 6))


def test_part_of_a_large_stack_equals_that_of_its_conversion(tmp_path, monkeypatch):
    monkeypatch.setattr(repair, "MAX_WHOLE_SCREENING_SLICES", 9)
    values = CountedSource(50).read(0, 50)
    values[[39, 41, 43]] = 0
    acquire(ArraySource(values), (30, 4, 4), tmp_path / "a.zarr", "a", reading=Reading(odd_slices="keep"))
    stored = open_volume(tmp_path / "a.zarr")
    part = volume_of(ArraySource(values)).measured_around(40, 41)
    assert part.facts.missing == stored.facts.missing == (39, 41, 43)
    np.testing.assert_array_equal(part.array[40:42, :, :], stored.array[40:42, :, :])
    np.testing.assert_array_equal(part.intensity.ranges[:, 40:42], stored.intensity.ranges[:, 40:42])


def test_ranges_come_from_beyond_a_long_gap():
    gap = tuple(range(3, 67))
    source = CountedSource(70, missing=gap)
    part, whole = (volume_of(source).measured_around(*ends).intensity for ends in ((2, 2), (0, 69)))
    assert part.at(2) == whole.at(2)


def test_slices_that_are_decoded_whole_are_read_only_once():
    source = CountedSource(9, block=(1, 8, 10))
    lazy = volume_of(source)
    left, right = (lazy.read(range(1, 3), slice(0, 8), columns) for columns in np.s_[0:4, 4:10])
    assert sorted(source.reads) == [1, 2]
    np.testing.assert_array_equal(np.dstack([left, right]), source.read(1, 3))


def test_implausible_mask_of_a_large_stack_is_refused_at_once():
    values = np.ones((900, 8, 10), np.uint8)
    with pytest.raises(DataError, match="this mask marks"):
        volume_of(open_array(values, Reading(damage_mask=mask_as_setting(values))))
