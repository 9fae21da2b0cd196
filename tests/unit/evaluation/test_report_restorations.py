"""Each restoration gets its share of the budget, and a section that says what was done."""

from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from helpers import write_volume
from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config, Sampler, layout
from emdiffuse.config.settings import parse
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.report import pictures, restorations
from emdiffuse.evaluation.report.pictures import RestorationView, data_uri
from emdiffuse.stores.facts import RestoredMetadata, VolumeMetadata

PROJECT = parse(Config, CONFIG)
ITEM = PROJECT.restorations[0]
THIN = SliceGrid(3, Fraction(4))
EMPTY = {"share": 0.25, "block": 4, "contrast": 1, "noisy": 1}
AS_MEASURED = (
    "Real slices are as measured, with their noise, which shows as rows of dots along z; "
    "the setting sampler.even removes them."
)


def view_of(grid=THIN, path=None, others=(), **facts):
    values = np.full((9, 16, 24), 200, np.uint8)
    values[:, :, 12:] = 110
    volume = SimpleNamespace(array=values, voxel_size=(40, 10, 10), path=path, facts=VolumeMetadata())
    volume.restoration = RestoredMetadata(**facts)
    volumes = dict.fromkeys(["input", "restored", *others], volume)
    return RestorationView(volumes, grid, np.s_[0:9, 6:10, 5:17], (6, 8, 11), (20.0, 200.0))


def row_of(item=ITEM, is_cubic=False, **keys):
    procedure = SimpleNamespace(is_cubic=is_cubic, model=None)
    keys = {"result": {}, "shipped": None, "choices": ()} | keys
    return SimpleNamespace(item=item, name=item.dataset, model="net", procedure=procedure, **keys)


@pytest.mark.parametrize(
    ("max_sections", "budget", "allowances", "thumbnails"),
    [
        (3, 9600, {1: 4700, 2: 3200, 3: 9200}, []),
        (2, 9600, {1: 4600, 2: 2400}, [1, 3]),
        (2, 14400, {1: 7000, 2: 3600}, [1, 2, 3]),
    ],
)
def test_small_volumes_leave_their_budget_to_larger_ones(
    tmp_path, monkeypatch, max_sections, budget, allowances, thumbnails
):
    def open_volume(path):
        return SimpleNamespace(array=np.zeros({"a": 2, "b": 1, "c": 3}[path.parent.name]))

    monkeypatch.setattr(restorations, "MAX_DETAILED_SECTIONS", max_sections)
    monkeypatch.setattr(restorations, "open_volume", open_volume)
    monkeypatch.setattr(restorations, "_view", Mock())
    monkeypatch.setattr(restorations, "procedure_from_view", Mock())
    monkeypatch.setattr(restorations, "_section", lambda *arguments: (arguments[-1], 200))
    monkeypatch.setattr(pictures, "side_by_side", Mock())
    config = PROJECT.model_copy(update={"restorations": [ITEM.but(name=name) for name in "abc"]})
    rows = restorations.restoration_rows(config, tmp_path, 600_000 + budget, {}, {})
    assert {row.number: row.section for row in rows if row.section} == allowances
    assert [row.number for row in rows if hasattr(row, "thumbnails")] == thumbnails
    assert not any(row.shipped for row in rows)


def test_warnings_come_first_and_then_open_findings():
    rows = [SimpleNamespace(warns=warns, is_open=is_open) for warns, is_open in ((0, 0), (0, 1), (1, 0))]
    assert restorations.urgent_first(rows) == rows[::-1]


@pytest.mark.parametrize(("side", "sample"), [(64, None), (65, "sample")])
def test_view_is_saved_as_an_excerpt_with_a_sample_unless_it_is_a_thumbnail(
    tmp_path, monkeypatch, side, sample
):
    monkeypatch.setattr(restorations, "open_view", lambda *_: view_of())
    monkeypatch.setattr(restorations, "diffusion_sample", lambda view: "sample")
    monkeypatch.setattr(restorations, "save_excerpt", save := Mock(side_effect=PermissionError))
    view = restorations._view(PROJECT, row_of(), tmp_path, side)
    assert view.sample == sample and save.call_args.args[-1] is view


