"""When stored calibrations, baselines, excerpts and reports count as up to date."""

import json
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.config import Calibration, Config, layout
from emdiffuse.config.paths import TORCHVISION_WEIGHTS
from emdiffuse.evaluation import provenance
from emdiffuse.evaluation.provenance import needs_check
from emdiffuse.stores.provenance import stage_provenance

RAW = stage_provenance("raw", "", {})
RESTORATION = SimpleNamespace(dataset="a", label="m")


def record(path, **settings):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps({"made": stage_provenance("test", "", settings).as_json()}))


def test_calibration_hashes_its_settings_but_not_the_name_of_its_data():
    settings = Calibration(dataset="a", block=32)
    plain, second = (provenance.calibration_provenance("a", settings, flag, RAW) for flag in (False, True))
    assert "dataset" not in plain.settings and plain.settings["block"] == 32
    assert second.settings == plain.settings | {"second_scan": True}


@pytest.mark.parametrize(
    ("scale", "absent", "is_needed"),
    [
        (2, "", False),
        (1, "", True),
        (2, "current excerpt", True),
        (2, "excerpt", True),
        (2, "reason", True),
        (2, "deletion", True),
    ],
)
def test_deleted_input_is_not_converted_again_only_to_check_an_enlargement(
    tmp_path, scale, absent, is_needed
):
    config = SimpleNamespace(
        task_of=lambda item: SimpleNamespace(scale=scale),
        truth=lambda item: "b",
        shown_stores=lambda item: ["a", "b"],
        is_checked=lambda item: True,
    )
    for name in "ab" if absent == "deletion" else "b":
        record(layout.registered_store(tmp_path, name) / "zarr.json")
    record(layout.restored_store(tmp_path, "a", "m") / "zarr.json")
    if absent != "excerpt":
        excerpt = layout.excerpt(tmp_path, "a", "m")
        excerpt.parent.mkdir(parents=True, exist_ok=True)
        np.savez(excerpt, hash=provenance.excerpt_hash(config, RESTORATION, tmp_path))
    if absent == "current excerpt":
        record(layout.evaluation(tmp_path, "a", "m"))
    if absent == "reason":
        record(layout.check(tmp_path, "a", "m"))
    assert needs_check(config, RESTORATION, tmp_path) == is_needed


def test_hash_of_the_report_changes_with_each_result(tmp_path):
    config = Config.model_validate(
        {
            "datasets": {"a": {"source": "a.tif", "images": True, "voxel_size": {"z": 1, "y": 1, "x": 1}}},
            "models": {"m": {"task": "emdiffuse-n", "weights": "m.pth"}},
            "restorations": [{"dataset": "a", "model": "m"}],
        }
    )
    hashes = {provenance.report_hash(config, tmp_path)}
    for path in (layout.alignment_quality(tmp_path, "a"), layout.check(tmp_path, "a", "m")):
        record(path)
        hashes.add(provenance.report_hash(config, tmp_path))
    assert len(hashes) == 3


def test_weights_of_lpips_are_known_by_their_file_unless_they_are_downloaded():
    assert provenance.lpips_provenance(None, lambda path: RAW) is None
    assert provenance.lpips_provenance("alexnet.pth", lambda path: RAW) == RAW
    assert "url" in provenance.lpips_provenance(TORCHVISION_WEIGHTS, lambda path: RAW).settings
