"""On a stack, the option that `adapt` advises gives the gain that it states, and never a loss."""

import logging
import re
import shlex

import numpy as np
import pytest
import simulated
import tifffile
from learning import skip_training
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.settings import Enhancement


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
        stated = float(re.search(r"(\S+) ± \S+ dB better .* with their neighbours", caplog.text)[1])
        gain = 10 * np.log10(np.square(before - clean[-1]).mean() / np.square(after - clean[-1]).mean())
        assert "only 2 of" in caplog.text, "a slice of this stack has two neighbours"
        assert gain > 1 and stated == pytest.approx(gain, rel=0.2)
    else:
        assert "use it" not in caplog.text
        assert "kept: the starting model" in (out / "README.md").read_text(encoding="utf-8")
        np.testing.assert_array_equal(after, before)
