"""The network with which a training begins, the weights that it inherits, and its saved state."""

import numpy as np
import pytest
import torch
from learning import TINY_NETWORK, open_patches, save_tiny_model, tiny_model

from emdiffuse.config import Model
from emdiffuse.core.networks.reverse import ADAPTER_RANK
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import MeanSpec, NativeSpec, Unet3dSpec, UnetSpec
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.gaps import MAX_GAP_NARROWING
from emdiffuse.runtime.errors import ConfigError, DataError, StoreError
from emdiffuse.training import checkpoints
from emdiffuse.training.state import load_saved_state, network_spec, new_state, save_state

CPU = torch.device("cpu")
MEAN = MeanSpec(**TINY_NETWORK)
REVERSE = {"mean": MEAN, "reverse_process": True, "uncertainty": True, "adapter_rank": ADAPTER_RANK}
GAPS = {"task": "vemdiffuse-i", "factor": [3, 5], "thickness": [0.25, 0.5]}
UNET3D = {"task": "vemdiffuse-i", "factor": 3, "network": {"architecture": "unet3d"}}
PUBLISHED_SIZES = {"channels": 64, "multipliers": [1, 3], "blocks": 3, "dropout": 0.25}


def denoiser(**keys):
    return NativeSpec(**{"conditions": 1, "residual_scale": 0.7, **keys})


def spec_for(keys, start=None):
    model = Model.model_validate({"task": "emdiffuse-n", "datasets": ["a"], **keys})
    return network_spec(model, 0.3, start)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({}, {"conditions": 1, "residual_scale": 0.3, "mean": None, "uncertainty": False, "adapter_rank": 0}),
        ({"network": TINY_NETWORK}, {"channels": 8, "multipliers": (1,), "blocks": 1}),
        ({"training": {"uncertainty_share": 0.1}}, {"uncertainty": True}),
        ({"training": {"init_from": "unloaded", "mean_share": 1}}, {"uncertainty": True}),
        ({"training": {"mean_share": 1}}, {"uncertainty": False}),
        ({"examples": {"simulated": {"a": 1}}}, {"factors": (1, 1)}),
        (GAPS, {"conditions": 4, "factors": (3, 5), "thickness": (0.25, 0.5), "sees_removed": False}),
        (GAPS | {"examples": {"simulated": {"a": 1}}}, {"factors": (3 - MAX_GAP_NARROWING, 5)}),
        (GAPS | {"augmentation": {"denoiser": "emdiffuse-n@10"}}, {"sees_removed": True}),
        (
            {
                "network": {"reverse_process": True, "channels": 16, "multipliers": [1, 2], "blocks": [1, 3]},
                "training": {"uncertainty_share": 0.1},
            },
            REVERSE | {"mean": MeanSpec(channels=16, multipliers=(1, 2), blocks=3)},
        ),
        (
            {"network": {"architecture": "unet", **PUBLISHED_SIZES}},
            {"base_channels": 64, "multipliers": (1, 3), "blocks": 3, "dropout": 0.25, "out_channels": 1},
        ),
        (GAPS | {"network": {"architecture": "unet"}}, {"in_channels": 3, "slice_index": True}),
        (UNET3D, {"in_channels": 7, "out_channels": 1, "residual_scale": 0.3}),
        (UNET3D | {"training": {"loss": "difficulty"}}, {"out_channels": 2, "residual_scale": None}),
        ({"network": {"architecture": "unet"}, "training": {"loss": "difficulty"}}, {"out_channels": 2}),
    ],
)
def test_new_network_follows_its_settings(keys, expected):
    spec = spec_for(keys)
    assert {key: getattr(spec, key) for key in expected} == expected