@pytest.mark.parametrize(
    ("result", "choices", "used"), [({}, (), 0), ({"a": 1}, (), 40), ({"a": 1}, "a", 40)]
)
def test_panels_and_viewer_share_what_the_check_leaves(tmp_path, monkeypatch, result, choices, used):
    panels = Mock(return_value=([{"cells": {"input": data_uri(bytes(100))}}], 7))
    viewer = Mock(return_value={"sheets": {"input": {"image": data_uri(bytes(5))}}})
    check = Mock(return_value={"image": data_uri(bytes(40))})
    monkeypatch.setattr(pictures, "panel_rows", panels)
    monkeypatch.setattr(pictures, "overview_pictures", Mock())
    monkeypatch.setattr(restorations, "build_viewer_data", viewer)
    monkeypatch.setattr(restorations, "check_section", check)
    monkeypatch.setattr(restorations, "cited_weights", Mock())
    others = [f"restored by {name}" for name in "abc"]
    view = view_of(others=[*others, "truth"])
    row = row_of(result=result, choices=choices)
    section, total = restorations._section(PROJECT, row, tmp_path, view, 1000)
    names = ["input", "linear", "restored", *others[:2], "truth"]
    assert panels.call_args.args[1:] == (names, (1000 - used) // 4, None)
    assert viewer.call_args.args[1:] == ("vemdiffuse-i", 7, 900 - used)
    assert (total, section["steps"], "check" in section) == (used + 105, (), bool(result))
    assert not result or check.call_args.kwargs == {"is_trained": bool(choices)}


def test_decided_steps_become_sentences(tmp_path, monkeypatch):
    monkeypatch.setattr(restorations, "read_decision", lambda path: Mock(steps=["1. use `a`. Then b"]))
    deciding, fixed = (Mock(dataset="a", label="m", decide=decide) for decide in (True, False))
    assert restorations._decided_steps(deciding, tmp_path) == ()
    path = layout.decision(tmp_path, "a", "m")
    path.parent.mkdir(parents=True)
    path.touch()
    assert restorations._decided_steps(deciding, tmp_path) == ("Use a. Then b.",)
    assert restorations._decided_steps(fixed, tmp_path) == ()


def test_description_of_gaps_names_the_spacings_and_the_unseen_truth():
    assert restorations._describe_restoration(PROJECT, row_of(is_cubic=True), view_of()) == [
        "thin (3 slices, 40 nm apart) was restored to 9 slices, 10 nm apart, by cubic interpolation.",
        AS_MEASURED,
        "Generated slices are compared with whole, whose pixels were not among its training data, and so are "
        "interpolated slices, on the same voxels.",
    ]


@pytest.mark.parametrize(
    ("keys", "truth"),
    [
        ({}, "clean"),
        ({"dataset": "pairs", "truth": None}, "the clean images of these pairs"),
    ],
)
def test_description_of_images_names_their_truth(keys, truth):
    config = parse(Config, CALIBRATED)
    item = config.restorations[0].but(**keys)
    first, last = restorations._describe_restoration(config, row_of(item), view_of(ImageStack(9)))
    assert (
        first
        == f"{item.dataset} (9 images with 10 nm pixels) was restored by the model net, trained on pairs."
    )
    assert last.startswith(f"The images are compared with {truth}, whose")


@pytest.mark.parametrize(
    ("slices", "replaced", "portion", "more"), [(3, 0, "all", [AS_MEASURED]), (2, 1, "2", [])]
)
def test_replaced_slices_are_not_called_measured(slices, replaced, portion, more):
    view = view_of(denoising={"model": "n", "weights": "", "slices": slices, "replaced": replaced})
    sentences = list(restorations._describe_real_slices(ITEM, view))
    assert sentences == [f"Before that, n denoised {portion} of its slices.", *more]


def test_thick_slices_have_no_texture_of_their_own():
    thick = SliceGrid(3, Fraction(3), thickness=Fraction(1))
    assert list(restorations._describe_real_slices(ITEM, view_of(thick))) == []
    assert list(restorations._describe_real_slices(ITEM.but(real_slices="n"), view_of())) == []


@pytest.mark.parametrize(
    ("share", "sampler", "portion", "end"),
    [
        (0.001, None, "0.1 %", "the input was interpolated."),
        (0.0009, Sampler(), "less than 0.1 %", "the input was interpolated."),
        (0.25, Sampler(empty="mark"), "25.0 %", "do not trust any detail there."),
    ],
)
def test_empty_regions_are_described_with_their_treatment(share, sampler, portion, end):
    metadata = RestoredMetadata(empty=EMPTY | {"share": share}, sampler=sampler)
    (sentence,) = restorations.describe_empty_regions(metadata, images=False)
    assert f"make up {portion} of the result" in sentence and sentence.endswith(end)
    assert restorations.describe_empty_regions(RestoredMetadata(empty=EMPTY | {"share": 0}), False) == []


def test_empty_regions_are_hatched_against_their_brightness(tmp_path):
    blocks = np.full((9, 4, 6), 127, np.uint8)
    blocks[6, 2, 1:4] = 128
    write_volume(tmp_path / "empty", blocks, (10, 40, 40))
    view = view_of(path=tmp_path, empty=EMPTY)
    expected = np.array([[200] * 7 + [110] * 5] * 4)
    expected[2, 6], expected[2, 7], expected[3, 5:7] = 20, 200, 20
    np.testing.assert_array_equal(restorations.hatch_empty_regions(view), expected)
    assert restorations.hatch_empty_regions(replace(view, middle=(5, 8, 11))) is None


@pytest.mark.parametrize(("choices", "is_compared"), [((), True), ([Mock()], False)])
def test_trained_model_is_compared_with_the_pretrained_one_unless_a_choice_says_so(
    tmp_path, monkeypatch, choices, is_compared
):
    monkeypatch.setattr(restorations, "MAX_DETAILED_SECTIONS", 0)
    monkeypatch.setattr(restorations, "choices_of", lambda *_: choices)
    for name in ("_view", "procedure_from_view", "read_plan"):
        monkeypatch.setattr(restorations, name, Mock())
    monkeypatch.setattr(restorations, "load_or_compare", lambda plan: None)
    monkeypatch.setattr(pictures, "side_by_side", Mock())
    (row,) = restorations.restoration_rows(PROJECT, tmp_path, 10**6, {"net": {}}, {})
    assert (row.shipped is not None) == is_compared
    restorations.read_plan().but.assert_called_once_with(input=layout.registered_store(tmp_path, "thin"))
