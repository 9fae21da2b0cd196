"""What the entries of a configuration imply about each other."""

from pathlib import Path

import pytest
import yaml

from emdiffuse.config.entries import Entries

DATASETS = yaml.safe_load("""
raw: {source: raw.tif, voxel_size: {z: 10, y: 5, x: 4}, square_pixels: true, tissue_mask: mask.tif}
other: {source: other.tif}
third: {source: third.tif}
images: {source: images, images: true}
thin: {keep_every: {dataset: raw, factor: 3}}
few: {keep_every: {dataset: images, factor: 2}}
coarse: {degrade: {dataset: raw, bin: 3}, images: true}
made_pairs: {degrade: {dataset: raw, bin: 4, every: 2}, alignment: {method: warp}}
pairs: {pairs: {folder: p, scale: 3}, voxel_size: 4}
""")
MODELS = yaml.safe_load("""
gaps: {task: vemdiffuse-i, datasets: [raw], factor: 3}
tuned: {task: vemdiffuse-i, datasets: [raw], factor: 3, training: {init_from: gaps}}
lateral: {task: vemdiffuse-a, datasets: [thin], factor: 3, training: {init_from: vemdiffuse}}
denoiser: {task: emdiffuse-n, datasets: [pairs]}
noisy: {task: emdiffuse-n, datasets: [pairs, images]}
""")


def entries(*restorations, models=MODELS, **keys):
    items = [yaml.safe_load(f"{{dataset: {text}}}") for text in restorations]
    return Entries(datasets=DATASETS, models=models, restorations=items, **keys)


@pytest.mark.parametrize(
    ("restoration", "is_decided"),
    [
        ("raw", True),
        ("raw, model: gaps", True),
        ("raw, model: gaps, real_slices: denoiser", False),
        ("thin, model: vemdiffuse", False),
    ],
)
def test_steps_are_decided_for_raw_data(restoration, is_decided):
    config = entries(restoration)
    assert config.is_decided(config.restorations[0]) == is_decided


def test_start_and_kind_of_a_training():
    config = entries()
    starts = [config.model_to_train(name, Path("run")).training.init_from for name in list(MODELS)[:3]]
    assert starts == [None, "run/experiments/gaps/best", "vemdiffuse"]
    assert [name for name in MODELS if config.learns_from_noisy(name)] == ["noisy"]


def test_supporting_datasets_are_trained_on_compared_with_or_derived_from():
    models = {"m": MODELS["tuned"] | {"datasets": ["thin"], "patches": {"sections": ["other"]}}}
    config = entries("few, truth: third", "few, second_scan: coarse", models=models)
    assert config.supporting_datasets() == {"thin", "other", "raw", "images", "third", "coarse"}
    assert config.sections_to_learn("m") == ["other"]


def test_fine_tuned_model_learns_the_raw_sections_that_are_not_evaluated():
    restored = ["other", "raw", "third, truth: raw", "few"]
    config = entries(
        *(f"{text}, model: {name}" for text in restored for name in ("tuned", "gaps", "lateral"))
    )
    assert [config.sections_to_learn(name) for name in ("tuned", "gaps", "lateral")] == [["other"], [], []]
    assert entries("other, model: gaps").sections_to_learn("tuned") == []


@pytest.mark.parametrize(
    ("restoration", "baselines", "stores"),
    [
        ("thin, model: lateral", "gaps-of-raw", ["thin", "raw"]),
        ("thin, model: gaps, real_slices: noisy", "gaps-of-raw-between-noisy", ["raw"]),
        ("coarse, model: noisy", "emdiffuse-n-of-raw", ["coarse", "raw"]),
        ("made_pairs, model: noisy", "emdiffuse-n-of-None", ["made_pairs"]),
        ("pairs, model: noisy", "emdiffuse-n-of-pairs", ["pairs/input", "pairs/truth"]),
        ("other, model: gaps, truth: raw", "gaps-of-raw", ["other", "raw"]),
    ],
)
def test_ground_truth_follows_from_the_dataset_and_the_task(restoration, baselines, stores):
    config = entries("third, model: gaps", restoration, check=True)
    item = config.restorations[1]
    assert (config.baselines(item), config.shown_stores(item)) == (baselines, stores)
    assert config.is_checked(item) == baselines.endswith("None")
    assert not config.but(check=False).is_checked(item)


def test_result_that_another_needs_is_restored_without_its_mask():
    sampler = "model: gaps, sampler: {samples: 2, seed: %s}"
    config = entries(
        "raw, model: noisy",
        "raw, model: gaps, real_slices: noisy",
        "thin, model: gaps, name: mean",
        f"thin, {sampler % 1}",
        f"other, {sampler % 2}, calibration: {{dataset: thin}}",
        "made_pairs, model: noisy",
    )
    masks = [config.restoration_mask(item) for item in config.restorations]
    assert masks == [None, "mask.tif", "mask.tif", None, None, None]


def test_derived_datasets_inherit_from_their_origin():
    config = entries()
    sizes = [config.voxel_size(name) for name in ("raw", "thin", "coarse", "made_pairs", "other")]
    assert sizes == [(10, 4, 4), (30, 4, 4), (10, 12, 12), (10, 4, 4), None]
    assert [name for name in DATASETS if config.holds_images(name)] == ["images", "few", "coarse"]
    assert [config.alignment(name).method for name in ("made_pairs", "pairs")] == ["check", "auto"]


@pytest.mark.parametrize(
    ("task", "datasets", "zoom"),
    [("r", ["pairs"], 3), ("r", ["pairs", "made_pairs"], 4), ("r", ["raw"], None), ("n", ["pairs"], None)],
)
def test_upsampler_is_trained_for_the_largest_scale_of_its_data(task, datasets, zoom):
    config = entries(models={"m": {"task": f"emdiffuse-{task}", "datasets": datasets}})
    assert config.zoom(config.models["m"]) == zoom
