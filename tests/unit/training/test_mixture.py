"""Which kind of example each slot of a batch gets, and what the feed does to it."""

from itertools import islice
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from learning import TINY_NETWORK, open_patches, tiny_model

from emdiffuse.config import Augmentation
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.origins import Patch
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.facts import LateralPlanes
from emdiffuse.training import feed
from emdiffuse.training.crops import CropSampler
from emdiffuse.training.lateral import SliceAxis, slice_axis
from pretraining.examples import mixture

RECORDED, SIMULATED, HEAVY = 1, 2, 3
DATASETS = {"datasets": ["a", "b", "c"]}
ALL_KINDS = {"recorded": {"c": 1}, "simulated": {"a": 1, "b": 2}, "heavy": {"a": 4}}


class LabelledCrops:
    """Crops of a single pixel: the input tells the kind of example, and the target its dataset."""

    def __init__(self, **facts):
        facts = SimpleNamespace(**{"noisy": None, "zoom": None, **facts})
        self.patches = SimpleNamespace(facts=facts, path="p.zarr", target=np.zeros((1, 2, 1, 1)))

    def choose(self, random, count, dataset):
        return [dataset] * count

    def cut(self, datasets):
        (dataset,) = datasets
        return Batch.of_images(torch.full((1, 1, 1, 1), RECORDED)), torch.full((1, 1, 1, 1), dataset)


class LabelledScans:
    """A simulator that labels its scans like `LabelledCrops`, and adds 0.5 if they are for the mean."""

    def __init__(self, clean, real_pair, random):
        self.clean, self.real_pair = clean, real_pair

    def draw(self, for_mean):
        assert np.ravel(self.real_pair()).tolist() == [RECORDED, 2]
        return np.full((1, 1), SIMULATED + for_mean / 2), self.clean

    def draw_heavy(self, for_mean):
        return np.full((1, 1), HEAVY + for_mean / 2), self.clean


@pytest.fixture
def draw(monkeypatch):
    monkeypatch.setitem(mixture.SIMULATORS_BY_SCALE, 1, LabelledScans)

    def labels(examples, slots, seed=0, **keys):
        model = tiny_model(**DATASETS, examples=examples, training={"batch": 400, "mean_share": 0.05}, **keys)
        batch, target = mixture.draw_examples(LabelledCrops(), model, seed, np.array(slots))
        assert (batch.factor == 1).all() and (batch.thickness == 0).all()
        return np.array([batch.condition.flatten(), target.flatten()])

    return labels


