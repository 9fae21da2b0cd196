"""What `init` proposes for data of given shapes and voxel sizes."""

from pathlib import Path

import pytest

from emdiffuse.project.creation import proposal
from emdiffuse.project.creation.proposal import GivenModel, TrainingChoices, propose
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError

GAP_MODEL = GivenModel("vemdiffuse", "vemdiffuse-i")
DENOISER = GivenModel("emdiffuse-n", "emdiffuse-n")


def data(name, kind="volume", shape=(200, 256, 256), size=(10, 10, 10), **fields):
    return RawData(f"{name}.tif", None, name, f"{name}.tif", kind, shape, "uint8", size, **fields)


CUBES = data("cubes")
SECTIONS = data("sections", size=(45, 10, 10), thickness=1)
IMAGES = data("images", "images", (10, 256, 256))
PAIRS = data("pairs", "pairs", (10, 256, 256))


@pytest.fixture(autouse=True)
def _noise_by_name(monkeypatch):
    monkeypatch.setattr(
        proposal, "_are_noisy", lambda datasets: any("noisy" in each.name for each in datasets)
    )


def names(datasets):
    return [each.name for each in datasets]


@pytest.mark.parametrize(
    ("datasets", "start", "task"),
    [
        ([CUBES], None, "vemdiffuse-i"),
        ([CUBES, SECTIONS], None, "vemdiffuse-i"),
        ([SECTIONS], None, "vemdiffuse-a"),
        ([SECTIONS], DENOISER, "emdiffuse-n"),
        ([data("noisy")], None, "emdiffuse-n"),
        ([data("noisy")], GAP_MODEL, "vemdiffuse-i"),
        ([data("shallow", shape=(9, 256, 256))], None, "emdiffuse-n"),
        ([data(name, shape=(9, 256, 256)) for name in "ab"], None, "vemdiffuse-i"),
        ([IMAGES], None, "emdiffuse-n"),
    ],
)
def test_task_follows_from_the_data_and_the_starting_model(datasets, start, task):
    assert proposal.likely_task(datasets, start) == task


@pytest.mark.parametrize(
    ("datasets", "weights"),
    [([SECTIONS], "vemdiffuse"), ([CUBES], "emdiffuse-n"), ([CUBES, SECTIONS], None), ([PAIRS], None)],
)
def test_shipped_model_is_proposed_unless_there_are_examples(datasets, weights):
    given = proposal.suitable_shipped_model(datasets)
    assert (given and given.weights) == weights and not (given and given.named)


def test_named_model_restores_what_it_can_and_is_scored_on_pairs():
    datasets = [CUBES, SECTIONS, IMAGES]
    assert names(proposal.with_given_model(datasets, GAP_MODEL).restored) == ["sections"]
    denoising = proposal.with_given_model([*datasets, PAIRS], DENOISER)
    assert (denoising.restored, names(denoising.tests)) == (tuple(datasets), ["pairs"])
    with pytest.raises(ConfigError, match="restores an anisotropic volume"):
        proposal.with_given_model([CUBES], GAP_MODEL)


def test_model_in_a_folder_is_named_from_the_project(small_model, tmp_path, monkeypatch):
    assert proposal.named_model("vemdiffuse", tmp_path) == GAP_MODEL
    monkeypatch.chdir(small_model.parent)
    given = proposal.named_model("best", Path("project"))
    assert (given.path, Path("project", given.weights).resolve()) == ("best", small_model.resolve())


def test_gap_model_is_tested_on_thinned_data_only_if_the_user_chose_or_nothing_else_is_restored():
    plain = propose([CUBES, SECTIONS], TrainingChoices())
    assert (plain.model.factors, plain.training, plain.restored, plain.tests) == (
        (4, 5),
        (CUBES,),
        (SECTIONS,),
        (),
    )

    chosen = propose([CUBES, SECTIONS], TrainingChoices("vemdiffuse-i"))
    assert "thinned by a factor of 5" in chosen.reason and len(chosen.derived) == len(chosen.tests) == 1
    assert chosen.training[0].shape[0] + chosen.tests[0].shape[0] <= CUBES.shape[0]
    assert "thinned by a factor of 6" in propose([CUBES], TrainingChoices()).reason
    assert not propose([CUBES], TrainingChoices(for_project=False)).derived


def test_volume_that_is_named_for_testing_is_not_trained_on():
    proposed = propose([CUBES, data("cubes_test"), SECTIONS], TrainingChoices())
    assert (proposed.model.datasets, names(proposed.tests)) == (("cubes",), ["cubes_test"])


def test_stated_factor_is_added_and_the_published_network_gets_whole_ones():
    with_factor = propose([CUBES, SECTIONS], TrainingChoices(factor=2))
    assert {2, 4, 5} <= set(with_factor.model.factors) and "a factor of 2," in with_factor.reason
    assert propose([CUBES, SECTIONS], TrainingChoices(recipe="published")).model.factors == (4,)


def test_anisotropic_volume_trains_on_itself():
    plain, chosen = (
        propose([SECTIONS], wish) for wish in (TrainingChoices(), TrainingChoices("vemdiffuse-a"))
    )
    assert plain.restored == plain.sources == (SECTIONS,)
    assert (len(plain.tests), len(chosen.tests)) == (0, 1)
    with pytest.raises(ConfigError, match=r"0\.5 times as long as wide"):
        propose([data("flat", size=(5, 10, 10))], TrainingChoices())


@pytest.mark.parametrize(("pixel", "is_trained_on"), [(12, True), (12.1, False)])
def test_super_resolution_learns_from_the_finest_images(pixel, is_trained_on):
    other = data("other", "images", (10, 256, 256), (pixel,) * 3)
    proposed = propose([IMAGES, other], TrainingChoices("emdiffuse-r", for_project=False))
    assert len(proposed.model.datasets) == 1 + is_trained_on and not proposed.tests
    assert proposed.restored == (() if is_trained_on else (other,))


@pytest.mark.parametrize(
    ("shape", "is_enough"),
    [
        ((2, 64, 64), True),
        ((2, 63, 64), False),
        ((2, 64, 63), False),
        ((1, 144, 64), True),
        ((1, 143, 64), False),
    ],
)
def test_noisy_images_must_hold_a_training_and_a_validation_patch(shape, is_enough):
    images = [data("noisy", "images", shape)]
    if is_enough:
        assert propose(images, TrainingChoices()).model.noisy
    else:
        with pytest.raises(ConfigError, match="too few to learn from"):
            propose(images, TrainingChoices())


def test_each_kind_of_examples_trains_its_own_model():
    zoomed = [data(f"zoom{scale}", "pairs", scale=scale) for scale in (2, 3)]
    proposed = propose([PAIRS, *zoomed, CUBES, SECTIONS, IMAGES], TrainingChoices())
    assert [part.model_name for part in proposed.parts] == ["denoise", "sharpen", "sharpen_3x", "gaps"]
    assert [names(part.restored) for part in proposed.parts] == [["images", "sections"], [], [], ["sections"]]


def test_task_without_its_data_is_refused_with_one_that_suits():
    with pytest.raises(ConfigError, match=r"learns from an isotropic volume.*`--task vemdiffuse-a`"):
        propose([SECTIONS], TrainingChoices("vemdiffuse-i"))
