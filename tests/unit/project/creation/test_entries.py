"""The restorations that `init` lists, and the keys that it gives to training data."""

from dataclasses import replace

import pytest

from emdiffuse.config.instruments import Instrument
from emdiffuse.project.creation import entries
from emdiffuse.project.creation.entries import RestorationEntry
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain
from emdiffuse.project.creation.survey import RawData

GIVEN = GivenModel("emdiffuse-n", "emdiffuse-n")
DENOISE = ModelToTrain("denoise", "emdiffuse-n", ("a",))
NOISY = replace(DENOISE, noisy=True)
GAPS = ModelToTrain("gaps", "vemdiffuse-i", ("a",), (4,))
PUBLISHED = replace(DENOISE, settings={"recipe": "published"})


def data(kind="volume", spacing=40, name="a", **fields):
    return RawData(name, None, name, kind, (9, 64, 64), "uint8", (spacing, 10, 10), **fields)


@pytest.mark.parametrize(
    ("restored", "model", "expected"),
    [
        (data(), GIVEN, {"model": "restorer"}),
        (data(), replace(GIVEN, named=False), {}),
        (data(spacing=10), GAPS, {}),
        (data(), GAPS, {"model": "gaps"}),
        (data(), PUBLISHED, {"model": "denoise"}),
        (data(), NOISY, {"model": "denoise"}),
        (data("images", 10), DENOISE, {"model": "denoise"}),
        (data(spacing=10), DENOISE, {"model": "denoise"}),
        (data(spacing=100), DENOISE, {"name": "gaps", "denoiser": "denoise"}),
        (data(spacing=400), DENOISE, {"model": "denoise"}),
    ],
)
def test_entry_uses_the_model_where_it_suits(restored, model, expected):
    proposal = ModelProposal(model, (restored,))
    assert entries.restoration_entry(restored, proposal, None) == RestorationEntry("a", **expected)
    assert entries.restoration_entry(restored, proposal, GIVEN).denoiser == "denoiser"


@pytest.mark.parametrize(
    ("given", "models", "role", "keys"),
    [
        (data(), [GAPS], "training", {"alignment": "if-needed"}),
        (data(), [GAPS], "restored", {"alignment": "if-needed"}),
        (data(name="b"), [GAPS], "restored", {}),
        (data(name="b"), [GAPS, GIVEN], "tests", {"alignment": "if-needed"}),
        (data("pairs"), [DENOISE], "restored", {}),
        (data("images"), [DENOISE], "restored", {}),
        (data(instrument=Instrument("fib-sem")), [GAPS], "training", {}),
    ],
)
def test_training_data_state_their_conversion(given, models, role, keys):
    first, *others = (ModelProposal(model, ()) for model in models)
    proposal = replace(first, other_proposals=tuple(others), **{role: (given,)})
    assert entries.as_training_data(given, proposal) == replace(given, **keys)
