"""The settings and the history that identify a patch store."""

from noise_volumes import settings

from emdiffuse.patches import provenance
from emdiffuse.stores.provenance import stage_provenance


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
