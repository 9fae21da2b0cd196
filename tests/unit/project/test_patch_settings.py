"""Fine-tuning keeps the intensity range of its starting model, even before that model exists."""

import pytest

from emdiffuse.config import Config
from emdiffuse.project.patch_settings import model_with_patch_settings

TRAINED = {"task": "emdiffuse-n", "datasets": ["a"], "network": {"architecture": "unet"}}


@pytest.mark.parametrize(
    ("start", "has_published_range"),
    [
        ({"task": "emdiffuse-n", "weights": "published.pth"}, True),
        (TRAINED | {"recipe": "published"}, True),
        (TRAINED, False),
    ],
)
def test_patches_have_the_range_of_the_starting_model(start, has_published_range, tmp_path):
    models = {"start": start, "tuned": TRAINED | {"training": {"init_from": "start"}}}
    config = Config.model_validate({"datasets": {"a": {"source": "a.tif", "images": True}}, "models": models})
    patches = model_with_patch_settings(config, "tuned", tmp_path).patches
    assert bool(patches.published_range) == has_published_range
