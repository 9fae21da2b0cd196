"""`init` takes a folder of matching images for what its owner means by it."""

from pathlib import Path

import numpy as np
import pytest
import tifffile
from pair_folders import find_training_pairs
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.pairs.layouts import dataset_pairs, find_fields
from emdiffuse.acquisition.pairs.words import find_test_names
from emdiffuse.config import read_config
from emdiffuse.config.instruments import Instrument
from emdiffuse.imaging.matching import rescale_image
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.creation.proposal import GivenModel
from emdiffuse.runtime.errors import DataError


def field(number, side=96):
    values = gaussian_filter(np.random.default_rng(number).normal(size=(side, side)), 2)
    return 128 + 25 * values / values.std()


def save(name, image, noise=0):
    values = image + np.random.default_rng(list(name.encode())).normal(0, noise, image.shape)
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(name, values.round().clip(0, 255).astype(np.uint8))


def save_pairs(form, numbers=range(3), zoom=1):
    for number in numbers:
        save(form.format(role="noisy", n=number), rescale_image(field(number, 96 * zoom), 1 / zoom), 10)
        save(form.format(role="clean", n=number), field(number, 96 * zoom), 1)


def save_detectors(form, names, noises=(12, 3)):
    for z in range(5):
        for name, noise in zip(names, noises, strict=True):
            save(form.format(role=name, z=z), 0.7 * field(9) + 0.3 * field(z), noise)


def project(*raw, **options):
    initialise(Path(), InitOptions(raw, ((4, 4, 4),), **options))
    return read_config(Path("config.yaml"))


def files_of(config, *datasets):
    return {file for name in datasets for file in dataset_pairs(config.datasets[name]).files()}


@pytest.mark.parametrize(
    ("form", "names", "noises"),
    [
        pytest.param("run/{role}/slice_{z}.tif", ("ESB", "SE2"), (12, 3), marks=pytest.mark.exhaustive),
        pytest.param("run/{role}/slice_{z}.tif", ("BSD", "InLens"), (8, 8), marks=pytest.mark.exhaustive),
        ("run/s{z}_{role}.tif", ("ch0", "ch1"), (12, 3)),
        ("run/{role}/slice_{z}.tif", ("upper", "lower"), (12, 3)),
    ],
)
def test_two_detectors_are_pairs_only_on_request(form, names, noises, caplog):
    caplog.set_level("INFO")
    save_detectors(form, names, noises)
    options = InitOptions(("run",), ((4, 4, 4),), instrument=(Instrument("fib-sem"),))
    if names == ("upper", "lower"):  # which may as well be two specimens
        assert {data.name for data in initialise(Path("volumes"), options).restored} == set(names)
        assert "roles" in caplog.text
    else:
        with pytest.raises(DataError, match="two detectors"):
            initialise(Path("volumes"), options)
    assert project("run", roles=names).datasets["run"].pairs.roles == names


def test_configuration_may_still_pair_two_detectors():
    save_detectors("run/{role}/slice_{z}.tif", ("ESB", "SE2"))
    assert find_fields(Path("run")).roles == ("ESB", "SE2")


@pytest.mark.parametrize(("names", "doubted"), [(("fast", "slow"), False), (("upper", "lower"), True)])
def test_slices_that_were_scanned_twice_are_doubted_only_without_telling_names(names, doubted, caplog):
    save_detectors("run/{role}/slice_{z}.tif", names)
    assert find_training_pairs(Path("run")).roles == names
    assert ("two detectors" in caplog.text) == doubted


def test_pairs_of_each_detector_are_found():
    for detector in ("BSE", "SE"):
        for number in range(2):
            save(f"run/{detector}/fast/{number}.tif", field(number), 20 if detector == "BSE" else 10)
            save(f"run/{detector}/slow/{number}.tif", field(number), 4 if detector == "BSE" else 2)
    assert find_training_pairs(Path("run")).roles == ("fast", "slow")


