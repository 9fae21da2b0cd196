"""From the request of a configuration to its models and restorations. No file is read."""

import pytest

from emdiffuse.config import validate
from emdiffuse.project.completion import Project, complete_config
from emdiffuse.project.notices import startup_notices
from emdiffuse.runtime.errors import ConfigError

CUBES, SLABS = {"z": 10, "y": 10, "x": 10}, {"z": 40, "y": 10, "x": 10}
GAPS = {"gaps": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}}
OWN = {"own": {"task": "vemdiffuse-a", "datasets": ["a"], "factor": 4}}


def project(dataset=None, others=None, **keys):
    datasets = {"a": {"source": "a.tif", "instrument": "fib-sem", "voxel_size": SLABS, **(dataset or {})}}
    return complete_config(validate({"datasets": datasets | (others or {}), **keys}, require_raw=False))


def summary(config):
    return [(item.dataset, item.label, item.model, item.denoiser) for item in config.restorations]


@pytest.mark.parametrize(
    ("dataset", "restoration", "expected"),
    [
        ({}, {}, ("restorer", "vemdiffuse", "emdiffuse-n")),
        ({"voxel_size": None}, {}, ("restorer", "vemdiffuse", "emdiffuse-n")),
        ({"voxel_size": CUBES}, {}, ("restorer", "emdiffuse-n", None)),
        ({"voxel_size": CUBES, "without": "3"}, {}, ("restorer", "vemdiffuse", "emdiffuse-n")),
        ({"instrument": None}, {}, ("restorer", "vemdiffuse", None)),
        ({"instrument": None, "images": True}, {}, ("restorer", "emdiffuse-n", None)),
        ({}, {"sampler": {"denoise_first": False}}, ("restorer", "vemdiffuse", None)),
        ({}, {"model": "vemdiffuse@5"}, ("vemdiffuse@5", "vemdiffuse@5", "emdiffuse-n@7")),
        ({}, {"model": "vemdiffuse@4"}, ("vemdiffuse@4", "vemdiffuse@4", None)),
        ({}, {"denoiser": "emdiffuse-n@6", "name": "b"}, ("b", "vemdiffuse", "emdiffuse-n@6")),
    ],
)
def test_expected_models(dataset, restoration, expected):
    config = project(dataset, restorations=[{"dataset": "a", **restoration}])
    assert summary(config) == [("a", *expected)]
    faulty_versions = {model for model in expected if "@" in str(model)}
    assert {notice.split()[0] for notice in startup_notices(config)} == faulty_versions
    assert Project.model_validate(config.as_snapshot()).as_snapshot() == config.as_snapshot()


def test_both_models_are_ready_if_only_the_files_state_the_voxel_size():
    config = project(
        {"voxel_size": None}, restorations=[{"dataset": "a", "sampler": {"denoise_first": False}}]
    )
    assert set(config.requests["a/restorer"].models) == {"vemdiffuse", "emdiffuse-n"}


def test_conversion_follows_the_decision_unless_a_model_learns_from_it():
    plain = {"instrument": None}
    assert project(plain).datasets["a"].alignment.method == "if-needed"
    assert project(plain).datasets["a"].float32 == "auto"
    assert project(plain | {"voxel_size": CUBES}).datasets["a"].images
    assert not project({"voxel_size": CUBES}).datasets["a"].images
    keys = {"models": OWN, "restorations": [{"dataset": "a", "model": "own"}]}
    assert project(plain, decide=True, **keys).datasets == project(plain, **keys).datasets


def test_spelled_out_configuration_is_unchanged_but_gets_one_warning():
    item = {"dataset": "a", "model": "gaps"}
    config = project(models=GAPS, restorations=[item])
    assert summary(config) == [("a", "gaps", "gaps", None)] and "decide" not in config.canonical()
    (warning,) = startup_notices(config)
    assert "`decide: true`" in warning
    assert not list(startup_notices(project(models=GAPS, restorations=[item | {"decide": False}])))
    asked = project(models=GAPS, restorations=[item | {"decide": True}])
    assert summary(asked) == [("a", "gaps", "gaps", "emdiffuse-n")] and not list(startup_notices(asked))


def test_whatever_is_listed_is_made_or_named():
    others = {"b": {"source": "b.tif"}, "scans": {"pairs": {"folder": "scans"}, "voxel_size": CUBES}}
    keys = {"models": GAPS | OWN, "restorations": [{"dataset": "a", "model": "gaps", "decide": False}]}
    old = project(others=others, **keys)
    assert old.models_to_make() == ["gaps"]
    assert [notice.split(": ")[1].split(".")[0] for notice in startup_notices(old)] == ["b", "scans", "own"]
    new = project(others=others, decide=True, **keys)
    assert "own" in new.models_to_make() and [item.dataset for item in new.restorations] == ["a", "b"]
    assert [notice.split(": ")[1].split(".")[0] for notice in startup_notices(new)] == ["scans"]


def test_entry_with_the_name_of_a_shipped_model_is_the_default_unless_it_is_trained():
    pinned = {"vemdiffuse": {"task": "vemdiffuse-i", "weights": "vemdiffuse@5"}}
    assert project(models=pinned, decide=True).restorations[0].model == "vemdiffuse"
    trained = {"vemdiffuse": OWN["own"]}
    assert project(models=trained, decide=True).restorations[0].model == "shipped-vemdiffuse"


def test_key_without_effect_is_named():
    config = project({"voxel_size": CUBES}, restorations=[{"dataset": "a", "sampler": {"even": True}}])
    assert list(startup_notices(config)) == [
        "`even` has no effect on a, because emdiffuse-n fills no gaps between slices; vemdiffuse does."
    ]


@pytest.mark.parametrize(
    ("restoration", "key"),
    [
        ({"dataset": "a", "model": "vemdiffuse@99"}, "restorations.0.model"),
        ({"dataset": "a", "denoiser": "emdiffuse-r"}, "restorations.0: denoiser"),
        ({"dataset": "thin"}, "restorations.0.model"),
        ({"dataset": "thin", "model": "vemdiffuse", "decide": True}, "restorations.0.decide"),
        ({"dataset": "unsized", "truth": "a"}, "restorations.0.truth"),
        ({"dataset": "far"}, "restorations.0.dataset"),
    ],
)
def test_impossible_request_names_its_key(restoration, key):
    others = {
        "thin": {"keep_every": {"dataset": "a", "factor": 2}},
        "unsized": {"source": "b.tif"},
        "far": {"source": "c.tif", "voxel_size": {"z": 500, "y": 10, "x": 10}},
    }
    with pytest.raises(ConfigError, match=key):
        project(others=others, restorations=[restoration])


@pytest.mark.parametrize("cell", ["20,5,5", "20 x 5 x 5", "20 5 5", "{z: 20, y: 5, x: 5}", "x=5 y=5 z=20"])
def test_sheet_takes_the_voxel_size_in_one_cell(cell, tmp_path):
    sheet = tmp_path / "sheet.tsv"
    sheet.write_text(f"name\tsource\tinstrument\tvoxel size\ncell\tcell.mrc\tfib-sem\t{cell}\n")
    config = complete_config(validate({"sheet": str(sheet)}, require_raw=False))
    assert config.voxel_size("cell") == (20, 5, 5) and config.restorations[0].model == "vemdiffuse"


def test_tiles_fit_the_image_unless_a_tiling_is_given():
    restorations = [{"dataset": "a"}, {"dataset": "a", "name": "b", "tiling": {"tile": 128}}]
    chosen, given = project(restorations=restorations).restorations
    assert chosen.tiling.fit
    assert not given.tiling.fit
