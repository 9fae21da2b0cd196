"""The section of a stack shows its side views, curves and findings, the most urgent stacks first."""

from fractions import Fraction
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from reporting import CONFIG

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.own_result import ResultComparison
from emdiffuse.evaluation.report import stacks
from emdiffuse.evaluation.report.pictures import data_uri
from emdiffuse.evaluation.report.portraits import SLICE_MEASURES, PortraitHeader, StackPortrait
from emdiffuse.runtime.files.embedded import SLICES_HEADING
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.placement import Placement

PROJECT = parse(Config, CONFIG)
GRID = SliceGrid(7, Fraction(2))
BLANK, NOISY = Finding(kind="blank", first=1, last=2), Finding(kind="noisy", first=4, last=4)
PAIR = np.array([[[0, 100]], [[20, np.nan]]])
COMPARISON = ResultComparison(
    np.full(7, 0.5), np.full(7, 0.25), np.array([6]), PAIR, "", "", np.array([], int), False, 1
)


@pytest.fixture
def encoded(monkeypatch):
    """Record the pictures that are encoded with their budget; each takes 100 bytes."""
    encode = Mock(side_effect=lambda pictures, budget: [data_uri(bytes(100))] * len(pictures))
    monkeypatch.setattr(stacks, "encode_webp_within_budget", encode)
    monkeypatch.setattr(stacks, "display_limits", lambda values: (np.nanmin(values), np.nanmax(values)))
    return encode.call_args_list


@pytest.fixture
def stack_of(tmp_path, monkeypatch):
    """Return a function that makes the section of a stack of 7 x 4 x 8 voxels, of which half is shown."""

    def make(name="thin", comparison=None, pixel=13, **facts):
        restored = np.full((13, 4, 8), 10, np.float32)
        restored[:, 2, 2:6] = 30
        result = SimpleNamespace(
            array=restored, voxel_size=(2, 1, pixel), placement=Placement(raw={"shape": (7, 4, 8)})
        )
        header = PortraitHeader(made="", shape=(7, 4, 8), row=2, columns=(2, 6), changes=())
        side = np.array([[10, 110, 50, np.nan]] * 7, np.float32)
        curves = dict.fromkeys(SLICE_MEASURES, np.arange(7.0))
        portrait = StackPortrait(header, side, curves, {"blank 1-2": np.zeros((2, 1, 1))})
        monkeypatch.setattr(stacks, "open_volume", lambda path: result)
        monkeypatch.setattr(stacks, "load_or_make_portrait", lambda *_: portrait)
        monkeypatch.setattr(stacks, "acquisition_metadata", lambda *_: VolumeMetadata(**facts))
        row = Mock(findings=[BLANK, NOISY], comparison=comparison, item=PROJECT.restorations[0])
        row.name, row.procedure.grid = name, GRID
        return stacks.StackSection(PROJECT, tmp_path, row)

    return make


def test_pictures_share_the_budget_and_the_contrast(stack_of, encoded):
    section = stack_of(comparison=COMPARISON).section(1400)
    (worst, _), ((acquired, restored), _), *_ = (call.args for call in encoded)
    assert [call.args[1] for call in encoded] == [350, 400, 500, 500]
    assert np.ravel(worst).tolist() == [0, 255, 51, 0]
    assert acquired.tolist() == [[0, 255, 102, 0]] * 7 and (restored == 51).all() and restored.shape[1] == 4
    assert section["bands"] == [(14.3, 28.6), (57.1, 14.3), (85.7, 14.3)]
    cards = [(card["middle"], card["is_open"], len(card["pictures"])) for card in section["findings"]]
    assert (cards, section["unlisted"]) == ([(28.57, True, 2), (64.29, False, 0)], 0)
    detail = section["curves"]["Detail kept"]
    assert (detail["low"], detail["high"]) == (47.5, 77.5)


@pytest.mark.parametrize(
    ("pixel", "aspect", "stretch", "is_shallow", "ticks"),
    [(2.6, 0.8, 0.5, False, 7), (13, 2, 1, False, 7), (16.25, 2.5, 1, True, 4), (104, 8, 2, True, 4)],
)
def test_extreme_proportions_are_stretched(stack_of, encoded, pixel, aspect, stretch, is_shallow, ticks):
    section = stack_of(pixel=pixel).section(1000)
    assert (section["aspect"], section["stretch"]) == pytest.approx((aspect, stretch))
    assert (section["is_shallow"], len(section["ticks"])) == (is_shallow, ticks)


@pytest.mark.parametrize(
    ("name", "facts", "is_corrected", "is_older"),
    [
        ("thin", {}, False, False),
        ("whole", {"evened": True}, True, True),
        ("whole", {"findings": ()}, False, False),
    ],
)
def test_corrected_and_unexamined_stacks_are_marked(stack_of, encoded, name, facts, is_corrected, is_older):
    section = stack_of(name, **facts).section(1000)
    assert (section["is_corrected"], section["is_older"]) == (is_corrected, is_older)


def test_table_of_slices_never_replaces_a_file_of_the_user(stack_of, tmp_path):
    stack, table = stack_of(comparison=COMPARISON), layout.slice_table(tmp_path, "thin")
    stack.write_table()
    heading, first, *others = table.read_text().splitlines()
    assert heading == SLICES_HEADING and first.endswith(",50,75") and len(others) == 6
    table.write_text("mine")
    stack.write_table()
    assert table.read_text() == "mine"


@pytest.mark.parametrize(("count", "characters"), [(1, 1_680_000), (3, 4_240_000), (30, 5_920_000)])
def test_stacks_reserve_a_bounded_part_of_the_page(count, characters):
    assert stacks.reserved_characters(count) == characters


def test_stacks_with_open_findings_come_first(monkeypatch):
    findings = {"sound": [], "harmless": [NOISY], "open": [NOISY, BLANK]}
    monkeypatch.setattr(stacks, "stack_datasets", lambda config: findings)
    monkeypatch.setattr(stacks, "load_or_make_portrait", lambda *_: None)
    monkeypatch.setattr(stacks, "dataset_findings", lambda results, name, changes: findings[name])
    assert list(stacks.all_findings(None, None)) == ["open", "harmless", "sound"]


@pytest.mark.parametrize(("limit", "budget"), [(2, 1_200_000), (3, 1_000_000), (24, 750_000)])
def test_every_stack_gets_a_table_and_those_that_lost_detail_lead_the_sections(monkeypatch, limit, budget):
    def section_of(config, results, row):
        return SimpleNamespace(write_table=lambda: tables.append(row), section=lambda budget: (row, budget))

    tables = []
    images = ImageStack(7)
    cases = [
        ("a", "", images),
        ("a", "", GRID),
        ("b", "", GRID),
        ("c", "", GRID),
        ("c", "lost", images),
        ("d", "", GRID),
    ]
    rows = [SimpleNamespace(name=name, loss=loss, procedure=Mock(grid=grid)) for name, loss, grid in cases]
    monkeypatch.setattr(stacks, "StackSection", section_of)
    monkeypatch.setattr(stacks, "MAX_SHOWN_STACKS", limit)
    sections = stacks.stack_sections(None, None, "abcd", rows)
    assert tables == [rows[4], rows[1], rows[2], rows[5]]
    assert sections == [(row, budget) for row in tables[:limit]]
