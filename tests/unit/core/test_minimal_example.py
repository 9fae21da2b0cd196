"""examples/minimal.py: the core alone trains and restores, with the result of `enhance`."""

import re
import runpy
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import torch

from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.imaging.specimen import simulate_specimen
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec

EXAMPLE = Path(__file__).parents[3] / "examples/minimal.py"
STEPS = 100
pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def example():
    return SimpleNamespace(**runpy.run_path(str(EXAMPLE)))


@pytest.fixture(scope="module")
def tissue():
    return simulate_specimen((51, 64, 176)).image


def test_example_uses_only_the_core():
    assert set(re.findall(r"(?:from|import) emdiffuse\.?(\w*)", EXAMPLE.read_text())) == {"core"}


def test_example_beats_interpolation(example, tissue, tmp_path, capsys):
    tifffile.imwrite(tmp_path / "volume.tif", tissue)
    example.main(tmp_path / "volume.tif", tmp_path / "restored.tif", STEPS)
    linear, mean, sample = map(float, re.findall(r"([\d.]+) dB", capsys.readouterr().out))
    assert mean > linear + 0.2 and mean > sample
    assert np.abs(tifffile.imread(tmp_path / "restored.tif") - tissue[34:]).mean() < 5


def test_example_restores_like_enhance(example, tissue, tmp_path):
    low, high = np.percentile(tissue, (0.5, 99.5))
    volume = torch.tensor(2 * (tissue - low) / (high - low) - 1).float()
    network = example.train(volume[:34], STEPS)
    ours = (example.fill_gaps(network, volume[34::4]).numpy() + 1) / 2 * (high - low) + low

    spec = NativeSpec(channels=16, multipliers=(1, 2), blocks=1, residual_scale=example.RESIDUAL_SCALE)
    save_model(tmp_path / "model", network, ModelDescription(task="vemdiffuse-i", factors=(4,), network=spec))
    settings = Enhancement(tmp_path / "model", voxel_size=(40, 10, 10))
    enhance(tissue[34::4], tmp_path / "restored.tif", settings)

    difference = np.std(tifffile.imread(tmp_path / "restored.tif") - ours)
    linear = np.apply_along_axis(lambda line: np.interp(np.arange(17) / 4, range(5), line), 0, tissue[34::4])
    assert difference < 0.5 < np.std(linear - ours) / 3  # rounding alone gives 0.25 grey levels
