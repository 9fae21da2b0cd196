"""The diffusion sample of the report is the one that `texture: 1` restores."""

import shutil
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from helpers import write_volume
from restoring import run
from simulated import tissue, with_noise

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.report import samples
from emdiffuse.evaluation.report.pictures import RestorationView, panel_rows
from emdiffuse.evaluation.report.samples import diffusion_sample
from emdiffuse.stores.volume import open_volume

DEFAULTS = {"name": None, "steps": None, "samples": 1, "texture": None}
CASES = {"emdiffuse-n": (1, {"kind": "images"}), "vemdiffuse": (4, {"thickness": 1.0})}
PLAIN = {"uncertainty": False, "texture": 0, "sharpen": 0}


def view_of(folder, name, model=None, **sampler):
    factor, facts = CASES[name]
    scan = with_noise(tissue((9, 48, 48))[::4], 12)
    source = write_volume(folder / "a.ome.zarr", scan, (10 * factor, 10, 10), **facts)
    plan = run(source, model or model_folder(name), folder, **DEFAULTS | sampler)
    volumes = {"input": open_volume(source), "restored": open_volume(plan.restored)}
    return RestorationView(volumes, plan.grid.z, np.s_[0:3, 4:44, 8:48], (factor, 20, 20), (0.0, 255.0))


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_sample_is_that_of_the_restoration(tmp_path, name):
    mean, drawn = view_of(tmp_path / "a", name, uncertainty=True), view_of(tmp_path / "b", name, texture=1)
    sample = diffusion_sample(mean)
    assert np.abs(sample - drawn.plane("restored", 0)).mean() < 0.1
    assert np.abs(sample - mean.plane("restored", 0)).mean() > 1
    assert diffusion_sample(drawn) is None
    rows, _ = panel_rows(replace(mean, sample=sample), ["restored"], 10**6, None)
    assert list(rows[1]["cells"]) == ["sample", "restored"]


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


def test_sample_is_drawn_of_the_shown_plane_with_full_texture(monkeypatch):
    plan, model = Mock(), Mock()
    restore = Mock(return_value=(np.array([[[1, 2]]]), None))
    monkeypatch.setattr(samples, "read_plan", lambda path: plan)
    monkeypatch.setattr(samples, "open_input", lambda plan: "input")
    monkeypatch.setattr("emdiffuse.models.inference.RestorationModel.load", lambda folder: model)
    monkeypatch.setattr("emdiffuse.restoration.running.in_memory.restore_box", restore)
    restored = Mock()
    restored.restoration.sampler = Sampler(uncertainty=True, steps=1)
    view = RestorationView({"restored": restored}, ImageStack(5), np.s_[0:5, 3:4, 6:8], (2, 3, 7), (0, 1))
    assert diffusion_sample(view).tolist() == [[1, 2]]
    model.description.resolve.assert_called_once_with(Sampler(uncertainty=True, texture=1))
    plan.facts.but.assert_called_once_with(sampler=model.description.resolve())
    plan.but.assert_called_once_with(facts=plan.facts.but(), tiling=samples.SMALL_TILES)
    restore.assert_called_once_with(plan.but(), "input", model, np.s_[2:3, 3:4, 6:8])
