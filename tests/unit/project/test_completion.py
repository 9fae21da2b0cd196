"""From the request of a configuration to its models and restorations. No file is read."""

import pytest

from emdiffuse.config import Config, Dataset, layout, validate
from emdiffuse.project.completion import Project, complete_config, stated_survey
from emdiffuse.project.notices import startup_notices
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey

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
        ({"instrument": None}, {}, ("restorer", "vemdiffuse", "emdiffuse-n")),
        ({"instrument": None, "images": True}, {}, ("restorer", "emdiffuse-n", None)),
        ({}, {"sampler": {"denoise_first": False}}, ("restorer", "vemdiffuse", None)),
        ({}, {"model": "vemdiffuse@5"}, ("vemdiffuse@5", "vemdiffuse@5", "emdiffuse-n@7")),
        ({}, {"model": "vemdiffuse@4"}, ("vemdiffuse@4", "vemdiffuse@4", None)),
        ({"instrument": None}, {"model": "vemdiffuse@5"}, ("vemdiffuse@5", "vemdiffuse@5", None)),
        ({}, {"denoiser": "emdiffuse-n@6", "name": "b"}, ("b", "vemdiffuse", "emdiffuse-n@6")),
    ],
)
def test_expected_models(dataset, restoration, expected):
    config = project(dataset, restorations=[{"dataset": "a", **restoration}])
    assert summary(config) == [("a", *expected)]
    assert not list(startup_notices(config, layout.RESULTS))
    assert Project.model_validate(config.as_snapshot()).as_snapshot() == config.as_snapshot()


def test_both_models_are_ready_if_only_the_files_state_the_voxel_size():
    config = project(
        {"voxel_size": None}, restorations=[{"dataset": "a", "sampler": {"denoise_first": False}}]
    )
    assert set(config.requests["a/restorer"].models) == {"vemdiffuse", "emdiffuse-n"}


def test_conversion_follows_the_restorations_unless_a_model_learns_from_it():
    plain = {"instrument": None}
    assert project(plain).datasets["a"].alignment.method == "if-needed"
    assert project(plain).datasets["a"].float32 == "auto"
    assert project(plain | {"voxel_size": CUBES}).datasets["a"].images
    assert not project({"voxel_size": CUBES}).datasets["a"].images
    keys = {"models": OWN, "restorations": [{"dataset": "a", "model": "own"}]}
    assert project(plain, **keys).datasets["a"] == Dataset(
        source="a.tif", voxel_size=SLABS, images=False, alignment={"method": "if-needed"}
    )


@pytest.mark.parametrize("earlier", [{}, {"decide": False}, {"decide": True, "only_if_better": True}])
def test_listing_a_model_switches_no_step_off(earlier):
    config = project(models=GAPS, restorations=[{"dataset": "a", "model": "gaps", **earlier}], decide=False)
    assert summary(config) == [("a", "gaps", "gaps", "emdiffuse-n")] and not list(
        startup_notices(config, layout.RESULTS)
    )


def test_every_specimen_is_restored_but_no_training_data_and_no_truth():
    volume = {"source": "v.tif", "voxel_size": CUBES}
    specimen = volume | {"instrument": "fib-sem"}
    others = {"plain": volume, "examples": volume, "both": specimen, "truth": specimen | {"source": "t.tif"}}
    models = {"own": {"task": "vemdiffuse-i", "datasets": ["examples", "both"], "factor": 4}}
    restorations = [{"dataset": "a", "model": "own", "truth": "truth"}]
    config = project(others=others | {"scans": {"pairs": "scans"}}, models=models, restorations=restorations)
    assert [item.dataset for item in config.restorations] == ["a", "plain", "both"]
    assert [notice.split(": ")[1].split(".")[0] for notice in startup_notices(config, layout.RESULTS)] == [
        "scans"
    ]


