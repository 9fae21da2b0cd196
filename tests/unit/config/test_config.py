# ruff: noqa: E501  (a table of mistakes, one a line)
"""The configuration: valid values, and one sentence that names the key for every mistake."""

import contextlib
import copy
import inspect
import re
import unicodedata
from fractions import Fraction
from pathlib import Path

import jsonschema
import pytest
import yaml

from emdiffuse.config import Config, Sampler, anisotropy_factor, json_schema, validate
from emdiffuse.config.settings import parse
from emdiffuse.models.description import ModelDescription
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.provenance import digest

ROOT = Path(__file__).parents[3]
DEMO = yaml.safe_load((ROOT / "config/demo-train.yaml").read_text())


@pytest.fixture(scope="module", autouse=True)
def _beside_empty_samples(tmp_path_factory):
    with contextlib.chdir(tmp_path_factory.mktemp("run")):
        Path("samples/islet/pairs").mkdir(parents=True)
        for dataset in DEMO["datasets"].values():
            if "source" in dataset:
                Path(dataset["source"]).touch()
        yield


def changed(path, value):
    """Return the demo configuration with one key set (or, with ..., removed)."""
    config = copy.deepcopy(DEMO)
    *parents, last = path
    node = config
    for key in parents:
        node = node[key]
    if value is ...:
        del node[last]
    else:
        node[last] = value
    return config


def test_demo_is_valid_and_its_factor_is_six():
    config = validate(DEMO)
    assert config.voxel_size("specimen_test_60nm") == (60, 10, 10)
    assert config.truth(config.restorations[0]) == "specimen_test"


