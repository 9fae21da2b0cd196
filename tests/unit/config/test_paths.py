"""Where the files and models that a configuration names are searched for."""

import os
from pathlib import Path

import pytest

from emdiffuse.config import read_config, validate
from emdiffuse.config.paths import describe_search, existing_path
from emdiffuse.config.shipped import (
    model_in_folder,
    model_ref,
)
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SCRATCH", "/scratch")
    monkeypatch.delenv("UNSET", raising=False)


def touch(names):
    for file in map(Path, names.split()):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()


def test_paths_are_found_beside_the_file_and_unset_sections_stay_unset():
    touch("b/a.tif b/t.json b/shipped b/mine.py b/start/model.json")
    Path("b/z.txt").write_text("0\n9", encoding="utf-8")
    text = """
datasets: {a: {source: a.tif, positions: z.txt, alignment: {transforms: t.json}}}
models: {m: {task: emdiffuse-n, datasets: [a], plugins: [mine.py], training: {init_from: start}}}
restorations: [{dataset: a}]
"""
    Path("b/config.yaml").write_text(text, encoding="utf-8")
    config = read_config("b/config.yaml")
    dataset, model = config.datasets["a"], config.models["m"]
    found = [dataset.source, dataset.alignment.transforms, *model.plugins, model.training.init_from]
    assert [os.path.relpath(path) for path in found] == ["b/a.tif", "b/t.json", "b/mine.py", "b/start"]
    assert (dataset.positions, dataset.alignment.weights) == ((0, 9), "shipped")
    assert "sampler" not in config.restorations[0].model_fields_set


@pytest.mark.parametrize("dataset", [{"source": "a.tif"}, {"pairs": {"folder": "a"}, "voxel_size": 4}])
def test_raw_data_may_be_gone_once_they_are_converted(dataset):
    with pytest.raises(ConfigError, match="there is no"):
        validate({"datasets": {"a": dataset}})
    touch("results/acquired/a.ome.zarr/zarr.json")
    validate({"datasets": {"a": dataset}})


def checked_model(**keys):
    values = {"datasets": {"a": {"source": "a"}}, "models": {"m": {"task": "vemdiffuse-i", **keys}}}
    return validate(values, require_raw=False).models["m"]


def test_name_from_the_paper_means_the_shipped_model_unless_a_folder_has_it():
    tuned = {"datasets": ["a"], "factor": 6, "training": {"init_from": "vemdiffuse-i"}}
    assert checked_model(weights="vemdiffuse-i").weights == "vemdiffuse"
    assert checked_model(**tuned).training.init_from == "vemdiffuse"
    touch("vemdiffuse-i/model.json vemdiffuse-i/model.safetensors")
    assert checked_model(weights="vemdiffuse-i").weights == "vemdiffuse-i"
    with pytest.raises(ConfigError, match="`linear` has no weights"):
        checked_model(**tuned | {"training": {"init_from": "linear@1"}})
    with pytest.raises(ConfigError, match=r"no file 'gone\.py'"):
        checked_model(weights="vemdiffuse", plugins=["gone.py"])


@pytest.mark.parametrize(
    ("text", "name", "folder"),
    [
        ("run", "run", "run/best"),
        ("run/best/model.json", "run", "run/best"),
        ("run/best/model.safetensors", "run", "run/best"),
        ("both", "both", "both"),
        ("model.safetensors", "model.safetensors", "model.safetensors"),
    ],
)
def test_own_model_is_named_by_its_folder_its_experiment_or_a_file(text, name, folder):
    touch("run/best/model.json both/model.json both/best/model.json")
    model = model_ref(text)
    assert (model.name, str(model), model.as_typed) == (name, folder, os.path.realpath(folder))


def test_own_folder_is_not_mistaken_for_a_shipped_model(tmp_path):
    touch("vemdiffuse/model.json")
    assert model_ref("./vemdiffuse").folder == tmp_path / "vemdiffuse"
    shipped = model_ref("vemdiffuse")
    assert model_in_folder(shipped.folder) == shipped and not shipped.pinned


def test_path_is_found_as_typed_or_else_expanded_or_beside_the_configuration(tmp_path, monkeypatch):
    monkeypatch.setenv("SCRATCH", str(tmp_path / "scratch"))
    touch("a beside/a beside/b scratch/c")
    found = [existing_path(text, [Path("beside")], os.path.exists) for text in ("a", "b", "$SCRATCH/c", "d")]
    assert found == ["a", "beside/b", str(tmp_path / "scratch/c"), None]


def test_prefix_of_a_format_is_kept_while_the_store_is_searched_for():
    touch("beside/store/zarr.json")
    config = validate({"datasets": {"a": {"source": "zarr://store"}}}, folders=["beside"])
    scheme, path = config.datasets["a"].source.split("://")
    assert (scheme, os.path.relpath(path)) == ("zarr", "beside/store")


def test_weights_of_lpips_are_found_beside_the_configuration_or_left_to_torchvision():
    touch("a.tif beside/alexnet.pth")
    for given, found in (("alexnet.pth", "beside/alexnet.pth"), ("torchvision", "torchvision")):
        config = validate({"datasets": {"a": {"source": "a.tif"}}, "lpips": given}, folders=["beside"])
        assert os.path.relpath(config.lpips) == found


def test_failed_search_names_the_folders_or_the_unset_variable(tmp_path):
    assert "$UNSET is not set" in describe_search("$UNSET/a", [])
    assert "/scratch/a" in describe_search("$SCRATCH/a", [])
    assert f"{tmp_path} or {tmp_path / 'b'}" in describe_search("a", [Path("b")])
