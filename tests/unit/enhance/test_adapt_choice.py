"""`adapt` keeps a trained model only if it also wins on the data that it is to restore."""

import logging

import pytest
import tifffile
from learning import skip_training, train_briefly

from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.importing import have_same_weights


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
    assert "thin.tif" in verdict and ("dB better" if wins else "dB worse") in verdict
    assert ("use it with `--model" in verdict) == wins


def test_denoiser_that_learned_from_degraded_copies_is_dropped_if_it_loses_on_the_clean_images(
    specimen, image_models, tmp_path, monkeypatch
):
    tifffile.imwrite(tmp_path / "clean.tif", specimen[0, :160, :96])
    train_briefly(monkeypatch)
    skip_training(monkeypatch, result=image_models / "emdiffuse-n")
    adapt(tmp_path / "clean.tif", tmp_path / "mine", Enhancement(model_folder("emdiffuse-n")), 0.1)
    assert have_same_weights(tmp_path / "mine", model_folder("emdiffuse-n"))
    assert "(clean.tif)" in (tmp_path / "mine/README.md").read_text(encoding="utf-8")