@pytest.mark.parametrize(
    ("keys", "start", "expected"),
    [
        ({}, denoiser(), {"residual_scale": 0.7, "uncertainty": False, "reverse_process": False}),
        ({}, denoiser(blocks=(1, 3, 2)), {"blocks": (2, 3, 2)}),
        ({}, denoiser(blocks=3, channels=8, multipliers=(1,)), {"blocks": 3, "multipliers": (1,)}),
        ({"network": {"blocks": [1, 2, 2]}}, denoiser(blocks=(2, 1, 2)), {"blocks": 2}),
        (GAPS, NativeSpec(factors=(2, 4), thickness=(0.3, 1)), {"factors": (2, 5), "thickness": (0.25, 1)}),
        (GAPS, NativeSpec(sees_removed=True), {"sees_removed": True}),
        ({}, denoiser(uncertainty=True), {"uncertainty": False}),  # the training asks for its own sampler
        ({"training": {"mean_share": 1}}, denoiser(uncertainty=True), {"uncertainty": True}),
        (
            {},
            denoiser(mean=MEAN.but(keep_periodic=True, drop_faint=True)),
            {"mean": MEAN.but(drop_faint=True), "reverse_process": False},
        ),
        (
            {"network": {"mean": {"blocks": 3}}},
            denoiser(mean=MEAN.but(drop_faint=True)),
            {"mean": MeanSpec(blocks=3, drop_faint=True)},
        ),
        ({}, denoiser(**REVERSE, **TINY_NETWORK), REVERSE | {"channels": 32, "blocks": 2}),
        (
            {"network": {"architecture": "unet"}},
            UnetSpec(in_channels=2, base_channels=64, multipliers=(1, 3)),
            {"base_channels": 64, "multipliers": (1, 3)},
        ),
        (UNET3D, Unet3dSpec(), {"in_channels": 4, "residual_scale": None}),
        (UNET3D, Unet3dSpec(in_channels=7, residual_scale=0.7), {"in_channels": 7, "residual_scale": 0.7}),
    ],
)
def test_fine_tuned_network_keeps_what_its_start_has_learned(keys, start, expected):
    spec = spec_for(keys, start)
    assert {key: getattr(spec, key) for key in expected} == expected


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({"network": {"architecture": "unet", "channels": 32}}, "network.architecture"),
        ({"training": {"uncertainty_share": 0.1}}, "training.uncertainty_share"),
        ({"network": {"reverse_process": True}}, "network.reverse_process"),
    ],
)
def test_what_needs_clean_images_is_refused_without_them(tiny_pairs, log, keys, named):
    with pytest.raises(ConfigError, match=f"^{named}: "):
        new_state(tiny_model(**keys), open_patches(tiny_pairs, noisy="second scan"), CPU)
    assert "Noise2Noise" in log.text


def test_unit_of_the_output_is_the_error_of_the_plain_estimate(tiny_pairs):
    def scale(model, **facts):
        return new_state(model, open_patches(tiny_pairs, **facts), CPU).spec.residual_scale

    patches = PatchStore(tiny_pairs)
    scans, truth = map(torch.from_numpy, patches.read(patches.training))
    assert scale(tiny_model()) == pytest.approx((scans - truth).square().mean().sqrt().item())

    # Earlier versions stored the unit.
    with_noise = tiny_model(augmentation={"scan_noise": {"level": [0.1, 0.4]}})  # typically 0.2 of 2
    assert scale(with_noise, residual_scale=0.3) == pytest.approx(np.hypot(0.3, 0.4))


@pytest.mark.parametrize(("task", "other"), [("emdiffuse-n", "vemdiffuse"), ("vemdiffuse-i", "emdiffuse-n")])
def test_start_for_the_other_kind_of_task_is_refused(task, other, tiny_pairs, tiny_gaps):
    model = tiny_model(task, training={"init_from": other})
    patches = open_patches(tiny_gaps if model.volumetric else tiny_pairs, residual_scale=0.3)
    with pytest.raises(ConfigError, match=f"^training.init_from: .*{other}"):
        new_state(model, patches, CPU)


def test_data_without_anything_to_learn_need_a_starting_model(tiny_pairs, tmp_path):
    patches = PatchStore(tiny_pairs)
    patches.condition = patches.target
    with pytest.raises(DataError, match="nothing to learn"):
        new_state(tiny_model(), patches, CPU)
    tuned = tiny_model(training={"init_from": str(save_tiny_model(tmp_path / "start"))})
    assert new_state(tuned, patches, CPU).spec.residual_scale == 0.2


