"""A project measures a stack once, and separate images not at all."""

from unittest import mock

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.acquire import acquire, convert_source
from emdiffuse.acquisition.conversion.provenance import ConversionSettings
from emdiffuse.config import Alignment, layout
from emdiffuse.config.datasets import Dataset
from emdiffuse.evaluation.findings import dataset_findings
from emdiffuse.readers import open_source
from emdiffuse.registration.register import register
from emdiffuse.registration.stacks import alignment_check, register_volume
from emdiffuse.stores import cells


@pytest.fixture
def measured(monkeypatch):
    measure = mock.Mock(side_effect=cells.measure_cell)
    monkeypatch.setattr(cells, "measure_cell", measure)
    monkeypatch.setattr(register_volume, "draw_alignment", lambda *arguments: arguments[-1].touch())
    monkeypatch.setattr(alignment_check, "draw_quality", lambda *arguments: arguments[-1].touch())
    return measure


@pytest.mark.slow
@pytest.mark.parametrize(("jump", "method"), [(6, "elastic"), (0, "elastic"), (0, "check")])
def test_stack_is_measured_once_and_keeps_its_findings(specimen, tmp_path, measured, jump, method):
    stack = specimen[:7, :140, :140].copy()
    stack[2] = specimen[2, jump : jump + 140, :140]
    stack[4] = gaussian_filter(stack[4], 3)
    file = str(tmp_path / "a.tif")
    tifffile.imwrite(file, stack)
    settings = {"source": file, "voxel_size": {"z": 10, "y": 10, "x": 10}, "alignment": {"method": "elastic"}}
    acquired, quality = layout.acquired_store(tmp_path, "a"), layout.alignment_quality(tmp_path, "a")
    convert_source(open_source(file), ConversionSettings.of(Dataset.model_validate(settings)), acquired, "a")
    assert not measured.called

    out = layout.registered_store(tmp_path, "a")
    register(acquired, Alignment(method=method), out, quality, quality.with_suffix(".png"))
    assert measured.call_count == len(stack)
    assert [(each.kind, each.first) for each in dataset_findings(tmp_path, "a")] == [("blurred", 4)]


def test_separate_images_get_no_record(specimen, tmp_path, measured):
    tifffile.imwrite(tmp_path / "a.tif", np.asarray(specimen[:50:10]))
    acquire(tmp_path / "a.tif", (10, 10, 10), tmp_path / "a.ome.zarr", "a", images=True)
    assert not measured.called
