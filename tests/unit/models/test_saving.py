"""Writing and importing model folders never loses another model or a foreign file."""

import hashlib
import json
import logging
import shutil

import pytest
import torch
from helpers import raw_file

from emdiffuse.config.shipped import model_folder
from emdiffuse.models import backups, importing
from emdiffuse.models.description import ModelDescription, read_description, training_sources
from emdiffuse.models.networks import weights
from emdiffuse.models.saving import require_model_folder
from emdiffuse.models.specs import NativeSpec, UnetSpec
from emdiffuse.runtime.errors import EmdiffuseError, ModelError

DENOISER = {"task": "emdiffuse-n", "network": NativeSpec(conditions=1)}


def layer(weight=1.0, bias=2.0):
    """Return a substitute for a network, with two weights."""
    linear = torch.nn.Linear(1, 1)
    linear.load_state_dict({"weight": torch.tensor([[weight]]), "bias": torch.tensor([bias])})
    return linear


def saved(folder, network=None, **keys):
    weights.save_model(folder, network or layer(), ModelDescription(**DENOISER, **keys))
    return folder


def names(folder):
    return sorted(path.name for path in folder.iterdir())


def test_long_list_of_sources_has_its_own_file_only_as_long_as_it_is_long(tmp_path):
    folder = tmp_path / "experiment/best"
    for count, inline in [(500, 100), (3, 3)]:
        saved(folder, sources=[raw_file(str(n)) for n in range(count)])
        assert (len(training_sources(folder)), len(read_description(folder).sources)) == (count, inline)
        assert (folder / "sources.json").exists() == (inline < count)


def test_card_may_be_replaced_only_beside_a_model_of_ours_that_is_no_input(tmp_path):
    (tmp_path / "README.md").write_text("My notes")
    with pytest.raises(EmdiffuseError, match=r"README\.md"):
        require_model_folder(tmp_path)
    require_model_folder(saved(tmp_path))
    with pytest.raises(EmdiffuseError, match=r"model\.json"):
        require_model_folder(tmp_path, iter([tmp_path / "model.json"]))


def test_skipped_weights_keep_their_values(tmp_path):
    network = layer(7, 8)
    weights.load_weights(saved(tmp_path), network, skip_prefix=("bias",))
    assert (network.weight.item(), network.bias.item()) == (1, 8)


def test_copy_has_the_weights_and_the_settings_of_its_source(tmp_path):
    source = saved(tmp_path / "source")
    assert importing.is_copy(saved(tmp_path / "renamed", name="mine"), source)
    assert not importing.is_copy(saved(tmp_path / "edited", neighbours=True), source)
    tuned = saved(tmp_path / "tuned", layer(bias=3))
    assert not importing.is_copy(tuned, source)
    assert importing.have_same_weights(tuned, source, ignored="bias")
    assert not importing.have_same_weights(saved(tmp_path / "less", torch.nn.Identity()), source)
    (tuned / "model.safetensors").unlink()
    assert importing.is_copy(tuned, source), "missing weights are not compared"


def test_version_of_a_shipped_model_is_known_in_its_copies(tmp_path):
    importing.import_model("linear", "vemdiffuse-i", tmp_path / "best")
    folders = (model_folder("linear"), tmp_path / "best", saved(tmp_path / "mine"))
    assert [importing.shipped_version(folder) for folder in folders] == ["linear@1", "linear@1", None]


def test_deleted_import_returns_from_its_backup_only_for_the_same_task(tmp_path, caplog):
    for task, returns in [("vemdiffuse-i", False), ("vemdiffuse-i", True), ("vemdiffuse-a", False)]:
        caplog.clear()
        with caplog.at_level(logging.INFO, "emdiffuse"):
            importing.import_model("linear", task, tmp_path / "best")
        assert ("already imported" in caplog.text) == returns
        assert read_description(tmp_path / "best").task == task
        shutil.rmtree(tmp_path / "best")


def test_import_keeps_another_model_with_its_card_and_refuses_foreign_files(tmp_path):
    (saved(tmp_path / "out", name="mine") / "README.md").write_text("My notes")
    for _ in range(2):
        importing.import_model("linear", "vemdiffuse-i", tmp_path / "out")
    (earlier,) = tmp_path.glob("out-earlier*")
    assert read_description(earlier).name == "mine" and (earlier / "README.md").read_text() == "My notes"
    (earlier / "model.json").unlink()
    with pytest.raises(EmdiffuseError, match=r"README\.md"):
        importing.import_model("linear", "vemdiffuse-i", earlier)