@pytest.fixture
def patches(tiny_pairs):
    return open_patches(tiny_pairs, residual_scale=0.3)


def test_first_weights_depend_on_the_seed_alone_and_are_their_own_average(patches):
    first, again, other = (new_state(tiny_model(training={"seed": seed}), patches, CPU) for seed in (1, 1, 2))
    torch.testing.assert_close(first.network.state_dict(), again.average.state_dict(), rtol=0, atol=0)
    assert not all(map(torch.equal, first.network.parameters(), other.network.parameters(), strict=True))
    assert not first.average.training and not any(w.requires_grad for w in first.average.parameters())
    assert (first.step, first.stale, first.round_starts) == (0, 0, [(0, 0)])


def parts_unlike(network, start):
    """Return the top-level parts of a network that have any weight which is not that of a model."""
    before = RestorationModel.load(start).network.state_dict()
    return {
        name.split(".")[0]
        for name, weight in network.state_dict().items()
        if name not in before or not torch.equal(weight, before[name])
    }


WIDER_MEAN = TINY_NETWORK | {"channels": 16}


@pytest.mark.parametrize(
    ("start", "keys", "fresh"),
    [
        ({"mean": MEAN.but(keep_periodic=True)}, {}, set()),
        ({"mean": MEAN}, {"network": {"mean": WIDER_MEAN}}, {"mean"}),
        ({}, {"training": {"uncertainty_share": 0.1}}, {"uncertainty"}),
        ({"mean": MEAN}, {"network": {"blocks": 2}}, {"down", "up"}),
        ({"mean": MEAN}, {"network": {"blocks": 2, "mean": WIDER_MEAN}}, {"down", "up", "mean"}),
        ({"mean": MEAN, "uncertainty": True}, {"network": {"reverse_process": True}}, {"timing", "adapters"}),
        (REVERSE, {"network": {"mean": TINY_NETWORK | {"blocks": 2}}}, {"mean", "timing", "adapters"}),
    ],
)
def test_only_the_parts_that_the_start_lacks_begin_anew(patches, tmp_path, log, start, keys, fresh):
    folder = save_tiny_model(tmp_path / "start", network=start)
    model = tiny_model(**keys | {"training": {"init_from": str(folder), **keys.get("training", {})}})
    begun = new_state(model, patches, CPU)
    assert parts_unlike(begun.network, folder) == fresh
    assert begun.start.directory == folder
    assert ("the mean is trained from scratch" in log.text) == ("mean" in fresh and "mean" in start)


def test_inputs_for_what_a_denoiser_removed_begin_anew(tiny_gaps, tmp_path):
    folder = save_tiny_model(tmp_path / "start", "vemdiffuse-i")
    keys = {"training": {"init_from": str(folder)}, "augmentation": {"denoiser": "emdiffuse-n@10"}}
    begun = new_state(tiny_model("vemdiffuse-i", **keys), open_patches(tiny_gaps, residual_scale=0.3), CPU)
    assert parts_unlike(begun.network, folder) == {"removed_entry", "bypass"}


def test_start_of_another_zoom_hands_on_only_its_mean(tiny_pairs, tmp_path):
    start = save_tiny_model(tmp_path / "start", "emdiffuse-r", {"mean": MEAN, "uncertainty": True})
    model = tiny_model("emdiffuse-r", training={"init_from": str(start), "mean_share": 1})
    for zoom in (None, 3):
        spec = new_state(model, open_patches(tiny_pairs, zoom=zoom, residual_scale=0.3), CPU).spec
        assert (spec.mean, spec.uncertainty) == (MEAN, zoom is None)