def denoiser(name="own", pairs=None, **keys):
    models = {name: {"task": "emdiffuse-n", "datasets": ["scans"], **keys}}
    others = {"scans": {"pairs": "scans", **(pairs or {})}}
    return project(others=others, models=models, restorations=[{"dataset": "a", "denoiser": name}])


def test_short_entry_fine_tunes_the_pretrained_model_and_must_beat_it():
    config = denoiser(training={"minutes": 20})
    training = config.models["own"].training
    assert (training.init_from, training.optimizer) == ("emdiffuse-n", "muon")
    assert training.steps > 20_000 and training.uncertainty_share
    assert config.datasets["scans"].alignment.equal_brightness
    assert config.requests["a/restorer"].fallbacks == (("own", "emdiffuse-n"),)


def test_what_the_user_states_replaces_a_default():
    stated = {"optimizer": "adamw", "uncertainty_share": 0, "steps": 7}
    config = denoiser(training=stated, pairs={"alignment": {"equal_brightness": False}})
    assert {key: getattr(config.models["own"].training, key) for key in stated} == stated
    assert not config.datasets["scans"].alignment.equal_brightness


def test_more_time_changes_only_the_limits_of_a_training():
    short, long = (denoiser(training={"minutes": minutes}).models["own"] for minutes in (1, 100))
    assert short.but(training=short.training.but(minutes=100.0, steps=long.training.steps)) == long


@pytest.mark.parametrize(
    "keys",
    [
        {"training": {"init_from": None}},
        {"network": {"channels": 64}},
        {"network": {"architecture": "unet"}},
        {"recipe": "published"},
    ],
)
def test_other_networks_start_from_scratch(keys):
    config = denoiser(**keys)
    assert config.models["own"].training.init_from is None
    assert config.compares_models(config.restorations[0]) == ("recipe" not in keys)


def test_model_with_the_name_of_the_pretrained_one_does_not_start_from_itself():
    assert denoiser("emdiffuse-n").models["emdiffuse-n"].training.init_from.startswith("emdiffuse-n@")


def test_entry_with_the_name_of_a_shipped_model_is_the_default_unless_it_is_trained():
    pinned = {"vemdiffuse": {"task": "vemdiffuse-i", "weights": "vemdiffuse@5"}}
    assert project(models=pinned).restorations[0].model == "vemdiffuse"
    trained = {"vemdiffuse": OWN["own"]}
    assert project(models=trained).restorations[0].model == "shipped-vemdiffuse"


