"""A hint says what naming the instrument would change."""

from dataclasses import replace

import numpy as np
import pytest

from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.hints import log_hint
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement

VALUES = np.random.default_rng(0).integers(0, 255, (5, 8, 9), np.uint8)
FILLING = Enhancement(model_ref("linear"), voxel_size=(24, 4, 4))
DENOISING = Enhancement(model_ref("emdiffuse-n"), voxel_size=(24, 4, 4))


@pytest.mark.parametrize(
    ("settings", "displaced", "subject"),
    [
        (FILLING, False, "thin slices"),
        (replace(FILLING, thickness=1), True, "not aligned"),
        (replace(FILLING, instrument=Instrument.fib_sem), True, "not aligned"),
        (replace(FILLING, instrument=Instrument.fib_sem), False, None),
        (DENOISING, False, "will not be filled"),
        (replace(DENOISING, voxel_size=(4, 4, 4)), False, None),
    ],
)
def test_hint_is_given_only_if_the_instrument_would_change_something(settings, displaced, subject, caplog):
    caplog.set_level("INFO", "emdiffuse")
    data = OpenedInput(VALUES, settings)
    caplog.clear()
    log_hint(data, None, displaced)
    assert [subject in message for message in caplog.messages] == ([True] if subject else [])
    assert all((record.levelname == "WARNING") == displaced for record in caplog.records)