@pytest.fixture
def checkpoint(monkeypatch, tmp_path):
    """Return a function that writes a checkpoint of a published network, which is replaced by one layer."""
    monkeypatch.setattr(weights, "UNet", lambda in_channels, **sizes: torch.nn.Linear(in_channels, 1, False))

    def write(*values):
        state = {"denoise_fn.weight": torch.tensor([values]), "gammas": torch.ones(5)}
        torch.save(state, tmp_path / "a.pth")
        return tmp_path / "a.pth"

    return write


def test_checkpoint_becomes_a_described_model(checkpoint, tmp_path):
    file = checkpoint(1.0, 2.0, 3.0)
    importing.import_model(file, "vemdiffuse-a", tmp_path / "out")
    description = read_description(tmp_path / "out")
    assert description.network == UnetSpec(in_channels=3, slice_index=True) and description.published_range
    assert (description.objective.clip, description.objective.schedule.steps) == ((-1, 1), 2000)
    assert (description.made.name, description.made.settings) == ("vemdiffuse-a", {"task": "vemdiffuse-a"})
    source = {"path": "a.pth", "sha256": hashlib.sha256(file.read_bytes()).hexdigest()}
    assert json.loads((tmp_path / "out/model.json").read_text())["sources"] == [source]
    assert names(tmp_path / "out") == ["README.md", "model.json", "model.safetensors"]
    assert weights.import_published(file, "vemdiffuse-a")[0].weight.tolist() == [[1, 2, 3]]


def test_checkpoint_replaces_only_a_model_of_the_same_file(checkpoint, tmp_path):
    for value, earlier in [(1.0, 0), (1.0, 0), (2.0, 1)]:
        importing.import_model(checkpoint(value, 0.0), "emdiffuse-n", tmp_path / "out")
        assert len(list(tmp_path.glob("out-earlier*"))) == earlier
    (tmp_path / "README.md").write_text("My notes")
    with pytest.raises(EmdiffuseError, match=r"README\.md"):
        importing.import_model(tmp_path / "a.pth", "emdiffuse-n", tmp_path)


@pytest.mark.parametrize(
    ("values", "problem"),
    [((1.0, torch.nan), "NaN or infinite"), ((-torch.inf, 1.0), "NaN or infinite"), ((1, 2), "of type")],
)
def test_unusable_weights_of_a_checkpoint_are_refused(checkpoint, values, problem):
    with pytest.raises(ModelError, match=rf"a\.pth: the weight weight is {problem}"):
        weights.import_published(checkpoint(*values), "emdiffuse-n")


def test_wrong_weights_are_counted_and_named(tmp_path):
    state = torch.nn.ParameterDict({"weight": torch.zeros(7), "extra": torch.zeros(1)})
    with pytest.raises(ModelError) as error:
        weights.load_weights(saved(tmp_path, state), layer())
    assert (
        "(1 missing, such as bias; 1 not used, such as extra; "
        "1 with another shape, such as weight (7,) instead of (1, 1))"
    ) in str(error.value)


def test_retrained_model_stays_usable_in_its_folder_and_in_a_copy(tmp_path):
    model = saved(tmp_path / "best")
    (model / "metrics.json").touch()
    backups.back_up_model(model)
    (model / "metrics.json").unlink()
    backups.back_up_model(saved(model, name="newer"))
    shutil.rmtree(model)
    assert backups.keep_previous_model(model, tmp_path / "run/previous")
    for folder in (model, tmp_path / "run/previous"):
        assert names(folder) == ["model.json", "model.safetensors"]
        assert read_description(folder).name == "newer"


def test_discarded_training_without_a_model_leaves_nothing(tmp_path):
    (tmp_path / "run").mkdir()
    for _ in range(2):
        backups.discard_training(tmp_path / "best")
        assert names(tmp_path) == []


def test_import_carries_the_long_list_of_sources(small_model, tmp_path):
    source = shutil.copytree(small_model, tmp_path / "theirs")
    (source / "sources.json").write_text(json.dumps([raw_file(str(n)) for n in range(101)]))
    importing.import_model(source, "vemdiffuse-i", tmp_path / "out")
    assert len(training_sources(tmp_path / "out")) == 101


def test_checkpoint_with_anything_besides_weights_is_refused(tmp_path):
    torch.save({"weight": torch.zeros(1), "iteration": 3}, tmp_path / "a.pth")
    with pytest.raises(ModelError, match="more than named weights"):
        weights.import_published(tmp_path / "a.pth", "emdiffuse-n")


def test_checkpoint_that_was_saved_on_a_gpu_is_imported_without_one(checkpoint, monkeypatch):
    monkeypatch.setattr(torch.serialization, "location_tag", lambda storage: "cuda:7")
    network, _ = weights.import_published(checkpoint(1.0, 2.0), "emdiffuse-n")
    assert network.weight.tolist() == [[1, 2]]