VOXEL = ("datasets", "specimen_test", "voxel_size")
MISTAKES = {
    "unknown section": (("dataset",), {}, "config: dataset: .*'datasets'"),
    "unknown key": (("models", "gap6", "training", "learning_rat"), 1, "models.gap6.training.learning_rat: .*'learning_rate'"),
    "missing key": (("models", "gap6", "factor"), ..., "models.gap6: `factor`.*missing"),
    "wrong type": (("models", "gap6", "training", "steps"), "many", "models.gap6.training.steps: .*'many'"),
    "levels of the mean": (("models", "gap6", "network"), {"mean": {"multipliers": [1] * 5}}, "network: `mean.multipliers`"),
    "not positive": (("models", "gap6", "training", "learning_rate"), -1, "learning_rate: .*-1"),
    "missing file": (("datasets", "specimen_test", "source"), "nowhere.tif", "datasets.specimen_test.source: .*'nowhere.tif'"),
    "wrong unit": ((*VOXEL, "unit"), "pixel", "datasets.specimen_test.voxel_size.unit: .*nanometer.*'pixel'"),
    "a section as a list": ((*VOXEL[:2], "raw"), [20, 5, 5], r"raw: .*a list; write \{shape: \.\.\., dtype: \.\.\.\}"),
    "dataset as a path": (("datasets", "liver"), "raw/liver", r"datasets.*liver: .*; write \{source: raw/liver\}"),
    "sheet as the datasets": (("datasets",), "samples.csv", "datasets: .*under `sheet`.*'samples.csv'"),
    "zero voxel": ((*VOXEL, "z"), 0, "datasets.specimen_test.voxel_size.z: .*0"),
    "no voxel size": (("datasets", "specimen_test"), {"source": "bare.raw"}, "datasets.specimen_test: `voxel_size`"),
    "a unit that is missing": (VOXEL, {"z": 0.03, "y": 0.004, "x": 0.004}, "specimen_test.voxel_size: .*0.004 nm.*`unit`"),
    "an empty crop": (("datasets", "specimen_test", "crop"), {"z": [4, 4]}, "specimen_test.crop: z: .4, 4."),
    "a channel of what has no source": (("datasets", "specimen_test_60nm", "channel"), 1, "specimen_test_60nm: `channel`"),
    "rectangular pixels": ((*VOXEL, "x"), 12, "datasets.specimen_test.voxel_size: .*square"),
    "isotropic input": (("restorations", 0, "dataset"), "specimen_test", "restorations.0.dataset: .*factor\\D+1,"),
    "overlapping slices": ((*VOXEL, "z"), 1.25, "restorations.0.dataset: .*factor\\D+0.75"),
    "huge factor": ((*VOXEL, "z"), 100, "restorations.0.dataset: .*factor\\D+60"),
    "impossible model factor": (("models", "gap6", "factor"), 1, "models.gap6.factor: .*2.*1"),
    "fractional keep": (("datasets", "specimen_test_60nm", "keep_every", "factor"), 2.5, "keep_every.factor: .*2.5"),
    "unknown dataset": (("restorations", 0, "dataset"), "other", "restorations.0.dataset: .*'other'.*specimen_test"),
    "unknown model": (("restorations", 0, "model"), "other", "restorations.0.model: .*'other'.*gap6"),
    "unknown origin": (("datasets", "specimen_test_60nm", "keep_every", "dataset"), "other", "specimen_test_60nm.keep_every.dataset: .*'other'"),
    "unknown training data": (("models", "gap6", "datasets"), ["other"], "models.gap6.datasets: .*'other'"),
    "trained on the test": (("models", "gap6", "datasets"), ["specimen_test"], "restorations.0: .*'gap6'.*trained.*'specimen_test'"),
    "trained on the test file": (("datasets", "specimen_train", "source"), "samples/fib.tif", "restorations.0: .*'gap6'.*trained.*'specimen_test'"),
    "tile too small": (("restorations", 0, "tiling", "tile"), 32, "tiling: `tile`"),
    "unknown sampler": (("restorations", 0, "sampler"), {"name": "euler"}, "sampler.name: .*'euler'"),
    "odd name": (("models",), {"a{b}": DEMO["models"]["gap6"]}, "models.a{b}: .*'a_b'"),
    "not a mapping": (("datasets",), [1], "datasets: "),
    "weights and training": (("models", "gap6", "weights"), "samples", "models.gap6: `datasets`.*`weights`.*remove"),
    "neither weights nor data": (("models", "gap6", "datasets"), ..., "models.gap6: `datasets`.*missing"),
    "weights in a folder of something else": (("models", "denoise_specimen"), {"task": "emdiffuse-n", "weights": "samples"}, "weights: 'samples'.*model.json"),
    "weights from nowhere": (("models", "denoise_specimen"), {"task": "emdiffuse-n", "weights": "no.pth"}, "models.denoise_specimen.weights: .*'no.pth'"),
    "LPIPS without weights": (("lpips",), "no.pth", "config: lpips: .*'no.pth'"),
    "begun from nothing": (("models", "denoise", "training", "init_from"), "nothing", "models.denoise.training.init_from: 'nothing'"),
    "begun from itself": (("models", "denoise_specimen", "training", "init_from"), "denoise", "training.init_from: .*itself"),
    "begun from another network": (("models", "denoise_specimen", "network"), {"channels": 16}, "init_from: 'denoise_specimen'.*network"),
    "blocks of other levels": (("models", "gap6", "network"), {"blocks": [2, 3]}, "models.gap6.network: `blocks`"),
    "blocks of a published level": (("models", "gap6", "network"), {"architecture": "unet", "blocks": [2, 2, 2, 2]}, "models.gap6.network: `blocks`"),
    "begun from what it is tested on": (("datasets", "specimen_noisy", "degrade", "dataset"), "islet_test_clean", "'denoise'.*trained.*'islet_test_clean'"),
    "degraded of nothing": (("datasets", "specimen_noisy", "degrade", "dataset"), "specimen_test_60nm", "specimen_noisy.degrade.dataset: .*'specimen_test_60nm'"),
    "pairs as images": (("datasets", "specimen_test_coarse", "images"), False, "'specimen_test_coarse'.*`images: true`"),
    "learned from the truth": (("models", "gap6", "datasets"), ["specimen_train", "specimen_test"], "restorations.0: .*'gap6'.*trained.*'specimen_test'"),
    "axes of images": (("models", "denoise", "patches", "axes"), ["x"], "denoise: `patches.axes`"),
    "a scan named twice": (("datasets", "x"), {"pairs": {"folder": "samples", "scans": ["a", "A"]}, "voxel_size": {"z": 1, "y": 1, "x": 1}}, "x.pairs: `scans`.*twice"),
    "a second scan of gaps": (("restorations", 1, "second_scan"), "islet_test_noisy", "restorations.1.second_scan: .*emdiffuse-n"),
    "a second scan of nothing": (("restorations", 1, "second_scan"), "other", "restorations.1.second_scan: .*'other'"),
    "a size no voxel has": (VOXEL, {"z": 1e-320, "y": 1e-320, "x": 1e-320, "unit": "nanometer"}, "specimen_test.voxel_size: .*implausible"),
    "four sides": (VOXEL, [60, 10, 10, 1], "voxel_size: .*Z,Y,X"),
    "a mapping for a list": (("restorations",), {"dataset": "a"}, "restorations: .*list.*mapping"),
    "an empty source": (("datasets", "specimen_train", "source"), "", "specimen_train.source: "),
    "a name that is too long": (("models",), {"x" * 90: DEMO["models"]["gap6"]}, "models.x+: .*80"),
    "names that differ in case alone": (("datasets", "SPECIMEN_test"), DEMO["datasets"]["specimen_test"], "datasets.*'specimen_test'.*'SPECIMEN_test'"),
    "task of another day": (("models", "gap6", "task"), "vemdiffuse-z", "models.gap6.task: .*'vemdiffuse-z'"),
}  # fmt: skip


