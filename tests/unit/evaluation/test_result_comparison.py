"""The comparison of a result with its measured slices, on arrays in memory."""

from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from numpy.testing import assert_allclose
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Sampler
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import own_result
from emdiffuse.evaluation.own_result import ResultComparison, compare_result
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume

MADE = stage_provenance("register", "a", {})
RANDOM = np.random.default_rng(0)
DETAIL = (
    90 * gaussian_filter(RANDOM.normal(size=(3, 128, 96)), (0, 1.5, 1.5)) * (np.arange(128) >= 64)[:, None]
)
COARSE = 128 + 3000 * gaussian_filter(RANDOM.normal(size=(128, 96)), 16)
MEASURED = COARSE + DETAIL + RANDOM.normal(size=DETAIL.shape)


@pytest.fixture
def plan(monkeypatch, tmp_path):
    """A plan that denoises three slices, whose result `finest_level` is the array itself."""
    volume = Volume(Path("a"), MEASURED, (1, 1, 1), VolumeMetadata(made=MADE))
    monkeypatch.setattr(own_result, "open_volume", lambda path: volume)
    monkeypatch.setattr(own_result, "Array", np.asarray)
    monkeypatch.setattr(own_result, "shipped_version", lambda folder: None)
    return SimpleNamespace(
        slices=3,
        facts=volume.facts,
        single_images=True,
        input=None,
        model=None,
        source=MADE,
        hash="h",
        restored=tmp_path / "restored.ome.zarr",
        finest_level=MEASURED.copy(),
        tissue=None,
        factor=1,
        scale=1,
        grid=SimpleNamespace(z=ImageStack(3)),
        missing=(0,),
        sampler=Sampler(),
    )


def test_slice_that_has_lost_its_detail_is_reported(plan):
    plan.finest_level[1] -= DETAIL[1]
    comparison = compare_result(plan)
    assert_allclose(comparison.kept, [np.nan, 0, 1], atol=0.15)
    assert comparison.wiped.tolist() == [1]
    assert comparison.warning.startswith(
        "more was removed from slice 1 than noise can explain: around x = 48"
    )
    assert "`sampler.strength: " in comparison.warning
    assert_allclose(comparison.pictures, [MEASURED[1], plan.finest_level[1]], atol=1e-3)


def test_enlarged_result_is_binned_and_compared_only_within_the_mask(plan, monkeypatch):
    cells = np.ones((1, 4, 3), bool)
    cells[0, 0, 2] = False
    monkeypatch.setattr(TissueMask, "load", lambda *_: TissueMask(cells, (3, 32, 32), MADE))
    vars(plan).update(scale=2, finest_level=MEASURED.repeat(2, 1).repeat(2, 2), tissue=MADE, tissue_file=None)
    comparison = compare_result(plan)
    assert_allclose(comparison.kept, [np.nan, 1, 1], atol=1e-3)
    assert (comparison.warning, comparison.wiped.size) == ("", 0)
    assert (
        np.isnan(comparison.pictures[:, :32, 64:]).all()
        and np.isnan(comparison.pictures).sum() == 2 * 32 * 32
    )
    cells[:] = False
    assert compare_result(plan) is None


@pytest.mark.parametrize(
    ("slices", "kind", "single_images", "is_compared"),
    [(1, "volume", False, False), (2, "images", True, False), (2, "images", False, True)],
)
def test_only_stacks_are_compared(plan, slices, kind, single_images, is_compared):
    vars(plan).update(slices=slices, facts=VolumeMetadata(kind=kind), single_images=single_images, missing=())
    assert (compare_result(plan) is not None) == is_compared


def test_comparison_is_saved_unless_the_input_was_replaced(plan):
    plan.restored.mkdir()
    (plan.restored / "zarr.json").write_text(f'{{"made": {MADE.model_dump_json()}}}')
    vars(plan).update(hash=MADE.hash, source=stage_provenance("other", "", {}))
    assert own_result.load_or_compare(plan) is None
    plan.source = MADE
    first = own_result.load_or_compare(plan)
    plan.finest_level = None
    np.testing.assert_equal(tuple(own_result.load_or_compare(plan)), tuple(first))


@pytest.mark.parametrize(("kept", "percent", "stored"), [(0.87654, "88 %", 0.877), (1.2, "100 %", 1.2)])
def test_least_kept_detail_is_announced_unless_there_is_a_warning(monkeypatch, kept, percent, stored):
    monkeypatch.setattr(own_result, "announce", announce := Mock())
    monkeypatch.setattr(own_result, "logger", logger := Mock())
    comparison = ResultComparison(np.array([np.nan, kept, 1.5]), None, np.array([4]), None, "there", "")
    assert comparison.as_json() == {
        "least_kept": stored,
        "wiped": [4],
        "worst_region": "there",
        "warning": "",
    }
    comparison.log("a")
    comparison._replace(warning="lost").log("b")
    assert [call.args[1:] for call in announce.call_args_list] == [("a", percent)]
    logger.warning.assert_called_once_with("%s: %s", "b", "lost")


@pytest.mark.parametrize(("stop", "edges"), [(11, [10, 11]), (778, [10, 778]), (779, [10, 522, 779])])
def test_narrow_remainder_joins_the_last_window(stop, edges):
    assert own_result._window_sides(slice(10, stop)) == list(map(slice, edges[:-1], edges[1:]))


def test_result_is_averaged_over_the_thickness_of_each_slice():
    result = np.arange(12.0)[:, None, None] * np.ones((1, 2, 2))
    grid = SliceGrid(4, Fraction(3), thickness=Fraction(1))
    averages = own_result._slice_averages(result, grid, range(1, 4), np.s_[:1, :1])
    assert_allclose(np.ravel(list(averages)), [4, 7, 10], rtol=1e-6)


def test_mask_is_read_at_the_cell_of_each_pixel():
    cells = np.zeros((2, 2, 2), bool)
    cells[1, 1, 0] = True
    marked = own_result._marked_pixels(TissueMask(cells, (4, 2, 3), MADE), ProbeWindow(5, *np.s_[1:3, 2:4]))
    assert marked.tolist() == [[False, False], [True, False]]


def test_slabs_of_a_large_stack_share_out_the_windows_within_the_mask(plan, monkeypatch):
    """Each slab has ceil(64 / 3 / 2^2) = 6 slices, and gets ceil(0.3 * 8) = 3 of the windows."""
    monkeypatch.setattr(own_result, "FULLY_COMPARED_PIXELS", 0.3 * 14 * 1024 * 2048)
    monkeypatch.setattr(own_result, "_sections_in", lambda box, *_: [box])
    volume = SimpleNamespace(valid=(slice(0, 1024), slice(0, 2048)))
    vars(plan).update(slices=14, factor=3, scale=2)
    boxes = list(own_result._sections(plan, volume))
    assert [slab for slab, *_ in boxes] == [slice(0, 6)] * 3 + [slice(6, 12)] * 3 + [slice(12, 14)] * 3
    assert len({(y.start, x.start) for _, y, x in boxes[:8]}) == 8
