"""Images of a few counts are restored without rounding."""

import numpy as np
import pytest
import tifffile
from PIL import Image

import emdiffuse
from emdiffuse.acquisition.intensities.counts import has_few_counts
from emdiffuse.readers.arrays import ArraySource

COUNTS = np.random.default_rng(0).poisson(0.3, (64, 64)).astype(np.uint8)


def test_few_counts_are_not_taken_for_an_empty_region(specimen):
    assert has_few_counts(ArraySource(COUNTS + 100))
    assert not has_few_counts(ArraySource(np.block([[np.tile(COUNTS, (2, 6)), specimen[0, :128, :64]]])))
    assert not has_few_counts(ArraySource(0 * COUNTS))


def test_few_counts_are_not_rounded(tmp_path):
    emdiffuse.restore(COUNTS).save(tmp_path / "out.tif")
    result = tifffile.imread(tmp_path / "out.tif")
    assert result.dtype == np.float32 and np.median(result) == pytest.approx(0.3, abs=0.1)


def test_rounding_is_named_if_the_format_needs_integers(tmp_path, caplog):
    emdiffuse.restore(COUNTS).save(tmp_path / "out.png")
    assert Image.open(tmp_path / "out.png").mode == "L" and "result is rounded" in caplog.text
