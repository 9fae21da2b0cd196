"""A forecast reads as few voxels as reveal a failure, and describes the output that a run would write."""

import logging
from pathlib import Path
from unittest.mock import Mock, call

import numpy as np
import pytest

from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import forecast
from emdiffuse.enhance.forecast import Forecast
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger

VALUES = np.random.default_rng(0).integers(0, 4000, (5, 20, 30), np.uint16)


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


def forecast_of(values=VALUES, voxel_size=None):
    return Forecast(OpenedInput(values, Enhancement(model_ref("emdiffuse-n"), voxel_size=voxel_size)))


@pytest.mark.parametrize(
    ("limit", "reads"),
    [
        (6000, [call(0, 2), call(2, 4), call(4, 5)]),
        (5999, [call(0, 1, slice(19, 20)), call(4, 5, slice(19, 20))]),
    ],
)
def test_small_stack_is_read_whole_and_a_large_one_only_at_its_ends(limit, reads, monkeypatch):
    monkeypatch.setattr(forecast, "MAX_FULL_READ_BYTES", limit)
    monkeypatch.setattr("emdiffuse.acquisition.defects.damage_mask.check_damage_mask", checked := Mock())
    planned = forecast_of()
    raw = planned.data.raw = Mock(shape=VALUES.shape, dtype=VALUES.dtype, block=(2, 7, 7), damage="mask")
    raw.read.return_value = VALUES[:1]
    planned.check_voxels()
    assert (raw.read.call_args_list, checked.call_args) == (reads, call(raw, "mask"))


def test_cubic_voxels_are_refused_unless_a_slice_is_missing():
    planned = Mock(volume=Mock(voxel_size=(4, 4, 4), source=Mock(shape=(5, 20, 30))))
    Forecast._require_gaps(planned)
    planned.volume.measured_around.assert_called_once_with(0, 4)
    planned.volume.measured_around.return_value.facts.missing = ()
    with pytest.raises(ConfigError):
        Forecast._require_gaps(planned)


@pytest.mark.parametrize(
    ("values", "voxel_size", "quantity", "description"),
    [
        (VALUES, (24, 4, 4), "restored", "5 x 20 x 30 voxels of 24 x 4 x 4 nm, uint16, 6.00kB"),
        (VALUES, (None, 4, 4), "uncertainty", "5 x 20 x 30 voxels of 4 x 4 nm, float32, 12.0kB"),
        (VALUES[0], (24, 4, 4), "restored", "20 x 30 pixels of 4 x 4 nm, uint16, 1.20kB"),
    ],
)
def test_output_is_described_with_the_sizes_that_are_known(values, voxel_size, quantity, description, log):
    forecast_of(values, voxel_size).log_output(quantity, Path("new.tif"))
    assert log.messages[-1] == f"new.tif: would be written, {description} before any compression"


@pytest.mark.parametrize(("positions", "is_checked"), [((), True), ((0, 4, 9), False)])
def test_gaps_are_required_only_of_evenly_spaced_slices(positions, is_checked):
    planned = Mock(data=Mock(raw=forecast_of().data.raw), volume=Mock(positions=positions))
    Forecast.check_voxels(planned)
    assert planned._require_gaps.called is is_checked
