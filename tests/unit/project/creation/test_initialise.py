"""What `init` asks, completes and warns of, and the project that it then writes for small files."""

import sys
from fractions import Fraction
from pathlib import Path

import pytest
import simulated
import tifffile
import yaml

from emdiffuse.config import read_config
from emdiffuse.config.instruments import Instrument
from emdiffuse.models import devices
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError

DENOISER = GivenModel("emdiffuse-n", "emdiffuse-n")
LINEAR = GivenModel("linear", "vemdiffuse-i")
THICK = (40, 10, 10)
CUBIC = (10, 10, 10)


@pytest.fixture(autouse=True)
def _files(caplog):
    """Two stacks and an image, which state no voxel size."""
    caplog.set_level("INFO", "emdiffuse")
    tifffile.imwrite("a.tif", simulated.tissue()[:20:4, :32, :32])
    tifffile.imwrite("b.tif", simulated.tissue()[:20:4, 32:64, :32])
    tifffile.imwrite("image.tif", simulated.tissue()[0, :32, :32])


def init(*raw, ask=None, model=LINEAR, **options):
    """Write a project, and return its datasets."""
    initialise(Path(), InitOptions(raw, model=model, **options), ask)
    return read_config("config.yaml").datasets


def size_of(dataset):
    size = dataset.voxel_size
    return size.z, size.y, size.x


def answering(*answers):
    remaining = list(answers)
    return lambda question, default: remaining.pop(0)


@pytest.mark.parametrize(
    "choice", [{"train": True}, {"task": "emdiffuse-n"}, {"recipe": "x"}, {"minutes": 2}]
)
def test_each_training_option_asks_for_training(choice):
    assert InitOptions(("a",), **choice).trains
    assert not InitOptions(("a",), model=LINEAR).trains


@pytest.mark.parametrize(("is_thick", "thickness"), [("yes", 1), ("n", 0)])
def test_missing_facts_are_asked_for_until_the_answers_are_valid(is_thick, thickness):
    datasets = init("a.tif", ask=answering("perhaps", "volume", "large", "40,10,10", is_thick))
    assert size_of(datasets["a"]) == THICK
    assert (datasets["a"].slice_thickness or 0) == thickness


def test_slices_may_turn_out_to_be_separate_images():
    assert init("a.tif", model=DENOISER, ask=answering(" I "))["a"].images


@pytest.mark.parametrize(
    ("raw", "options"),
    [
        ("a.tif", {"sizes": (THICK,), "instrument": (Instrument("fib-sem"),)}),
        ("a.tif", {"sizes": (THICK,), "thickness": (0.5,)}),
        ("a.tif", {"sizes": (THICK,), "model": DENOISER}),
        ("image.tif", {"model": DENOISER}),
    ],
)
def test_nothing_is_asked_that_is_stated_or_does_not_matter(raw, options):
    assert len(init(raw, ask=pytest.fail, **options)) == 1


def test_without_a_terminal_a_missing_size_is_an_error():
    with pytest.raises(EmdiffuseError, match=r"a\.tif.*voxel.size"):
        init("a.tif")
    assert not Path("config.yaml").exists()


def test_option_is_given_once_for_all_sources_or_once_for_each():
    with pytest.raises(ConfigError, match="--voxel-size"):
        init("a.tif", "b.tif", "image.tif", sizes=(THICK, THICK))
    datasets = init("a.tif", "b.tif", sizes=(THICK, (30, 5, 5)), thickness=(0.5,))
    assert [size_of(datasets[name]) for name in "ab"] == [THICK, (30, 5, 5)]
    assert [datasets[name].slice_thickness for name in "ab"] == [0.5, 0.5]
    assert Path("datasets.tsv").exists()


@pytest.mark.parametrize(("width", "is_resampled"), [(10.001, False), (12, True)])
def test_rectangular_pixels_are_resampled(width, is_resampled):
    dataset = init("a.tif", sizes=((40, 10, width),))["a"]
    assert (dataset.square_pixels, size_of(dataset)) == (is_resampled, (40, 10, width))


@pytest.mark.parametrize(
    ("name", "option"),
    [
        ("roles", {"roles": ("x", "y")}),
        ("instrument", {"instrument": (Instrument("fib-sem"),)}),
        ("thickness", {"thickness": (1,)}),
        ("factor", {"opening": SourceOptions(factor=Fraction(3))}),
    ],
)
def test_option_that_an_image_cannot_use_is_reported(name, option, caplog):
    init("image.tif", model=DENOISER, **option)
    assert f"`--{name}` has no effect" in caplog.text


def test_options_that_take_effect_on_some_data_are_not_reported(caplog):
    options = {"instrument": (Instrument("sbf-sem"),), "thickness": (1,), "denoiser": DENOISER}
    init("a.tif", "image.tif", sizes=(THICK,), **options)
    assert "no effect" not in caplog.text


def test_data_that_the_model_cannot_use_are_left_out_with_a_warning(caplog):
    assert list(init("a.tif", "b.tif", sizes=(THICK, CUBIC))) == ["a"]
    assert "b.tif: left out" in caplog.text
    assert "a.tif: left out" not in caplog.text


