"""New trainings follow the authors in their intensity range and lateral planes; earlier ones keep theirs."""

from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_pairs, write_volume
from torch.nn import Linear

from emdiffuse.config import Augmentation, Config, Model
from emdiffuse.core.batch import plain_estimate
from emdiffuse.models.description import read_description
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.origins import PatchOrigin
from emdiffuse.project.patch_settings import model_with_patch_settings
from emdiffuse.training import validation
from emdiffuse.training.train import train

UNET = {"architecture": "unet", "multipliers": [1], "blocks": 1}
PATCHES = {"size": 16, "validation": 0.4, "limit": 3}
SMALL = {"datasets": ["a"], "patches": PATCHES, "network": UNET, "training": {"steps": 1, "batch": 1}}
GAPS = {**SMALL, "task": "vemdiffuse-a", "factor": 3, "recipe": "published"}
DENOISER = {**SMALL, "task": "emdiffuse-n", "recipe": "published"}


def cut(dataset, keys, out):
    cut_patches([dataset], Model.model_validate(keys), out)
    return PatchStore(out)


def as_before(keys):
    return {**keys, "patches": {**PATCHES, "published_range": False, "measured_planes": False}}


def project(**models):
    size = {"z": 24, "y": 8, "x": 8}
    return Config.model_validate(
        {"datasets": {"a": {"source": "a.tif", "voxel_size": size}}, "models": models}
    )


@pytest.fixture
def volume(tmp_path, specimen):
    return write_volume(tmp_path / "a", specimen[:60:3, :48, :16], (24, 8, 8))


@pytest.mark.parametrize("slices", [20, 6])
def test_lateral_planes_hold_the_measured_grey_values(tmp_path, specimen, slices):
    values = specimen[: 3 * slices : 3, :48, :20]
    store = cut(write_volume(tmp_path / "a", values, (24, 8, 8), missing=(4,)), GAPS, tmp_path / "p")
    planes = np.pad(values, ((0, 16), (0, 0), (0, 0)), "symmetric").swapaxes(0, 1) / 127.5 - 1
    for origin, condition, target in zip(
        store.origins, *store.read(np.arange(len(store.origins))), strict=True
    ):
        _, _, z, y, x, *_ = PatchOrigin(*origin)
        expected = planes[y : y + 10, z : z + 16, x : x + 16]
        np.testing.assert_allclose(condition, expected[::3], atol=1e-3)
        np.testing.assert_allclose(target, expected[4:6], atol=1e-3)


def test_both_images_of_a_pair_hold_their_grey_values(tmp_path, specimen):
    noisy, clean = specimen[:2, :64, :16]
    store = cut(write_pairs(tmp_path / "a", [(noisy, clean)]), DENOISER, tmp_path / "p")
    origin = PatchOrigin(*store.origins[0])
    for patch, image in zip(store.read(np.arange(1)), (noisy, clean), strict=True):
        np.testing.assert_allclose(
            patch[0, 0], image[origin.y :, origin.x :][:16, :16] / 127.5 - 1, atol=1e-3
        )


def test_store_of_an_earlier_version_is_not_cut_again(tmp_path, volume):
    earlier = cut(volume, as_before(GAPS), tmp_path / "p").facts
    assert not {"published_range", "measured_planes"} & earlier.made.settings.keys()
    assert cut(volume, GAPS, tmp_path / "p").facts == earlier


def test_model_of_the_measured_range_is_compared_in_that(tiny_gaps):
    shown = []

    def interpolate(network, batch, *others):
        shown.append(batch.condition)
        return plain_estimate(batch.condition, batch.positions)

    store = PatchStore(tiny_gaps)
    process = SimpleNamespace(sample=interpolate)
    example = next(validation.restored_patches(Linear(1, 1), process, store, Augmentation(), stretch=True))
    np.testing.assert_allclose(np.percentile(shown[0], (0.5, 99.5)), (-1, 1), atol=1e-4)
    np.testing.assert_allclose(example.restored, example.plain, atol=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [True, False])
def test_training_keeps_its_range_and_hands_it_on(tmp_path, volume, monkeypatch, is_new):
    monkeypatch.setattr(validation, "PATCHES_PER_VALIDATION", 8)
    store = cut(volume, GAPS if is_new else as_before(GAPS), tmp_path / "p")
    experiment = tmp_path / "experiments/m"
    train(store.path, Model.model_validate(GAPS), "m", experiment, "cpu")
    assert read_description(experiment / "best").needs_published_range == is_new

    def continued(**training):
        return {**GAPS, "training": {**SMALL["training"], **training}}

    def switches(**models):
        patches = model_with_patch_settings(project(**models), next(iter(models)), tmp_path).patches
        return bool(patches.published_range), bool(patches.measured_planes)

    assert switches(m=GAPS) == switches(tuned=continued(init_from="m"), m=GAPS) == (True, True)
    adapted = {**continued(init_from=str(experiment / "best")), "recipe": None}
    assert cut(volume, adapted, tmp_path / "q").facts.published_range == is_new


def test_fine_tuning_has_the_range_of_a_checkpoint_that_is_still_to_be_imported(tmp_path):
    tuned = {**GAPS, "recipe": None, "training": {"init_from": "theirs"}}
    config = project(theirs={"task": "vemdiffuse-a", "weights": "theirs.pth"}, tuned=tuned)
    assert model_with_patch_settings(config, "tuned", tmp_path).patches.published_range