@pytest.mark.parametrize(
    ("restoration", "key"),
    [
        ({"dataset": "a", "model": "vemdiffuse@99"}, "restorations.0.model"),
        ({"dataset": "a", "denoiser": "emdiffuse-r"}, "restorations.0: denoiser"),
        ({"dataset": "thin"}, "restorations.0.model"),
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


@pytest.mark.parametrize(
    ("keys", "survey"),
    [
        ({"voxel_size": SLABS, "without": "2"}, {"stack": True, "factor": 4, "missing": True}),
        ({"voxel_size": SLABS | {"x": 5}, "square_pixels": True}, {"stack": True, "factor": 8}),
        ({"voxel_size": SLABS, "positions": [0, 30]}, {"stack": True, "factor": 3, "uneven": True}),
        ({"images": True}, {"stack": False}),
    ],
)
def test_configuration_stands_in_for_the_survey(keys, survey):
    assert stated_survey(Dataset(source="a.tif", **keys)) == InputSurvey(**survey)


@pytest.mark.parametrize(
    "keys",
    [
        {"repair": True},
        {"alignment": {"method": "shift", "transforms": "a.json"}},
        {"alignment": {"method": "check"}},
        {"slice_thickness": 1},
        {"images": False},
    ],
)
def test_key_about_slices_keeps_a_denoised_dataset_a_volume(keys):
    restorations = [{"dataset": "a", "model": "emdiffuse-n"}]
    dataset = project({"instrument": None, "voxel_size": CUBES} | keys, restorations=restorations).datasets[
        "a"
    ]
    assert not dataset.images


def test_dataset_is_a_volume_if_any_restoration_needs_one():
    restorations = [{"dataset": "a"}, {"dataset": "a", "model": "emdiffuse-n"}]
    config = project({"instrument": None, "float32": False}, restorations=restorations)
    assert (config.datasets["a"].images, config.datasets["a"].float32) == (False, False)
    assert config.requests["a/restorer"].dataset.alignment.method == "if-needed"


def test_both_sides_of_a_calibration_get_the_same_steps():
    others = {
        "iso": {"source": "iso.tif", "voxel_size": CUBES},
        "thin": {"keep_every": {"dataset": "iso", "factor": 4}},
    }
    item = {"model": "vemdiffuse", "sampler": {"uncertainty": True}}
    restorations = [{"dataset": "a", "calibration": {"dataset": "thin"}, **item}, {"dataset": "thin", **item}]
    calibrated, reference = project(others=others, restorations=restorations).restorations
    assert (calibrated.sampler, calibrated.denoiser) == (reference.sampler, reference.denoiser)


def compared(start=None, more=(), **item):
    models = GAPS | {"own": OWN["own"] | {"training": {"init_from": start}}}
    restoration = {"dataset": "a", "model": "own", **item}
    return project(models=models, restorations=[restoration, *more])


@pytest.mark.parametrize("start", [None, "gaps", "vemdiffuse@5"])
def test_trained_model_falls_back_on_the_pretrained_one_whatever_its_start(start):
    config = compared(start, [{"dataset": "a", "model": "gaps"}], denoiser="emdiffuse-n")
    assert config.requests["a/own"].fallbacks == (("own", "vemdiffuse"),)


def test_model_whose_result_another_restoration_reads_has_no_fallback():
    models = {"own": {"task": "emdiffuse-n", "datasets": ["scans"]}}
    pairs = {"scans": {"pairs": {"folder": "scans"}}}
    denoising = {"dataset": "a", "model": "own"}
    filling = {"dataset": "a", "model": "linear", "real_slices": "own"}
    assert project(others=pairs, models=models, restorations=[denoising]).requests["a/own"].fallbacks
    chained = project(others=pairs, models=models, restorations=[denoising, filling])
    assert not chained.requests["a/own"].fallbacks


def test_scored_restoration_uses_the_model_that_it_names():
    restoration = {"dataset": "a", "model": "own", "truth": "iso"}
    others = {"iso": {"source": "iso.tif", "voxel_size": CUBES}, "b": {"source": "b.tif"}}
    models = {"own": OWN["own"] | {"datasets": ["b"]}}
    config = project(others=others, models=models, restorations=[restoration])
    assert not config.compares_models(config.restorations[0])


def test_model_that_starts_from_a_trained_one_must_beat_the_pretrained_one():
    models = OWN | {"next": OWN["own"] | {"training": {"init_from": "own"}}}
    config = project(models=models, restorations=[{"dataset": "a", "model": "next"}])
    assert config.requests["a/next"].fallbacks == (("next", "vemdiffuse"),)


def test_rows_of_a_sheet_get_the_same_model_even_if_one_has_a_truth(tmp_path):
    (tmp_path / "sheet.csv").write_text("name,source,truth\nb,b.tif,iso\nc,c.tif,\n")
    config = project(
        others={"iso": {"source": "iso.tif", "voxel_size": CUBES}},
        sheet=str(tmp_path / "sheet.csv"),
        models=OWN,
        restorations=[{"dataset": "*", "model": "own"}],
    )
    assert [config.requests[f"{row}/own"].fallbacks for row in "bc"] == [(("own", "vemdiffuse"),)] * 2


@pytest.mark.parametrize("keys", [{}, {"voxel_size": [5, 5, 5]}])
def test_isotropic_volume_is_checked_wherever_its_voxel_size_is_stated(keys):
    dataset = {"source": "cell.tif", "instrument": "fib-sem"} | keys
    project = complete_config(Config(datasets={"cell": dataset}))
    assert project.is_checked(project.restorations[0])
