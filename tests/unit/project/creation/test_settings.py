"""The training settings that `init` adds to a proposed model."""

from types import SimpleNamespace

import pytest

from emdiffuse.config import Patches
from emdiffuse.project.creation import settings
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain, TrainingChoices
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError

PUBLISHED = TrainingChoices(recipe="published")
START = GivenModel("../start", "emdiffuse-n", typed="emdiffuse-n")


def data(shape=(9, 600, 600), kind="volume", name="a", spacing=40, **fields):
    return RawData(name, None, name, name, kind, shape, "uint8", (spacing, 10, 10), **fields)


def proposal(task, training, restored=(), **model):
    return ModelProposal(ModelToTrain("m", task, ("a",), **model), tuple(restored), tuple(training))


def recipe(proposed, wish=TrainingChoices(), device="cpu"):  # noqa: B008
    return settings.with_recipe(proposed, wish, device).model.settings


@pytest.fixture(autouse=True)
def _disturbances_show_their_inputs(monkeypatch):
    monkeypatch.setattr(RawData, "open_source", lambda self: SimpleNamespace(voxels=self.name))
    monkeypatch.setattr(settings, "measure_disturbances", lambda *arguments: arguments)


@pytest.mark.parametrize(
    ("wish", "start"),
    [
        (TrainingChoices(), None),
        (TrainingChoices(recipe="fine-tune"), "emdiffuse-n"),
        (TrainingChoices(start=START), "../start"),
    ],
)
def test_denoiser_without_clean_images_is_fine_tuned_only_on_request(wish, start):
    keys = recipe(proposal("emdiffuse-n", [data()], noisy=True), wish)
    assert keys["training"].get("init_from") == start
    assert ("network" in keys) == (start is None)


@pytest.mark.parametrize("noisy", [False, True])
@pytest.mark.parametrize(("shape", "size"), [((9, 384, 500), 128), ((9, 383, 500), 64), ((9, 500, 383), 64)])
def test_patches_on_a_gpu_follow_the_shortest_side(shape, size, noisy):
    proposed = proposal("emdiffuse-n", [data((1, 400, 400)), data(shape)], noisy=noisy)
    keys = recipe(proposed, TrainingChoices(minutes=3), "gpu")
    assert (keys["patches"]["size"], keys["training"]["minutes"]) == (size, 3)


def test_smallest_shape_is_that_with_the_shortest_side():
    shapes = [(1, 90, 90), (9, 50, 900), (9, 900, 60)]
    assert settings.smallest_shape(proposal("emdiffuse-n", map(data, shapes))) == (9, 50, 900)


def test_every_model_gets_a_recipe():
    other = proposal("emdiffuse-r", [data()])
    both = ModelProposal(ModelToTrain("n", "emdiffuse-n", ("a",)), (data(),), other_proposals=(other,))
    parts = settings.with_recipe(both, TrainingChoices(), "cpu").parts
    assert [part.model.settings["training"]["init_from"] for part in parts] == ["emdiffuse-n", "emdiffuse-r"]


@pytest.mark.parametrize(
    ("task", "side", "size"), [("vemdiffuse-i", 48, 48), ("vemdiffuse-i", 47, 32), ("emdiffuse-n", 47, 48)]
)
def test_narrow_isotropic_volume_gets_small_patches(task, side, size):
    assert recipe(proposal(task, [data((99, 99, side))], factors=(4,)))["patches"]["size"] == size


@pytest.mark.parametrize(("thicknesses", "stated"), [((0, 0), 0), ((1, 0.5), [0.5, 1]), ((0, 0.5), [0, 0.5])])
def test_gap_model_learns_the_thickness_and_the_noise_of_what_it_restores(thicknesses, stated):
    restored = [data(name=name, thickness=value) for name, value in zip("bc", thicknesses, strict=True)]
    proposed = proposal("vemdiffuse-i", [data(), data(name="d")], restored, factors=(4,))
    keys = settings.fine_tuning_settings(proposed, proposed.model, "vemdiffuse", "cpu")
    assert (keys["thickness"], keys["augmentation"]["disturbances"]) == (stated, ("b", any(thicknesses), "a"))


@pytest.mark.parametrize(("height", "size"), [(100, 48), (99, 32)])
def test_volume_that_trains_on_itself_leaves_room_for_its_largest_factor(height, size):
    proposed = proposal("vemdiffuse-a", [], [data((9, height, 99))], factors=(2, 4))
    assert recipe(proposed)["patches"]["size"] == size


@pytest.mark.parametrize(
    ("shape", "fewest_rows", "size"),
    [
        ((1, 900, 900), 0, 64),
        ((1, 900, 63), 0, 48),
        ((1, 133, 99), 0, 64),
        ((1, 133, 99), 81, 32),
        ((1, 9, 9), 0, 16),
    ],
)
def test_patch_is_the_largest_that_fits(shape, fewest_rows, size):
    assert settings.fitting_patch_size(Patches(size=64, validation=0.1), shape, 5, fewest_rows) == size


@pytest.mark.parametrize(
    ("task", "training", "size"),
    [
        ("emdiffuse-n", data((3, 256, 256)), 256),
        ("emdiffuse-n", data((3, 256, 255)), 128),
        ("emdiffuse-n", data((2, 640, 256)), 256),
        ("emdiffuse-n", data((2, 639, 256)), 128),
        ("vemdiffuse-a", data((9, 319, 256)), 64),
        ("emdiffuse-n", data((3, 285, 285), "pairs"), 256),
        ("emdiffuse-n", data((3, 284, 285), "pairs"), 128),
        ("emdiffuse-n", data((3, 9, 9)), 32),
    ],
)
def test_published_patches_are_halved_until_they_fit(task, training, size, caplog):
    keys = recipe(proposal(task, [data((9, 999, 999)), training]), PUBLISHED)
    assert (keys["recipe"], keys["patches"]["size"]) == ("published", size)
    assert keys["training"] == {"steps": 1_000_000, "batch": 64, "validate_every": 5000}
    assert (f"these have {size} pixels" in caplog.text) == (size < 256)


def test_published_recipe_needs_clean_images_and_whole_factors():
    with pytest.raises(ConfigError, match="these are all noisy"):
        recipe(proposal("emdiffuse-n", [data()], noisy=True), PUBLISHED)
    with pytest.raises(ConfigError, match=r"whole anisotropy factor, not 4\.5"):
        recipe(proposal("vemdiffuse-i", [data()], [data(spacing=45)], factors=(4,)), PUBLISHED)
    assert recipe(proposal("vemdiffuse-i", [data()], [data(spacing=30)], factors=(3,)), PUBLISHED)
    assert recipe(proposal("emdiffuse-n", [data()], [data(spacing=45)]), PUBLISHED)
