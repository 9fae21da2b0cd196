"""The settings and the history that identify a patch store."""

import pytest
from noise_volumes import settings

from emdiffuse.patches import provenance
from emdiffuse.patches.published import has_published_range, with_published_patches
from emdiffuse.stores.provenance import stage_provenance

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


def test_hash_covers_the_validated_and_simulated_datasets_but_not_their_names():
    patches = {"validation_datasets": ["b"]}
    model = settings(datasets=["a", "b"], patches=patches, examples={"simulated": {"b": 1}})
    hashed = provenance.patches_provenance(model, []).settings
    assert (hashed["validated"], hashed["blocks"]) == ([False, True], [1])
    assert not {"validation_datasets", "measured_planes"} & hashed.keys()
    assert not provenance.datasets_with_blocks(settings("emdiffuse-n", examples={"simulated": {"a": 1}}))


def test_reference_follows_from_the_history_of_the_data_and_not_of_a_model():
    def reference(*inputs):
        return provenance.reference_of(stage_provenance("patches", "", {}, *inputs))

    degraded = stage_provenance("degrade", "a", {})
    estimated = stage_provenance("acquire", provenance.ESTIMATED_TARGETS, {})
    assert reference(degraded, estimated) == "estimated"
    assert reference(degraded) == "degraded"
    assert reference(stage_provenance("model", "m", {}, degraded, estimated)) == "measured"