def test_saved_state_is_loaded_with_any_precision_and_refused_if_incomplete(patches, tmp_path):
    def half_precision():
        return new_state(tiny_model(training={"precision": "float16", "seed": 1}), patches, CPU)

    saved, loaded = new_state(tiny_model(), patches, CPU), half_precision()
    saved.step, saved.losses = 3, [0.5]
    save_state(tmp_path, "a", saved)
    load_saved_state(tmp_path, "b", loaded)
    assert loaded.step == 0
    load_saved_state(tmp_path, "a", loaded)
    assert (loaded.step, loaded.losses) == (3, [0.5])
    torch.testing.assert_close(loaded.average.state_dict(), saved.average.state_dict())

    loaded.scaler = torch.amp.GradScaler("cpu", init_scale=8.0)
    save_state(tmp_path, "a", loaded)
    load_saved_state(tmp_path, "a", again := half_precision())
    assert again.scaler.get_scale() == 8

    content = checkpoints.read(tmp_path / "state.pt", "a")
    for broken, message in (
        ({name: value for name, value in content.items() if name != "best"}, "lacks best; "),
        (content | {"network": {}}, "`network` of this saved training cannot be used"),
    ):
        checkpoints.write(tmp_path / "state.pt", broken)
        with pytest.raises(StoreError, match=message):
            load_saved_state(tmp_path, "a", loaded)


@pytest.mark.parametrize("content", [b"torn", {"identity": "a", "code": print}], ids=["torn", "with code"])
def test_unreadable_checkpoint_is_not_used(tmp_path, log, content):
    path = tmp_path / "state.pt"
    if isinstance(content, bytes):
        path.write_bytes(content)
    else:
        torch.save(content, path)
    assert (checkpoints.read(path, "a"), checkpoints.peek(path)) == (None, {})
    assert checkpoints.saved_steps(tmp_path) == {} and "is damaged" in log.text


def test_second_training_in_a_folder_waits_for_the_first(tmp_path, monkeypatch, log):
    attempts = []

    def lock(file, purpose, wait=False):
        attempts.append(wait)
        if not wait:
            raise BlockingIOError

    monkeypatch.setattr(checkpoints, "lock", lock)
    with checkpoints.training_lock(tmp_path / "lock"):
        assert attempts == [False, True] and "another process is training here" in log.text


def test_published_network_inherits_all_weights(patches, tmp_path):
    network = {"architecture": "unet", "channels": 16}
    first = new_state(tiny_model(network=network), patches, CPU)
    save_model(tmp_path, first.network, ModelDescription(task="emdiffuse-n", network=first.spec))
    tuning = tiny_model(network=network, training={"init_from": str(tmp_path), "seed": 1})
    assert not parts_unlike(new_state(tuning, patches, CPU).network, tmp_path)


@pytest.mark.parametrize(("has_start", "sections"), [(True, "blocks"), (True, None), (False, "blocks")])
def test_only_a_fine_tuned_model_learns_from_sections(tiny_gaps, tmp_path, has_start, sections):
    patches = open_patches(tiny_gaps, residual_scale=0.3)
    patches.sections = sections
    start = {"init_from": str(save_tiny_model(tmp_path / "start", "vemdiffuse-i"))} if has_start else {}
    loss = new_state(tiny_model("vemdiffuse-i", training=start), patches, CPU).section_loss
    assert (loss and loss.sections) == (sections if has_start else None)


@pytest.mark.parametrize(
    ("training", "start", "message"),
    [({}, None, "needs the variance"), ({"uncertainty_share": 0.1}, denoiser(), "has no mean network")],
)
def test_reverse_process_needs_a_variance_and_a_mean_network(training, start, message):
    with pytest.raises(ConfigError, match=message):
        spec_for({"network": {"reverse_process": True}, "training": training}, start)


def test_width_of_the_detail_is_that_of_the_settings_or_of_the_start():
    keys = GAPS | {"network": {"detail_channels": 8}}
    assert spec_for(keys).detail_channels == 8
    start = NativeSpec(channels=16, detail_channels=24)
    assert (spec_for(keys, start).channels, spec_for(keys, start).detail_channels) == (16, 24)