@pytest.mark.parametrize("name", MISTAKES)
def test_config_error_names_the_key(name):
    path, value, message = MISTAKES[name]
    with pytest.raises(ConfigError, match=message) as caught:
        validate(changed(path, value))
    assert "\n" not in str(caught.value)


def test_unknown_key_in_a_member_of_a_union_is_corrected():
    with pytest.raises(ConfigError, match=r"network\.chanels: .*'channels'"):
        parse(ModelDescription, {"task": "emdiffuse-n", "network": {"architecture": "native", "chanels": 8}})


def test_text_that_is_not_yaml_is_refused():
    with pytest.raises(ConfigError, match=r"settings: .*YAML"):
        parse(Config, "{a: [", "settings")


def test_units_are_converted():
    config = validate(changed(VOXEL, {"z": 0.01, "y": 0.01, "x": 0.01, "unit": "micrometer"}))
    assert config.voxel_size("specimen_test") == pytest.approx((10, 10, 10))


def test_model_may_train_on_the_kept_slices():
    config = validate(DEMO)
    assert config.truth(config.restorations[1]) == "specimen_test"
    assert config.models["lateral6"].datasets == ("specimen_test_60nm",)


def test_dataset_may_have_several_restorations():
    config = validate(DEMO)
    first, second, *others = config.restorations
    (shipped,) = (item for item in others if item.model == "vemdiffuse")
    assert config.beside(first) == [second, shipped] and config.beside(second) == [first, shipped]
    assert not any(first in config.beside(other) for other in others if other is not shipped)
    apart = validate(changed(("restorations", 0, "truth"), "islet_test_clean"))
    assert apart.beside(apart.restorations[0]) == [], "another truth"


def test_one_model_restores_a_dataset_twice_if_one_restoration_has_a_name():
    first = DEMO["restorations"][0]
    second = {**first, "sampler": {"texture": 1}}
    with pytest.raises(ConfigError, match=r"restorations\.1: .* listed twice; .* a `name`"):
        validate({**DEMO, "restorations": [first, second]})
    config = validate({**DEMO, "restorations": [first, {**second, "name": "sample"}]})
    mean, sample = config.restorations
    assert (mean.label, sample.label) == (first["model"], "sample")
    assert config.beside(mean) == [sample]
    assert "name" not in mean.model_dump(), "an unused key changes no hash"


def test_self_supervised_model_may_restore_its_training_data_without_samples():
    scans = {
        "source": "samples/islet/calibration.tif",
        "images": True,
        "voxel_size": {"z": 4, "y": 4, "x": 4},
    }
    item = {"dataset": "scans", "model": "own"}
    values = {
        "datasets": {"scans": scans, "clean": {**scans, "source": "samples/islet/test.tif"}},
        "models": {"own": {"task": "emdiffuse-n", "datasets": ["scans"]}},
        "restorations": [{**item, "truth": "clean"}],
    }
    config = validate(values)
    assert config.learns_from_noisy("own") and config.truth(config.restorations[0]) == "clean"
    for sampler in ({"samples": 2}, {"steps": 4}, {"texture": 0.5}):
        with pytest.raises(ConfigError, match=r"restorations.0.sampler: 'own'.*noisy"):
            validate({**values, "restorations": [{**item, "sampler": sampler}]})
    with pytest.raises(ConfigError, match=r"restorations.0: .*'own'.*trained.*'scans'"):
        validate({**values, "restorations": [{**item, "truth": "scans"}]})


