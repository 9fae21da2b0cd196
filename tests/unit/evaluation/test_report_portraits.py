"""The portrait of a stack is made from the right store, and kept until a store changes."""

import shutil
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config import layout
from emdiffuse.evaluation.report import portraits
from emdiffuse.evaluation.report.portraits import SLICE_MEASURES, load_or_make_portrait
from emdiffuse.stores.findings import Finding

VALUES = np.random.default_rng(0).integers(0, 200, (3, 12, 20), np.uint8)
SIZE = (40, 10, 10)
DAMAGED, BLURRED, DISPLACED = (
    Finding(kind=kind, first=z, last=z) for z, kind in enumerate(("damaged", "blurred", "displaced"))
)


@pytest.fixture(autouse=True)
def _simple_measurements(monkeypatch):
    """Let each curve be the first pixel of the slices, and each picture the first row of its slice."""

    def statistics(volume):
        curve = volume.array[:, :, :][:, 0, 0]
        return Mock(curves=lambda: SimpleNamespace(**dict.fromkeys(SLICE_MEASURES, curve)))

    def take_pictures(array, findings, tissue):
        return {finding.kind: array[:, :, :][finding.first, 0] for finding in findings}

    monkeypatch.setattr(portraits, "cell_statistics", statistics)
    monkeypatch.setattr(portraits, "tissue_field", lambda *_: np.s_[3:8, 0:9])
    monkeypatch.setattr(portraits.evidence, "take_pictures", take_pictures)


def test_portrait_is_kept_until_a_store_changes(tmp_path, monkeypatch):
    monkeypatch.setattr(portraits, "dataset_findings", lambda *_: [DAMAGED, DISPLACED])
    assert load_or_make_portrait(tmp_path, "a") is None
    acquired = write_volume(layout.acquired_store(tmp_path, "a"), VALUES, SIZE, findings=(), missing=(1,))
    for offset in (1, 2):
        write_volume(layout.registered_store(tmp_path, "a"), VALUES + offset, SIZE)
        portrait = load_or_make_portrait(tmp_path, "a")
        np.testing.assert_array_equal(portrait.curves["noise"], VALUES[:, 0, 0] + offset)
    shutil.rmtree(acquired / "0")
    saved = load_or_make_portrait(tmp_path, "a")
    assert (saved.header.row, saved.header.columns, saved.header.changes) == (5, (0, 20), ())
    np.testing.assert_array_equal(saved.side, [VALUES[0, 5], [np.nan] * 20, VALUES[2, 5]])
    np.testing.assert_equal(saved.pictures, {"displaced": VALUES[2, 0] + 2})


@pytest.mark.parametrize(
    ("findings", "limit", "is_measured", "changes"),
    [(None, 720, True, (DAMAGED, BLURRED)), (None, 719, False, ()), ((), 719, True, ())],
)
def test_store_of_an_earlier_version_is_examined_unless_it_is_huge(
    tmp_path, monkeypatch, findings, limit, is_measured, changes
):
    monkeypatch.setattr(portraits, "MAX_UNMEASURED_VOXELS", limit)
    monkeypatch.setattr(portraits, "classify_slices", lambda volume: (Mock(), None))
    monkeypatch.setattr(portraits, "findings_of_damage", lambda damage: [DAMAGED])
    monkeypatch.setattr(portraits, "find_changes", lambda record, skipped: [BLURRED])
    write_volume(layout.acquired_store(tmp_path, "a"), VALUES, SIZE, findings=findings)
    portrait = load_or_make_portrait(tmp_path, "a")
    assert portrait.header.changes == changes and list(portrait.pictures) == [each.kind for each in changes]
    assert np.isfinite(portrait.curves["noise"]).tolist() == [is_measured] * 3


def test_images_are_a_stack_only_if_they_are_aligned():
    keys = {
        "volume": (None, False, None),
        "images": (None, True, None),
        "pairs": (None, False, "p"),
        "series": ("a", True, None),
    }
    datasets = {
        name: Mock(aligned_by=by, images=images, pairs=pairs) for name, (by, images, pairs) in keys.items()
    }
    config = Mock(datasets=datasets, restorations=[Mock(dataset=name) for name in [*datasets, "volume"]])
    assert portraits.stack_datasets(config) == ["volume", "series"]
