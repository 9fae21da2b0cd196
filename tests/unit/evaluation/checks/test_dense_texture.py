"""Dense texture that is planted in noise is found, and its loss is measured."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.checks.dense_texture import TextureTest
from emdiffuse.models.inference import load_cached_model
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume

PATCH = np.s_[96:176, 128:208]
NOISE = np.random.default_rng(0).normal(100, 4, (1, 256, 256))
TEXTURE = np.zeros((256, 256))
TEXTURE[PATCH] = 60 * gaussian_filter(np.random.default_rng(1).normal(size=(80, 80)), 0.9)
WHOLE = ProbeWindow(0, slice(0, 256), slice(0, 256))


def volume_of(values):
    return Volume(Path("a"), np.float32(values), (1, 1, 1), VolumeMetadata(intensity={"low": 0, "high": 200}))


def texture_test(volume):
    return TextureTest(volume, load_cached_model(model_folder("emdiffuse-n"), "cpu"))


def is_in_patch(*point):
    return all(side.start <= position < side.stop for position, side in zip(point, PATCH, strict=True))


def test_search_finds_a_patch_of_dense_texture_but_nothing_in_noise():
    (window,) = texture_test(volume_of(NOISE + TEXTURE)).densest_windows([0], side=20, count=1)
    assert is_in_patch(window.y.start + 10, window.x.start + 10)
    assert not texture_test(volume_of(NOISE)).densest_windows([0], side=20, count=1)


def test_texture_outside_the_tissue_mask_is_ignored():
    left_quarter = np.array([[[True, False, False, False]]])
    mask = TissueMask(left_quarter, (1, 256, 64), stage_provenance("test", "", {}))
    volume = replace(volume_of(NOISE + TEXTURE), tissue_mask=mask)
    assert not texture_test(volume).densest_windows([0], side=20, count=1)


@pytest.mark.parametrize("lost", [0.4, 0.8])
def test_loss_of_the_texture_is_measured_and_located(lost):
    (scan,) = NOISE + TEXTURE
    loss = texture_test(volume_of(scan[None])).worst_loss([(WHOLE, scan, scan - lost * TEXTURE)])
    assert loss.fraction == pytest.approx(lost, abs=0.1) and is_in_patch(*loss.centre)


def test_removing_pure_noise_is_no_loss():
    assert texture_test(volume_of(NOISE)).worst_loss([(WHOLE, NOISE[0], np.full((256, 256), 100.0))]) is None


def test_erased_texture_is_put_back_into_a_window_of_any_size():
    window = ProbeWindow(0, slice(100, 170), slice(130, 205))
    volume = volume_of(NOISE + TEXTURE)
    scan = volume.array[window]
    restored = texture_test(volume).with_tissue_from_context(window, [0], scan, np.full(scan.shape, 100.0))
    assert np.corrcoef(restored.ravel(), TEXTURE[window[1:]].ravel())[0, 1] > 0.5