def test_model_may_have_existing_weights(tmp_path):
    for name in ("model.json", "model.safetensors"):
        (tmp_path / name).touch()
    given = {"task": "emdiffuse-n", "weights": str(tmp_path)}
    config = validate(changed(("models", "denoise_specimen"), given))
    assert config.models["denoise_specimen"].datasets == ()
    assert parse(Config, config.canonical()) == config, "what a stage is given is what was read"


def test_degraded_dataset_derives_its_properties():
    config = validate(DEMO)
    assert config.voxel_size("specimen_test_coarse") == (10, 20, 20)
    assert config.voxel_size("specimen_coarse") == (10, 10, 10)  # of pairs: that of the clean images
    assert config.truth(config.restorations[3]) == "specimen_test"
    assert config.lineage("denoise") == ["denoise", "denoise_specimen"]


def test_factors_are_exact():
    assert anisotropy_factor((45, 8, 8)) == Fraction(45, 8)
    assert anisotropy_factor((0.03, 0.005, 0.005)) == 6


def test_hash_depends_on_values_but_not_their_order():
    demo, other = validate(DEMO), validate(changed(("models", "gap6", "training", "learning_rate"), 2e-3))
    assert digest(demo) == digest(validate(dict(reversed(DEMO.items())))) != digest(other)


def test_every_key_has_a_description():
    schema = json_schema()
    for name, section in {"Config": schema, **schema["$defs"]}.items():
        for key, facts in section["properties"].items():
            assert facts.get("description") or facts.get("$ref"), f"{name}.{key} has no description"


def calibrated(**changes):
    """Return the demo with a second place for calibrating its gaps, and some keys changed."""
    config = copy.deepcopy(DEMO)
    config["datasets"] |= {
        "other": {"source": "samples/fib_other.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
        "thin": {"keep_every": {"dataset": "other", "factor": 6}},
    }
    config["models"]["gap6"]["datasets"] = ["apart"]
    config["datasets"]["apart"] = {
        "source": str(ROOT / "docs/figures/tensorboard.png"),
        "voxel_size": {"z": 1, "y": 1, "x": 1},
    }
    sampler = {"steps": 4, "samples": 4}
    first = {
        "dataset": "specimen_test_60nm",
        "model": "gap6",
        "sampler": sampler,
        "calibration": {"dataset": "thin"},
    }
    second = {"dataset": "thin", "model": "gap6", "sampler": sampler | {"seed": 7}}
    config["restorations"] = [first | changes.get("first", {}), second | changes.get("second", {})]
    return config


def denoised(**changes):
    """Return the demo with gaps filled between denoised slices, and some keys of both restorations changed."""
    config = copy.deepcopy(DEMO)
    first = {"dataset": "specimen_test_60nm", "model": "denoise_specimen"}
    second = {"dataset": "specimen_test_60nm", "model": "gap6", "denoiser": "denoise_specimen"}
    config["restorations"] = [first | changes.get("first", {}), second | changes.get("second", {})]
    return config


def test_slices_of_a_volume_may_be_denoised_first():
    """A degraded dataset has no ground truth if its pixels differ from those of the whole volume."""
    config = validate(denoised())
    assert [config.truth(item) for item in config.restorations] == [None, "specimen_test"]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"second": {"denoiser": "nothing"}}, "1.denoiser: .*'nothing'.*gap6"),
        ({"second": {"denoiser": "lateral6"}}, "1.denoiser: 'lateral6'.*emdiffuse-n"),
        (
            {"second": {"sampler": {"steps": 4, "samples": 2}, "calibration": {"dataset": "specimen_train"}}},
            "restorations.1: `calibration`.*`denoiser`",
        ),
    ],
)
def test_invalid_denoisers_are_refused(changes, message):
    with pytest.raises(ConfigError, match=message) as caught:
        validate(denoised(**changes))
    assert "\n" not in str(caught.value)


