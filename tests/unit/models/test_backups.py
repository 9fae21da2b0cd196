"""A finished model survives the deletion of a job's outputs, and a new training."""

import os
import shutil

import pytest

from emdiffuse.models import backups
from emdiffuse.models.backups import backup_folder


@pytest.fixture
def model(small_model, tmp_path):
    best = shutil.copytree(small_model, tmp_path / "m/best")
    backups.back_up_model(best)
    return best


def weights(folder):
    return (folder / "model.safetensors").read_bytes()


def test_deleted_model_returns_only_if_it_is_current(model, small_model):
    assert not backups.restore_backup(model, lambda backup: True), "the model is still there"
    shutil.rmtree(model)
    assert not backups.restore_backup(model, lambda backup: False) and not model.exists()
    assert backups.restore_backup(model, lambda backup: backup == backup_folder(model))
    assert weights(model) == weights(small_model)


def test_truncated_weights_neither_replace_a_backup_nor_come_from_one(model, small_model):
    shutil.rmtree(model)
    shutil.copytree(small_model, model)
    os.truncate(model / "model.safetensors", 100)
    backups.back_up_model(model)
    assert weights(backup_folder(model)) == weights(small_model)

    shutil.rmtree(model)
    os.truncate(backup_folder(model) / "model.safetensors", 100)
    assert not backups.restore_backup(model, lambda backup: True)
    assert not backups.keep_previous_model(model, model.with_name("copy"))


def test_only_a_model_of_the_workflow_is_backed_up(small_model, tmp_path):
    mine = shutil.copytree(small_model, tmp_path / "mine")
    backups.back_up_model(mine)
    assert not backup_folder(mine).exists()


def test_discarded_training_keeps_its_model_however_often_it_is_discarded(model, small_model):
    run = model.with_name("run")
    run.mkdir()
    (run / "state.pt").touch()
    for _ in range(2):
        backups.discard_training(model)
        assert [path.name for path in run.iterdir()] == ["previous"]
        assert weights(run / "previous") == weights(small_model) and (run / "previous/model.json").exists()
        assert not (model / "model.json").exists() and not backup_folder(model).exists()


def test_files_in_a_subfolder_are_linked_too(tmp_path):
    (tmp_path / "source/part").mkdir(parents=True)
    (tmp_path / "source/part/file").write_text("content")
    backups.link_files(tmp_path / "source", tmp_path / "target", ["part/file"])
    assert (tmp_path / "target/part/file").read_text() == "content"
