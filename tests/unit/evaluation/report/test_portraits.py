"""The portrait of a stack is made from the right store, and kept until a store changes."""

import shutil
from unittest.mock import Mock

import numpy as np
import pytest
import simulated
from helpers import write_volume

from emdiffuse.config import layout
from emdiffuse.evaluation.report import portraits
from emdiffuse.evaluation.report.portraits import load_or_make_portrait

SIZE = (40, 10, 10)


def test_images_are_a_stack_only_if_they_are_aligned():
    keys = {
        "volume": (None, False, None),
        "images": (None, True, None),
        "pairs": (None, False, "p"),
        "series": ("a", True, None),
    }
    datasets = {
        name: Mock(aligned_by=by, images=images, pairs=pairs) for name, (by, images, pairs) in keys.items()
    }
    config = Mock(datasets=datasets, restorations=[Mock(dataset=name) for name in [*datasets, "volume"]])
    assert portraits.stack_datasets(config) == ["volume", "series"]


def test_portrait_shows_the_acquired_slices_and_is_kept_until_a_store_changes(tmp_path):
    assert load_or_make_portrait(tmp_path, "a") is None
    values = simulated.tissue()[:3, :64, :64] // 2
    acquired = write_volume(layout.acquired_store(tmp_path, "a"), values, SIZE, findings=(), missing=(1,))
    brightness = []
    for offset in (0, 50):
        write_volume(layout.registered_store(tmp_path, "a"), values + offset, SIZE)
        brightness.append(load_or_make_portrait(tmp_path, "a").curves["brightness"][0])
    assert np.diff(brightness) == pytest.approx(50, abs=1)

    shutil.rmtree(acquired / "0")
    saved = load_or_make_portrait(tmp_path, "a")
    first, _, last = values[:, saved.header.row]
    np.testing.assert_array_equal(saved.side, [first, np.full(64, np.nan), last])
