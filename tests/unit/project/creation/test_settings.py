"""The training settings that `init` adds to a proposed model."""

from types import SimpleNamespace

import pytest
import simulated

from emdiffuse.config.defaults import fine_tuning_defaults
from emdiffuse.project.creation import settings
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain, TrainingChoices
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError

PUBLISHED = TrainingChoices(recipe="published")
START = GivenModel("../start", "emdiffuse-n", typed="emdiffuse-n")


def data(shape=(9, 600, 600), kind="volume", name="a", spacing=40, **fields):
    return RawData(name, None, name, kind, shape, "uint8", (spacing, 10, 10), **fields)


def proposal(task, training, restored=(), **model):
    return ModelProposal(ModelToTrain("m", task, ("a",), **model), tuple(restored), tuple(training))


def recipe(proposed, wish=TrainingChoices(), device="cpu"):  # noqa: B008
    return settings.with_recipe(proposed, wish, device).model.settings


@pytest.mark.parametrize(
    ("wish", "start"), [(TrainingChoices(), None), (TrainingChoices(start=START), "../start")]
)
def test_denoiser_without_clean_images_states_only_a_start_that_is_not_the_default(wish, start):
    keys = recipe(proposal("emdiffuse-n", [data()], noisy=True), wish)
    assert keys["training"].get("init_from") == start


def test_every_model_gets_its_limit_and_no_other_default():
    other = proposal("emdiffuse-r", [data()])
    both = ModelProposal(ModelToTrain("n", "emdiffuse-n", ("a",)), (data(),), other_proposals=(other,))
    parts = settings.with_recipe(both, TrainingChoices(), "cpu").parts
    assert [part.model.settings for part in parts] == 2 * [{"training": {"steps": 1000}}]
    parts = settings.with_recipe(both, TrainingChoices(minutes=10), "cpu").parts
    assert [part.model.settings for part in parts] == 2 * [{"training": {"minutes": 10}}]


@pytest.mark.usefixtures("_tissue_in_every_file")
def test_published_recipe_needs_clean_images_and_whole_factors():
    with pytest.raises(ConfigError, match="these are all noisy"):
        recipe(proposal("emdiffuse-n", [data()], noisy=True), PUBLISHED)
    with pytest.raises(ConfigError, match=r"whole anisotropy factor, not 4\.5"):
        recipe(proposal("vemdiffuse-i", [data()], [data(spacing=45)], factors=(4,)), PUBLISHED)
    assert recipe(proposal("vemdiffuse-i", [data()], [data(spacing=30)], factors=(3,)), PUBLISHED)
    assert recipe(proposal("emdiffuse-n", [data()], [data(spacing=45)]), PUBLISHED)


@pytest.fixture
def _tissue_in_every_file(monkeypatch):
    source = SimpleNamespace(voxels=simulated.tissue()[:9, :64, :64])
    monkeypatch.setattr(RawData, "open_source", lambda data: source)


@pytest.mark.usefixtures("_tissue_in_every_file")
@pytest.mark.parametrize(("thicknesses", "stated"), [((0, 0), 0), ((1, 0.5), [0.5, 1])])
def test_gap_model_learns_the_thicknesses_of_what_it_restores(thicknesses, stated):
    restored = [data(name=name, thickness=value) for name, value in zip("bc", thicknesses, strict=True)]
    proposed = proposal("vemdiffuse-i", [data()], restored, factors=(4,))
    keys = settings.fine_tuning_settings(proposed, proposed.model, "vemdiffuse", "cpu")
    assert keys["thickness"] == stated
    # Thin slices are like those of the training volume, which holds the same tissue, so they need nothing.
    assert any(keys["augmentation"]["disturbances"].values()) == bool(stated)


@pytest.mark.usefixtures("_tissue_in_every_file")
@pytest.mark.parametrize(
    ("task", "wish", "device"),
    [
        ("emdiffuse-n", TrainingChoices(), "gpu"),
        ("emdiffuse-n", PUBLISHED, "gpu"),
        ("vemdiffuse-i", TrainingChoices(), "cpu"),
        ("vemdiffuse-a", TrainingChoices(), "cpu"),
    ],
)
def test_patches_shrink_to_fit_the_smallest_training_data(task, wish, device):
    def patch_size(side):
        volumes = [data((5, 600, 600)), data((99, side, 600), name="small")]
        proposed = proposal(task, volumes, [data()], factors=(4,) if task.startswith("v") else ())
        default = fine_tuning_defaults(task)["patches"]
        return (default | recipe(proposed, wish, device).get("patches", {}))["size"]

    side = 100 if task == "emdiffuse-n" else 40
    assert patch_size(side) <= side
    assert patch_size(side) < patch_size(600)


def test_published_patches_leave_room_for_masked_edges_and_for_validation():
    def patch_size(count, kind):
        training = [data(kind="images"), data((count, 256, 256), kind)]
        return recipe(proposal("emdiffuse-n", training), PUBLISHED)["patches"]["size"]

    assert patch_size(9, "images") == 256  # as in the paper
    assert patch_size(1, "images") < patch_size(9, "pairs") < 256
