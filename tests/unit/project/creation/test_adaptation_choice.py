"""`adapt` keeps a trained model only if it does no harm on the user's own data."""

import logging
import re
import shlex

import numpy as np
import pytest
import simulated
import tifffile
from learning import skip_training, train_briefly
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.importing import have_same_weights
from emdiffuse.project.creation.adaptation import adapt


@pytest.mark.parametrize("wins", [True, False])
def test_last_words_are_the_verdict_on_the_own_stack(
    specimen, small_model, tmp_path, monkeypatch, caplog, wins
):
    tifffile.imwrite(tmp_path / "thin.tif", specimen[:13:4, :72, :48], photometric="minisblack")
    good, poor = model_folder("vemdiffuse"), small_model
    start, trained = (poor, good) if wins else (good, poor)
    train_briefly(monkeypatch)
    skip_training(monkeypatch, result=trained)
    with caplog.at_level(logging.INFO, "emdiffuse"):
        adapt(tmp_path / "thin.tif", tmp_path / "mine", Enhancement(start, voxel_size=(40, 10, 10)), 0.1)

    assert have_same_weights(tmp_path / "mine", good)
    verdict = caplog.messages[-1]
    assert ("thin.tif refuses" in verdict) != wins
    assert ("use it with `--model" in verdict) == wins


def test_denoiser_that_learned_from_degraded_copies_is_dropped_if_it_loses_on_the_clean_images(
    specimen, image_models, tmp_path, monkeypatch
):
    tifffile.imwrite(tmp_path / "clean.tif", specimen[0, :160, :96])
    train_briefly(monkeypatch)
    skip_training(monkeypatch, result=image_models / "emdiffuse-n")
    adapt(tmp_path / "clean.tif", tmp_path / "mine", Enhancement(model_folder("emdiffuse-n")), 0.1)
    assert have_same_weights(tmp_path / "mine", model_folder("emdiffuse-n"))
    assert "clean.tif refuses" in (tmp_path / "mine/README.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("wins", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_denoiser_is_judged_and_used_with_the_neighbours(
    specimen, image_models, tmp_path, monkeypatch, caplog, wins
):
    clean = gaussian_filter(specimen[:3, :64, :48], (0, 1, 1))
    noisy = np.random.default_rng(0).normal(clean, 20).clip(0, 255).astype(np.uint8)
    (tmp_path / "pairs").mkdir()
    for name, stack in (("noisy", noisy), ("clean", clean)):
        tifffile.imwrite(tmp_path / f"pairs/{name}.tif", stack, photometric="minisblack")
    good, poor = model_folder("emdiffuse-n"), image_models / "emdiffuse-n"
    start, trained = (poor, good) if wins else (good, poor)
    monkeypatch.setattr("emdiffuse.registration.pairs.raft.OpticalFlow", lambda _: simulated.optical_flow)
    skip_training(monkeypatch, result=trained)
    out = tmp_path / "my model"
    with caplog.at_level(logging.INFO, "emdiffuse"):
        adapt(
            tmp_path / "pairs",
            out,
            Enhancement(start, thickness=1, reading=Reading(odd_slices="keep")),
            minutes=0.1,
        )
    assert re.findall(r"--(\S+)` has no effect", caplog.text) == ["odd-slices", "thickness"]

    before, after = (np.asarray(emdiffuse.restore(noisy, denoiser=each)[-1], float) for each in (start, out))
    np.testing.assert_array_equal(emdiffuse.restore(noisy, out)[-1], after)
    if wins:
        assert shlex.split(re.search(r"use it with `(.*)`", caplog.text)[1]) == ["--denoiser", str(out)]
        assert np.square(after - clean[-1]).mean() < np.square(before - clean[-1]).mean()
    else:
        assert "use it" not in caplog.text
        card = (out / "README.md").read_text(encoding="utf-8")
        assert re.search("kept: the starting model.*noisy.tif refuses.*close slices", card)
        np.testing.assert_array_equal(after, before)
