"""Images of a few counts are restored without rounding."""

import numpy as np
import pytest
import tifffile
from PIL import Image

import emdiffuse
from emdiffuse.acquisition.intensities.counts import has_few_counts, use_float32_for_low_counts
from emdiffuse.readers.arrays import ArraySource

COUNTS = np.random.default_rng(0).poisson(0.3, (64, 64)).astype(np.uint8)


def test_few_counts_are_not_taken_for_an_empty_region(specimen):
    assert has_few_counts(ArraySource(COUNTS + 100))
    assert not has_few_counts(ArraySource(np.block([[np.tile(COUNTS, (2, 6)), specimen[0, :128, :64]]])))
    assert not has_few_counts(ArraySource(0 * COUNTS))


def test_few_counts_are_rounded_only_if_the_format_needs_integers(tmp_path, caplog):
    restored = emdiffuse.restore(COUNTS)
    restored.save(tmp_path / "out.tif")
    result = tifffile.imread(tmp_path / "out.tif")
    assert result.dtype == np.float32 and np.median(result) == pytest.approx(0.3, abs=0.1)
    restored.save(tmp_path / "out.png")
    assert Image.open(tmp_path / "out.png").mode == "L" and "result is rounded" in caplog.text


@pytest.mark.parametrize(("span", "dtype", "are_few"), [(5, "u1", True), (30, "u1", False), (5, "f4", False)])
def test_counts_are_few_if_integers_have_a_narrow_range_over_all_slices(span, dtype, are_few):
    stack = np.array([55, 50, 50 + span], dtype)[:, None, None] * np.ones((8, 8), dtype)
    assert has_few_counts(ArraySource(stack)) == are_few


@pytest.mark.parametrize("auto_correct", [True, False])
def test_few_counts_are_read_as_float32_unless_corrections_are_off(caplog, auto_correct):
    caplog.set_level("INFO")
    source = ArraySource(COUNTS)
    source.auto_correct = auto_correct
    assert use_float32_for_low_counts(source) is auto_correct
    assert (source.dtype == np.float32) == ("only a few counts" in caplog.text) == auto_correct
    assert bool(source.correction_history) == auto_correct


def test_text_of_a_data_bar_does_not_hide_few_counts():
    stack = np.random.default_rng(0).poisson(1, (3, 100, 138)).astype(np.uint8)
    stack[:, 80:, ::2] = 255
    source = ArraySource(stack)
    assert not has_few_counts(source)
    source.bar = 20
    assert has_few_counts(source)
