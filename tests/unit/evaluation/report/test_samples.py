"""The diffusion sample of the report is the one that `texture: 1` restores."""

import shutil
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume
from restoring import run
from simulated import tissue, with_noise

from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.report.pictures import RestorationView
from emdiffuse.evaluation.report.samples import diffusion_sample
from emdiffuse.stores.volume import open_volume

DEFAULTS = {"name": None, "steps": None, "samples": 1, "texture": None}
CASES = {"emdiffuse-n": (1, {"kind": "images"}), "vemdiffuse": (4, {"thickness": 1.0})}
PLAIN = {"uncertainty": False, "texture": 0, "sharpen": 0}


def view_of(folder, name, model=None, **sampler):
    factor, facts = CASES[name]
    scan = with_noise(tissue()[:9:4, :32, :32], 12)
    source = write_volume(folder / "a.ome.zarr", scan, (10 * factor, 10, 10), **facts)
    plan = run(source, model or model_folder(name), folder, **DEFAULTS | sampler)
    volumes = {"input": open_volume(source), "restored": open_volume(plan.restored)}
    return RestorationView(volumes, plan.grid.z, np.s_[0:3, 4:28, 8:32], (factor, 20, 20), (0.0, 255.0))


@pytest.mark.parametrize("name", ["emdiffuse-n", pytest.param("vemdiffuse", marks=pytest.mark.slow)])
def test_sample_is_that_of_the_restoration(tmp_path, name):
    mean, drawn = view_of(tmp_path / "a", name, uncertainty=True), view_of(tmp_path / "b", name, texture=1)
    sample = diffusion_sample(mean)
    assert np.abs(sample - drawn.plane("restored", 0)).mean() < 0.1
    assert np.abs(sample - mean.plane("restored", 0)).mean() > 1
    assert diffusion_sample(drawn) is None


@pytest.mark.slow
def test_report_needs_no_model(tmp_path):
    model = shutil.copytree(model_folder("emdiffuse-n"), tmp_path / "model")
    view = view_of(tmp_path, "emdiffuse-n", model, uncertainty=True)
    shutil.rmtree(model)
    assert diffusion_sample(view) is None


@pytest.mark.parametrize(
    "sampler",
    [None, PLAIN, {"uncertainty": True, "texture": 1}, {"uncertainty": True, "sharpen": 1}],
)
def test_only_a_plain_mean_with_a_predicted_error_gets_a_sample(sampler):
    facts = SimpleNamespace(sampler=sampler and SimpleNamespace(**PLAIN | sampler))
    assert diffusion_sample(SimpleNamespace(facts=facts)) is None
