"""What `init` proposes for data of given shapes and voxel sizes."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import simulated
from raw_data import data

from emdiffuse.config.datasets import Pairs
from emdiffuse.config.instruments import Instrument
from emdiffuse.project.creation import proposal
from emdiffuse.project.creation.entries import restoration_entry
from emdiffuse.project.creation.proposal import GivenModel, TrainingChoices, propose
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError

GAP_MODEL = GivenModel("vemdiffuse", "vemdiffuse-i")
DENOISER = GivenModel("emdiffuse-n", "emdiffuse-n")


CUBES = data("cubes")
SECTIONS = data("sections", size=(45, 10, 10), thickness=1)
IMAGES = data("images", "images", (10, 256, 256))
PAIRS = data("pairs", "pairs", (10, 256, 256))


@pytest.fixture(autouse=True)
def _tissue_in_every_file(monkeypatch):
    """Let all data hold a slow scan, and those that are named so a noisy one."""
    clean = simulated.tissue()[:1, :96, :96]
    noisy = simulated.with_noise(clean, 40)
    monkeypatch.setattr(
        RawData, "open_source", lambda data: SimpleNamespace(voxels=noisy if "noisy" in data.name else clean)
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
    [
        ([SECTIONS], "vemdiffuse"),
        ([CUBES], "emdiffuse-n"),
        ([CUBES, SECTIONS], "vemdiffuse"),
        ([PAIRS], None),
    ],
)
def test_shipped_model_is_proposed_unless_there_are_pairs(datasets, weights):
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
    assert plain.restored == plain.sources == (SECTIONS,) and "xy planes" in plain.reason
    assert (len(plain.tests), len(chosen.tests)) == (0, 1)
    with pytest.raises(ConfigError, match=r"0\.5 times as long as wide"):
        propose([data("flat", size=(5, 10, 10))], TrainingChoices())


@pytest.mark.parametrize(("pixel", "is_trained_on"), [(10.5, True), (20, False)])
def test_super_resolution_learns_from_the_finest_images(pixel, is_trained_on):
    other = data("other", "images", (10, 256, 256), (pixel,) * 3)
    proposed = propose([IMAGES, other], TrainingChoices("emdiffuse-r", for_project=False))
    assert len(proposed.model.datasets) == 1 + is_trained_on and not proposed.tests
    assert proposed.restored == (() if is_trained_on else (other,))


@pytest.mark.parametrize(
    ("shape", "is_enough"),
    [((2, 96, 96), True), ((2, 40, 96), False), ((1, 256, 96), True), ((1, 96, 96), False)],
)
def test_clean_images_must_hold_a_training_and_a_validation_patch(shape, is_enough):
    images = [data("clean", "images", shape)]
    if is_enough:
        assert propose(images, TrainingChoices(for_project=False)).derived
    else:
        with pytest.raises(ConfigError, match="too few to learn from"):
            propose(images, TrainingChoices(for_project=False))


def test_each_kind_of_pairs_trains_its_own_model():
    zoomed = [data(f"zoom{scale}", "pairs", scale=scale) for scale in (2, 3)]
    proposed = propose([PAIRS, *zoomed, CUBES, SECTIONS, IMAGES], TrainingChoices())
    assert [part.model_name for part in proposed.parts] == ["denoise", "sharpen", "sharpen_3x"]
    assert [names(part.restored) for part in proposed.parts] == [["cubes", "sections", "images"], [], []]
    assert all(words in proposed.reason for words in ("'sharpen_3x'", "'denoise' restores"))
    with pytest.raises(ConfigError, match="times as long as wide"):
        propose([PAIRS, data("flat", size=(5, 10, 10))], TrainingChoices())


def test_volumes_beside_pairs_train_a_model_when_training_is_asked_for():
    proposed = propose([PAIRS, CUBES, SECTIONS, IMAGES], TrainingChoices(train=True))
    assert [part.model.task for part in proposed.parts] == ["emdiffuse-n", "vemdiffuse-i"]
    assert names(proposed.restored) == ["sections", "images"]
    entry = restoration_entry(SECTIONS, proposed, None)
    assert (entry.model, entry.denoiser) == ("gaps", "denoise")


def test_task_without_its_data_is_refused_with_one_that_suits():
    with pytest.raises(ConfigError, match=r"learns from an isotropic volume.*`--task vemdiffuse-a`"):
        propose([SECTIONS], TrainingChoices("vemdiffuse-i"))


def test_starting_model_decides_the_recipe_and_must_suit_the_task(monkeypatch):
    assert TrainingChoices("vemdiffuse-a", start=GAP_MODEL).with_recipe_of_start().recipe == "fine-tune"
    with pytest.raises(ConfigError, match="it was trained for vemdiffuse-i"):
        TrainingChoices("emdiffuse-n", start=GAP_MODEL).with_recipe_of_start()
    monkeypatch.setattr(proposal, "inherited_network_settings", lambda path: {"architecture": "unet"})
    with pytest.raises(ConfigError, match="needs `--recipe published`"):
        TrainingChoices(recipe="fine-tune", start=GAP_MODEL).with_recipe_of_start()


def test_isotropic_volumes_of_a_named_instrument_are_denoised():
    named = data("named", instrument=Instrument("fib-sem"))
    assert proposal.likely_task([named, CUBES], None) == "emdiffuse-n"
    assert proposal.suitable_shipped_model([named, named]).weights == "emdiffuse-n"
    assert proposal.suitable_shipped_model([named, CUBES]).weights == "emdiffuse-n"
    assert proposal.suitable_shipped_model([IMAGES]).weights == "emdiffuse-n"
    assert proposal.suitable_shipped_model([SECTIONS, SECTIONS]).weights == "vemdiffuse"


def test_specimen_that_trains_a_model_is_restored_whole():
    specimen = data("specimen", instrument=Instrument("fib-sem"))
    proposed = propose([specimen, SECTIONS], TrainingChoices("vemdiffuse-i"))
    proposed = proposal.with_unused_data_restored(proposed, [specimen, SECTIONS])
    assert proposed.restored == (SECTIONS, specimen)
    assert [(part.name, part.instrument) for part in proposed.training] == [("specimen_training", None)]


def test_given_model_is_scored_on_the_pairs_that_are_named_for_testing():
    pairs = replace(PAIRS, reserved_for_testing=("test",), keys=Pairs(folder="", only=("all",)))
    proposed = proposal.with_given_model([pairs], DENOISER)
    assert proposed.tests == (replace(PAIRS, keys=Pairs(folder="", only=("test",))),)


@pytest.mark.parametrize(
    ("others", "scales"),
    [
        ([], {"pairs_test": 1}),
        ([data("own", "pairs", reserved_for_testing=("t",))], {"own_test": 1}),
        ([data("test", "pairs")], {"test": 1}),
    ],
)
def test_pairs_are_held_out_only_if_the_owner_has_no_test_data(others, scales):
    pairs = replace(PAIRS, groups=(("a",), ("b",)))
    assert propose([pairs, *others], TrainingChoices()).test_scales == scales


def test_only_pairs_are_trained_on_whatever_their_name():
    assert propose([data("test", "pairs")], TrainingChoices("emdiffuse-n")).model.datasets == ("test",)


def test_repeated_scans_train_a_model_of_their_own_that_is_not_scored():
    scans = data("scans", "pairs", keys=Pairs(folder="", scans=("A", "B")), groups=(("a",), ("b",)))
    proposed = propose([PAIRS, scans, CUBES], TrainingChoices())
    second = proposed.parts[1]
    assert (second.model, second.test_scales) == (
        proposal.ModelToTrain("denoise_scans", "emdiffuse-n", ("scans",), noisy=True),
        {},
    )
    assert proposed.restored == (CUBES,)


def test_clean_images_are_degraded_and_their_last_ones_are_the_test():
    proposed = propose([IMAGES], TrainingChoices())
    assert [(each.name, each.shape[0]) for each in (*proposed.training, *proposed.tests)] == [
        ("images_clean", 8),
        ("images_held_out", 2),
    ]
    assert [each.keys["degrade"]["dataset"] for each in proposed.derived] == [
        "images_clean",
        "images_held_out",
    ]
    assert (proposed.restored, proposed.test_scales) == ((IMAGES,), {"images_held_out_degraded": 1})


def test_slices_of_a_clean_volume_train_as_images_without_its_instrument():
    volume = replace(SECTIONS, instrument=Instrument("sbf-sem"))
    proposed = propose([volume], TrainingChoices("emdiffuse-r"))
    (clean,) = proposed.training
    assert (clean.kind, clean.instrument, clean.thickness) == ("images", None, None)
    assert proposed.restored == (volume,)


def test_images_with_a_test_name_are_the_test_and_the_others_keep_their_names():
    proposed = propose([IMAGES, replace(IMAGES, name="test", typed_path="test.tif")], TrainingChoices())
    assert (names(proposed.training), names(proposed.tests)) == (["images"], ["test"])


@pytest.mark.parametrize("for_project", [True, False])
def test_single_noisy_scans_train_no_denoiser_and_are_not_offered_for_it(for_project):
    datasets = [IMAGES, data("noisy")]
    with pytest.raises(ConfigError, match=r"noisy.*scan some fields twice"):
        propose(datasets, TrainingChoices("emdiffuse-n", for_project=for_project))
    assert "emdiffuse-n" not in proposal.other_tasks(datasets)
    assert "emdiffuse-n" in proposal.other_tasks([*datasets, PAIRS])


def test_test_volumes_are_thinned_like_the_thickest_slices():
    thin = data("thin", size=(20, 10, 10))
    proposed = propose([CUBES, data("b"), SECTIONS, thin], TrainingChoices("vemdiffuse-i"))
    assert proposed.model.datasets == ("cubes",)
    assert proposed.derived[0].keys == {"keep_every": {"dataset": "b", "factor": 5, "thickness": 1}}
    assert propose([CUBES], TrainingChoices()).derived[0].keys == {
        "keep_every": {"dataset": "cubes_held_out", "factor": 6}
    }
    with pytest.raises(ConfigError, match="9 slices are too few"):
        propose([data("a", shape=(9, 256, 256)), CUBES], TrainingChoices("vemdiffuse-i"))


def test_data_without_a_purpose_are_restored():
    proposed = proposal.ModelProposal(GAP_MODEL, (SECTIONS,), (CUBES,))
    completed = proposal.with_unused_data_restored(proposed, [CUBES, IMAGES, PAIRS, SECTIONS])
    assert completed.restored == (SECTIONS, IMAGES)


def test_each_test_volume_is_thinned_and_scored():
    tests = [data("a_test"), data("b_test")]
    assert propose([CUBES, *tests], TrainingChoices()).test_scales == {"a_test_thin": 1, "b_test_thin": 1}


def test_named_task_counts_before_pairs_and_gaps_may_be_narrow():
    narrow = data("narrow", size=(15, 10, 10))
    assert propose([PAIRS, narrow], TrainingChoices("vemdiffuse-a")).model.datasets == ("narrow",)


def test_denoiser_learns_from_images_of_any_pixel_size():
    coarse = data("coarse", "images", (10, 256, 256), (50, 50, 50))
    proposed = propose([IMAGES, coarse], TrainingChoices(for_project=False))
    assert proposed.model.datasets == ("images_pairs", "coarse_pairs")
