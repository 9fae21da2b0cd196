"""The defaults that complete a sampler. Finished work is recognised by a hash of them, so they must stay."""

import pytest

from emdiffuse.config import Restoration
from emdiffuse.models.description import ModelDescription
from emdiffuse.restoration.plans.provenance import complete_sampler


def model(task="vemdiffuse-i", variance=False, **keys):
    conditions = 1 if task == "emdiffuse-n" else 4
    sizes = {"channels": 8, "multipliers": [1, 2], "blocks": 1}
    network = {"architecture": "native", "conditions": conditions, "uncertainty": variance, **sizes}
    return ModelDescription(task=task, factors=(4,), network=network, **keys)


PLAIN = model()
CORRECTING = model(corrects_slices=True)
DENOISER = model("emdiffuse-n")


def completed(description=PLAIN, denoiser=None, denoised=False, thick=False, **sampler):
    settings = Restoration(dataset="a", model="m", denoiser="n" if denoiser else None, sampler=sampler)
    return complete_sampler(settings, description, denoiser, denoised, thick)


@pytest.mark.parametrize(
    ("case", "empty"),
    [
        ({}, "plain"),
        ({"even": True}, "plain"),
        ({"denoise_first": True}, "plain"),
        ({"denoised": True}, "mark"),
        ({"denoiser": DENOISER}, "mark"),
        ({"description": CORRECTING}, "mark"),
        ({"denoised": True, "steps": 2}, "plain"),
        ({"denoised": True, "empty": "restore"}, "restore"),
    ],
)
def test_empty_regions_are_only_marked_in_the_mean_of_cleaned_slices(case, empty):
    assert completed(**case).empty == empty


@pytest.mark.parametrize(
    ("case", "consistent"),
    [
        ({}, False),
        ({"description": CORRECTING}, False),
        ({"thick": True}, True),
        ({"thick": True, "consistent": False}, False),
        ({"thick": True, "even": True}, True),
        ({"thick": True, "denoised": True, "denoise_first": True}, True),
        ({"thick": True, "denoised": True, "even": True}, False),
        ({"thick": True, "description": CORRECTING}, None),
        ({"thick": True, "denoiser": DENOISER, "denoise_first": True}, None),
    ],
)
def test_thick_slices_are_reproduced_unless_they_are_replaced_or_weighed(case, consistent):
    assert completed(**case).consistent is consistent


@pytest.mark.parametrize(
    ("case", "samples", "uses_head"),
    [
        ({}, 1, True),
        ({"steps": 4}, 2, False),
        ({"samples": 1}, 1, False),
        ({"description": PLAIN}, 2, False),
        ({"description": model("emdiffuse-n", variance=True)}, 2, False),
        ({"denoiser": DENOISER}, 2, False),
        ({"denoiser": model("emdiffuse-n", variance=True)}, 1, True),
    ],
)
def test_variance_heads_replace_samples_of_a_volume_that_have_too_few_steps(case, samples, uses_head):
    sampler = completed(**{"description": model(variance=True), "steps": 3, "samples": 2} | case)
    assert (sampler.samples, sampler.uncertainty) == (samples, uses_head)
