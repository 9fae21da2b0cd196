"""The patches of the published network."""

import pytest
from noise_volumes import settings

from emdiffuse.patches.published import has_published_range, with_published_patches

RECIPE = {"recipe": "published"}


UNET = {"network": {"architecture": "unet"}}


TUNED = {"training": {"init_from": "start"}}


SWITCHED_OFF = {"patches": {"published_range": False, "measured_planes": False}}


@pytest.mark.parametrize(
    ("task", "keys", "start_has_range", "expected"),
    [
        ("vemdiffuse-a", RECIPE, False, (True, True)),
        ("vemdiffuse-i", RECIPE, False, (True, None)),
        ("vemdiffuse-a", RECIPE | SWITCHED_OFF, True, (False, False)),
        ("vemdiffuse-a", RECIPE | TUNED, False, (None, True)),
        ("vemdiffuse-a", UNET | TUNED, True, (True, None)),
        ("vemdiffuse-a", UNET, True, (None, None)),
        ("vemdiffuse-a", TUNED, True, (None, None)),
    ],
)
def test_unset_keys_follow_the_recipe_or_the_starting_model(task, keys, start_has_range, expected):
    patches = with_published_patches(settings(task, **keys), start_has_range).patches
    assert (patches.published_range, patches.measured_planes) == expected


def test_absent_model_has_no_published_range(tmp_path):
    assert not has_published_range(None) and not has_published_range(str(tmp_path))