@pytest.mark.parametrize(
    ("form", "raw"),
    [
        ("data/{part}/{{role}}/{{n}}.tif", ["data"]),
        pytest.param("data/{{role}}/{part}/{{n}}.tif", ["data"], marks=pytest.mark.exhaustive),
        pytest.param("data/{{role}}/{part}_{{n}}.tif", ["data"], marks=pytest.mark.exhaustive),
        pytest.param(
            "data/{part}/{{role}}/{{n}}.tif", ["data/test", "data/train"], marks=pytest.mark.exhaustive
        ),
    ],
)
def test_own_test_data_are_scored_and_not_trained_on(form, raw):
    save_pairs(form.format(part="train"))
    save_pairs(form.format(part="test"), (3, 4))
    config = project(*raw)
    assert files_of(config, *config.models["denoise"].datasets) == _files_with("train")
    assert files_of(config, *(item.dataset for item in config.restorations)) == _files_with("test")


def _files_with(word):
    return {str(path) for path in Path("data").rglob("*.tif") if word in str(path)}


def test_only_telling_names_are_kept_for_testing():
    assert find_test_names(["a/1", "TestSet/1", "a/val/2"]) == {"TestSet/1": "TestSet", "a/val/2": "a/val"}
    assert not find_test_names(["testis/1", "liver/dose_test_1", "contest/1"])
    assert not find_test_names(["train_val/1", "train/1"])
    assert not find_test_names(["test/1", "test/2"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "scans"),
    [
        ("data/{scan}/{n}.tif", ("A", "B")),
        ("data/{scan}/{n}.tif", ("A", "B", "C")),
        ("data/f{n}-{scan}.tif", "ab"),
    ],
)
def test_equally_noisy_scans_predict_each_other(form, scans):
    for number in range(3):
        for scan in scans:
            save(form.format(scan=scan, n=number), field(number), 10)
    config = project("data")
    assert len(config.datasets["data"].pairs.scans) == len(scans) and config.learns_from_noisy("denoise")
    assert len(files_of(config, "data")) == 3 * len(scans)
    assert len(config.restorations) == 3


@pytest.mark.exhaustive
def test_means_of_scans_in_one_folder_are_restored_by_a_given_model():
    for number, scan in np.ndindex(2, 2):
        save(f"data/f{number}-{'ab'[scan]}.tif", field(number), 10)
    assert len(project("data", model=GivenModel("emdiffuse-n", "emdiffuse-n")).restorations) == 2


@pytest.mark.parametrize(
    ("blur", "noises", "warning"),
    [(0, (15, 2), None), (0, (2, 15), "far noisier"), (0, (10, 10), "as noisy"), (1.5, (0, 3), None)],
)
def test_named_sides_are_checked(blur, noises, warning, caplog):
    for number in range(2):
        save(f"data/a/{number}.tif", gaussian_filter(field(number), blur), noises[0])
        save(f"data/b/{number}.tif", field(number), noises[1])
    project("data", roles=("a", "b"))
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert len(warnings) == bool(warning) and all(warning in text for text in warnings)


def test_inputs_with_finer_pixels_are_refused():
    save_pairs("data/{role}/{n}.tif", zoom=2)
    with pytest.raises(DataError, match=r"larger pixels.*\['noisy', 'clean'\]"):
        project("data", roles=("clean", "noisy"))


@pytest.mark.parametrize(
    "raw", [pytest.param(["data/dwell", "data/zoom"], marks=pytest.mark.exhaustive), ["data"]]
)
def test_each_kind_of_pairs_trains_its_own_model(raw):
    save_pairs("data/dwell/{role}/{n}.tif")
    save_pairs("data/zoom/{role}/{n}.tif", zoom=2)
    config = project(*raw)
    for name, task, word in (("denoise", "emdiffuse-n", "dwell"), ("sharpen", "emdiffuse-r", "zoom")):
        model = config.models[name]
        (scored,) = (item for item in config.restorations if item.model == name)
        trained, tested = files_of(config, *model.datasets), files_of(config, scored.dataset)
        assert model.task == task and trained.isdisjoint(tested) and trained | tested == _files_with(word)
        assert [config.models[item.model].weights for item in config.beside(scored)] == [task]


def test_series_with_two_magnifications_trains_two_models():
    for number in range(2):
        wide = field(number, 192)
        save(f"data/{number}/Brain__2w_01.tif", rescale_image(wide, 0.5), 3)
        save(f"data/{number}/Brain__4w_04.tif", wide[48:144, 48:144], 10)
        save(f"data/{number}/Brain__4w_09.tif", wide[48:144, 48:144], 1)
    config = project("data")
    scales = {
        name: config.datasets[model.datasets[0]].pairs.scale
        for name, model in config.models.items()
        if model.datasets
    }
    assert scales == {"denoise": 1, "sharpen": 2}