def test_denoiser_must_not_train_on_the_truth():
    config = denoised()
    config["datasets"]["specimen_noisy"]["degrade"]["dataset"] = "specimen_test"
    with pytest.raises(ConfigError, match=r"'gap6'.*'denoise_specimen'.*trained.*'specimen_test'"):
        validate(config)


def test_restoration_resolves_its_calibration_data():
    config = validate(calibrated())
    assert config.calibrated_on(config.restorations[0]) is config.restorations[1]
    assert config.calibrated_on(config.restorations[1]) is None


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"first": {"calibration": {"dataset": "apart"}}}, "0.calibration.dataset: 'apart'.*'gap6'"),
        ({"first": {"calibration": {"dataset": "specimen_test_60nm"}}}, "0.calibration.dataset: 'specimen_test_60nm'.*other"),
        ({"second": {"sampler": {"steps": 2, "samples": 4}}}, "'thin'.*`sampler`"),
        ({"first": {"sampler": {"steps": 4}}}, "`calibration`.*`sampler.samples`"),
        ({"first": {"sampler": {"samples": 4, "texture": 0.5}}}, "`calibration`.*`sampler.texture`"),
        ({"second": {"denoiser": "denoise"}}, "'thin'.*`denoiser`"),
        ({"first": {"calibration": {"dataset": "thin", "alpha": 1}}}, "calibration.alpha: "),
    ],
)  # fmt: skip
def test_invalid_calibration_is_refused(changes, message):
    with pytest.raises(ConfigError, match=message) as caught:
        validate(calibrated(**changes))
    assert "\n" not in str(caught.value)


def test_restorations_with_colliding_log_paths_are_refused():
    config = copy.deepcopy(DEMO)
    first = config["restorations"][0]
    dataset, model = first["dataset"], first["model"]
    config["datasets"][f"{dataset}-x"] = config["datasets"][dataset]
    config["models"][f"x-{model}"] = config["models"][model]
    config["restorations"] = [{**first, "model": f"x-{model}"}, {**first, "dataset": f"{dataset}-x"}]
    with pytest.raises(ConfigError, match=f"restorations: '{dataset}/x-.*'{dataset}-x/.*log"):
        validate(config)


@pytest.mark.exhaustive
def test_schema_follows_its_standard():
    jsonschema.Draft202012Validator.check_schema(json_schema())


@pytest.fixture(scope="module")
def schema_validator():
    return jsonschema.Draft202012Validator(json_schema())


@pytest.mark.parametrize(
    "name",
    ["denoise v1.2", "modèle", "mode\u0300le", "-5deg", "mon volume", "(1) #2 + b", "हिन्दी", "組織", "-"],
)
def test_everyday_names_are_accepted(schema_validator, name):
    thinned = {"keep_every": {"dataset": name, "factor": 2}}
    config = {"datasets": {name: DEMO["datasets"]["specimen_train"], "thinned": thinned}}
    schema_validator.validate(config)
    accepted = validate(config)
    assert accepted.datasets["thinned"].keep_every.dataset == unicodedata.normalize("NFC", name)
    assert accepted.datasets["thinned"].keep_every.dataset in accepted.datasets


@pytest.mark.parametrize(
    "name", [" a", "a ", "", ".a", "..", "a/b", "a\\b", "a\nb", "a\n", "{a}", "it's", "a,b", "a=b", "50%", "a*"]
)  # fmt: skip
def test_unsafe_name_is_refused_with_a_suggestion(name):
    def named(name):
        return {"datasets": {name: DEMO["datasets"]["specimen_train"]}}

    with pytest.raises(ConfigError, match=r"config: datasets") as caught:
        validate(named(name))
    proposed = re.search("'([^']+)', but", str(caught.value))[1]
    assert proposed in validate(named(proposed)).datasets


def test_section_shows_its_keys_in_its_signature_before_it_is_used():
    class Unused(Sampler):
        extra: int = 0

    assert list(inspect.signature(Unused).parameters) == [*Sampler.model_fields, "extra"]