@pytest.mark.parametrize(("thickness", "sheet"), [((), False), ((), True), ((0,), False)])
def test_thin_slices_are_mentioned_only_where_they_are_assumed(thickness, sheet, caplog):
    init("a.tif", sizes=(THICK,), thickness=thickness, sheet=sheet)
    assert ("thin slices are assumed" in caplog.text) == (not thickness)
    assert ("datasets.tsv" in caplog.text) == Path("datasets.tsv").exists() == sheet


def test_model_that_cannot_be_fine_tuned_is_used_unchanged_unless_more_was_asked(caplog):
    too_small = {"model": DENOISER, "train": True}
    with pytest.raises(ConfigError):
        init("image.tif", minutes=1, **too_small)
    with pytest.raises(ConfigError, match=r"image\.tif"):
        init("image.tif", model=None, train=True)
    init("image.tif", **too_small)
    assert "`--train` has no effect" in caplog.text


def test_nearly_isotropic_volume_trains_for_the_stated_factor():
    def train(factor):
        opening = SourceOptions(factor=Fraction(factor))
        options = InitOptions(
            ("block.tif", "a.tif"), ((12, 10, 10), THICK), task="vemdiffuse-i", opening=opening, minutes=7
        )
        return initialise(Path(), options)

    tifffile.imwrite("block.tif", simulated.tissue()[:, :48, :48])
    with pytest.raises(ConfigError, match="at most 12"):  # the limit of the manual
        train(13)
    proposal = train(3)
    assert 3 in proposal.model.factors
    config = read_config("config.yaml")
    assert config.voxel_size("block") == CUBIC and config.models["gaps"].training.minutes == 7
    assert config.voxel_size("a") == THICK


def save_series(folder, images, **options):
    Path(folder).mkdir(parents=True)
    for z, image in enumerate(images):
        tifffile.imwrite(f"{folder}/{z}.tif", image, **options)


def test_factor_makes_a_volume_of_images_that_state_only_their_pixel_size():
    save_series(
        "series", simulated.tissue()[:45:15, :32, :32], resolution=(2e6, 2e6), resolutionunit="CENTIMETER"
    )
    datasets = init("series", model=DENOISER, opening=SourceOptions(factor=Fraction(3)))
    assert size_of(datasets["series"]) == pytest.approx(
        (3 * 5, 5, 5)
    )  # 2 million pixels per cm are 5 nm each


def test_sections_of_a_named_instrument_may_differ_in_size():
    save_series("sections", [simulated.tissue()[z, : 32 + z, :32] for z in range(3)])
    assert list(init("sections", sizes=(THICK,), instrument=(Instrument("serial-sections"),))) == ["sections"]


def test_option_for_images_leaves_the_pairs_among_several_paths_alone(caplog):
    clean = simulated.tissue()[:45:15, :32, :32]
    save_series("pairs/clean", clean)
    save_series("pairs/noisy", simulated.with_noise(clean, 25))
    datasets = init("pairs", "a.tif", model=DENOISER, images=True)
    assert datasets["pairs"].pairs and datasets["a"].images
    assert "no effect" not in caplog.text


def test_invalid_project_is_removed_again():
    before = set(Path().rglob("*.*"))
    with pytest.raises(EmdiffuseError):
        init("a.tif", sizes=(THICK,), thickness=(7,))
    assert set(Path().rglob("*.*")) == before


@pytest.mark.parametrize("option", ["partition", "gpu_partition", "account"])
def test_project_for_a_cluster_needs_its_extra(option, monkeypatch):
    monkeypatch.setitem(sys.modules, "submitit", None)
    with pytest.raises(ConfigError, match=r"\[cluster\]"):
        init("image.tif", cluster=ClusterSettings(**{option: "mine"}))


def profile():
    return yaml.safe_load(Path("profiles/local/profile.yaml").read_bytes())


def install_gpus(monkeypatch, listed, usable):
    monkeypatch.setattr(machine, "gpu_names", lambda: ["Quadro P4000"] * listed)
    monkeypatch.setattr(devices, "usable_gpus", lambda: list(range(usable)))


@pytest.mark.parametrize(("listed", "usable"), [(1, 0), (3, 2)])
def test_only_gpus_that_pytorch_can_use_are_counted(listed, usable, monkeypatch, caplog):
    install_gpus(monkeypatch, listed, usable)
    init("image.tif", model=DENOISER)
    assert profile().get("resources", {}).get("gpu", 0) == usable
    assert ("cannot use the Quadro P4000" in caplog.text) == (usable == 0)


@pytest.mark.slow
def test_gpu_does_not_change_what_is_delivered(specimen, monkeypatch):
    tifffile.imwrite("block.tif", specimen[:18:3])
    options = InitOptions(("block.tif",), ((30, 10, 10),), train=True)
    initialise(Path("cpu"), options)
    install_gpus(monkeypatch, 2, 2)
    initialise(Path("gpu"), options)
    plain, config = (yaml.safe_load(Path(name, "config.yaml").read_bytes()) for name in ("cpu", "gpu"))
    assert config["restorations"] == plain["restorations"]
    assert "init_from" not in config["models"]["gaps"]["training"]  # so it fine-tunes the pretrained model