def test_kinds_and_datasets_are_drawn_by_their_weights_and_the_first_slots_train_the_mean(draw):
    labels = draw(ALL_KINDS, range(400))
    kinds, datasets = labels
    pairs, counts = np.unique([kinds // 1, datasets], axis=1, return_counts=True)
    assert pairs.T.tolist() == [[RECORDED, 2], [SIMULATED, 0], [SIMULATED, 1], [HEAVY, 0]]
    assert counts / 400 == pytest.approx([1 / 8, 1 / 8, 2 / 8, 4 / 8], abs=0.055)
    np.testing.assert_array_equal(kinds % 1 > 0, (np.arange(400) < 20) & (kinds != RECORDED))
    np.testing.assert_array_equal(draw(ALL_KINDS, range(1, 40, 2)), labels[:, 1:40:2])
    assert not np.array_equal(draw(ALL_KINDS, range(20), seed=1), labels[:, :20])


def test_later_steps_of_a_reverse_process_see_only_heavy_noise(draw):
    kinds, _ = draw(ALL_KINDS, range(40), network={"reverse_process": True})
    assert set(kinds[20:]) == {HEAVY} and {SIMULATED + 0.5, HEAVY + 0.5} <= set(kinds[:20])
    assert set(draw({"heavy": {"a": 1}}, [19, 20])[0]) == {HEAVY + 0.5, HEAVY}


def test_teacher_contributes_only_to_the_ordinary_targets_of_the_mean(draw, monkeypatch):
    teacher = SimpleNamespace(mean=MeanNetwork(**TINY_NETWORK))
    teacher.mean.residual = lambda scans: scans - 8
    monkeypatch.setattr(mixture, "load_cached_model", lambda *_: SimpleNamespace(network=teacher))
    with_teacher = ALL_KINDS | {"teacher": "emdiffuse-n@10"}
    kinds, truth = draw(ALL_KINDS, range(10, 40))
    is_taught = (np.arange(10, 40) < 20) & (kinds < HEAVY)
    np.testing.assert_allclose(
        draw(with_teacher, range(10, 40))[1],
        np.where(is_taught, truth + mixture.TEACHER_WEIGHT * (8 - truth), truth),
        rtol=1e-6,
    )
    teacher.mean = None
    with pytest.raises(ConfigError, match="has no mean network"):
        draw(with_teacher, range(20))


def test_gaps_are_simulated_in_any_cube_of_their_dataset(monkeypatch):
    def gap(cube, model, depth, random):
        return Patch(np.full((4, 1, 1), cube), np.zeros((depth, 1, 1)), np.zeros(depth)), 2.5, 0.25

    monkeypatch.setattr(mixture, "simulated_gap", gap)
    crops = LabelledCrops()
    monkeypatch.setattr(mixture, "read_cubes", lambda patches: {1: [7, 8]})
    model = tiny_model("vemdiffuse-i", **DATASETS, examples={"simulated": {"b": 1}})
    batch, target = mixture.draw_examples(crops, model, 0, np.arange(12))
    assert batch.condition.unique().tolist() == [7, 8] and target.shape == (12, 2, 1, 1)
    assert (batch.factor == 2.5).all() and (batch.thickness == 0.25).all()


def test_patches_from_which_nothing_can_be_simulated_are_refused():
    def draw_from(kind, **facts):
        return mixture.draw_examples(
            LabelledCrops(**facts), tiny_model(examples={kind: {"a": 1}}), 0, np.arange(1)
        )

    draw_from("recorded", zoom=3)
    with pytest.raises(DataError, match="scale 1 or 2"):
        draw_from("simulated", zoom=3)
    with pytest.raises(DataError, match="clean images"):
        draw_from("recorded", noisy="second scan")


def test_every_seed_step_and_purpose_has_its_own_random_numbers():
    streams = [value for name, value in vars(feed).items() if name.endswith("_STREAM")]
    seeds = [feed.stream_seed(seed, step, stream) for seed in (0, 1) for step in (0, 1) for stream in streams]
    assert len(set(seeds)) == len(seeds) and max(seeds) < 2**63


@pytest.mark.parametrize("examples", [None, {"recorded": {"a": 1}}])
def test_feed_continues_with_the_batches_of_its_steps(tiny_gaps, examples):
    patches, slots = PatchStore(tiny_gaps), np.array([1])
    model = tiny_model("vemdiffuse-i", examples=examples, augmentation={"noise": 0.1})
    batches = feed.batches(patches, model, slots, step=3)
    for step, (batch, target) in enumerate(islice(batches, 2), start=3):
        whole, whole_target = feed.draw_batch(patches, model, step, np.arange(2))
        torch.testing.assert_close([*batch, target], [part[1:] for part in (*whole, whole_target)])
    batches.close()


@pytest.fixture
def augmented(monkeypatch):
    """Return a function that gives the inputs of a step whose crops are the given images."""

    def inputs(condition, target, patches, model, step=0):
        monkeypatch.setattr(CropSampler, "cut", lambda *_: (Batch.of_images(condition), target))
        model = model.but(training=model.training.but(batch=len(target)))
        batch, _ = feed.draw_batch(patches, model, step, np.arange(len(target)))
        return batch.condition

    return inputs


def changes_along_rows(images):
    return images.diff(dim=2).abs().mean((1, 2, 3)) < images.diff(dim=3).abs().mean((1, 2, 3))


@pytest.mark.parametrize(
    ("facts", "keys", "step", "orientations"),
    [
        ({}, {}, 0, {False, True}),
        ({"lateral": LateralPlanes(spacing=3, roughness=1)}, {}, 2, {True}),
        ({"lateral": LateralPlanes(spacing=3, roughness=1)}, {}, 3, {False}),
        (
            {"lateral": LateralPlanes(spacing=3, roughness=1)},
            {"augmentation": {"transposition": False}},
            3,
            {True},
        ),
    ],
)
def test_examples_are_transposed_at_random_only_if_their_axes_are_alike(
    augmented, tiny_pairs, facts, keys, step, orientations
):
    stripes = (torch.arange(16.0) % 2).expand(12, 1, 16, 16)
    patches, model = open_patches(tiny_pairs, **facts), tiny_model(**keys)
    condition = augmented(stripes, stripes, patches, model, step)
    assert set(changes_along_rows(condition).tolist()) == orientations
    if "lateral" in facts:
        assert slice_axis(patches, model, step) == SliceAxis(3, transposed=orientations == {False})
        assert slice_axis(patches) == SliceAxis(3, transposed=False)


@pytest.mark.parametrize("noisy", [None, "second scan"])
def test_only_inputs_that_equal_their_target_get_scan_noise(augmented, tiny_pairs, noisy):
    target = torch.zeros(8, 1, 16, 16)
    condition = torch.zeros(8, 1, 16, 16)
    condition[4:, 0, 0, 0] = 1
    model = tiny_model(augmentation={"scan_noise": {"share": 1 if noisy else 0}})
    result = augmented(condition, target, open_patches(tiny_pairs, noisy=noisy), model)
    assert (result % 1 != 0).flatten(1).any(1).tolist() == [True] * 4 + [False] * 4


def test_errors_are_averaged_over_exactly_one_slice_spacing():
    impulse = torch.zeros(1, 9, 1)
    impulse[0, [0, 5]] = 12
    truth = torch.full_like(impulse, torch.nan)
    for spacing, expected in ((3, [6, 4, 0, 0, 4, 4, 4, 0, 0]), (2, [8, 3, 0, 0, 3, 6, 3, 0, 0])):
        assert SliceAxis(spacing).as_measured(impulse, truth).flatten().tolist() == pytest.approx(expected)


def test_share_of_the_recorded_scans_is_replaced_by_simulated_ones(augmented, tiny_pairs):
    target = torch.zeros(200, 1, 4, 4)
    model = tiny_model(augmentation={"scan_noise": {"share": 0.25}})
    result = augmented(target + 9, target, open_patches(tiny_pairs), model)
    is_recorded = result == 9
    assert torch.equal(is_recorded.flatten(1).all(1), is_recorded.flatten(1).any(1))
    assert is_recorded.float().mean() == pytest.approx(0.75, abs=0.08)


def test_disturbances_change_only_the_condition_however_the_batch_is_shared(tiny_gaps):
    patches, slots = PatchStore(tiny_gaps), np.arange(12)
    plain = tiny_model("vemdiffuse-i", training={"batch": 12})
    disturbing = plain.but(augmentation=Augmentation(disturbances=True))
    (clean, target), (batch, same) = (feed.draw_batch(patches, m, 1, slots) for m in (plain, disturbing))
    assert torch.equal(same, target) and not torch.equal(batch.condition, clean.condition)
    shared, _ = feed.draw_batch(patches, disturbing, 1, slots[1::2])
    torch.testing.assert_close(shared.condition, batch.condition[1::2])
