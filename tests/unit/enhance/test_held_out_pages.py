"""Held-out pages of stacks are read with their neighbours, and decide whether a trained denoiser is kept."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import ANY, Mock, call

import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal

from emdiffuse.enhance import adapt_stacks
from emdiffuse.enhance.adapt_stacks import HeldOutPage
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(adapt_stacks, name, mock)
        return mock

    return install


def pair(name, page):
    return SimpleNamespace(name=name, page=page, moving="stack.tif")


def test_pages_are_cut_with_their_neighbours_unless_they_were_cropped(stub, monkeypatch, tmp_path):
    stack = np.arange(9 * 8 * 10, dtype=np.float32).reshape(9, 8, 10)
    intensity = Intensity(low=3, high=700)
    source = Mock(fields=[pair(name, None) for name in ("single", "cropped", "page")])
    source.image = lambda field, role: Mock(array=stack[None, 7] + (field == 1), intensity=intensity)
    source.truth = lambda field, box: (field, box)
    stub("PairSource", source)
    stub("PatchStore", Mock(origins=np.zeros((0, 9))))
    stub("validation_boxes", {(0, field): [np.s_[0:1, 2:5, 1:9]] for field in range(3)})
    stub("open_pair_image", Mock(shape=stack.shape, read=lambda first, last, y, x: stack[first:last, y, x]))
    written = stub("write_region_image")
    stub("open_volume", side_effect=Path)
    monkeypatch.setattr(adapt_stacks, "MAX_REGION_SIDE", 6)
    (tmp_path / "pages/stale").mkdir(parents=True)
    job = Mock(store=tmp_path / "patches.zarr", model=Mock(task="emdiffuse-n"))
    pages = adapt_stacks.held_out_pages(
        job, None, [pair("single", None), pair("cropped", 7), pair("page", 7)], None
    )
    path = tmp_path / "pages/2.ome.zarr"
    assert pages == [HeldOutPage(path, 3, (2, np.s_[0:1, 2:5, 1:7]))]
    _, slices, voxel_size = written.call_args.args
    assert_array_equal(slices, stack[4:9, 2:5, 1:7])
    assert voxel_size == (UNKNOWN_PIXEL_SIZE,) * 3
    assert written.call_args.kwargs == {"kind": "images", "intensity": intensity}
    assert not (tmp_path / "pages/stale").exists()


@pytest.mark.parametrize(("task", "page"), [("emdiffuse-n", None), ("emdiffuse-r", 3)])
def test_only_a_denoiser_of_stacks_has_pages(task, page):
    assert adapt_stacks.held_out_pages(Mock(model=Mock(task=task)), None, [pair("a", page)], None) == []


@pytest.mark.parametrize(
    ("pages", "is_denoiser", "is_new", "is_tested"),
    [([1], True, True, True), ([], True, True, False), ([1], False, True, False), ([1], True, False, False)],
)
def test_only_a_denoiser_with_new_weights_is_tested(pages, is_denoiser, is_new, is_tested, stub):
    stub("read_description", Mock(replaces_denoiser=is_denoiser))
    stub("has_new_weights", is_new)
    stub("_measure", "gain")
    stub("choose", side_effect=lambda *arguments: arguments)
    applied = stub("apply_choice")
    adapt_stacks.choose_on_pages(pages, Mock(experiment=Path()))
    assert applied.call_args == (call(("held-out stacks", "gain"), ANY) if is_tested else None)


def test_short_stack_is_measured_silently_and_with_a_caveat(stub, caplog):
    stub("RestorationModel")
    stub("model_folder")
    stub("_page_errors", side_effect=lambda *_: logger.warning("temporary") or np.ones(2))
    page = HeldOutPage(Mock(array=np.zeros((6, 2, 2))), 3, None)
    measurement = adapt_stacks._measure(Mock(experiment=Path(), device="cpu"), [page])
    assert measurement.data.endswith("(only 5 of 6; expect less in a deeper stack)") and not caplog.messages


def test_errors_are_squared_in_units_of_the_intensity_range_where_there_is_a_truth(stub):
    chain = stub("chain_from_settings")
    stub("draft_plan", Mock(shape=(7, 2, 3)))
    restored = stub("restore_box", [np.full((1, 2, 3), 30.0)])
    stack = Mock(intensity=Mock(span=40))
    pages = [HeldOutPage(stack, 4, np.full((1, 2, 3), level)) for level in (18, np.nan, 38)]
    assert_allclose(adapt_stacks._page_errors(Mock(), pages), [0.09, 0.04])
    assert restored.call_args.args[3] == np.s_[4:5, 0:2, 0:3]
    settings = chain.call_args.args[2]
    assert settings.sampler.neighbours and settings.tiling.fit
