"""Each restoration gets a section that says what was done, the most urgent ones first."""

from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume
from reporting import CONFIG, run, write

from emdiffuse.config import Config, Sampler, layout
from emdiffuse.config.settings import parse
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.decision.record import SavedDecision
from emdiffuse.decision.steps import NO_DENOISING
from emdiffuse.evaluation.report import restorations
from emdiffuse.evaluation.report.pictures import RestorationView
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.facts import RestoredMetadata, VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.provenance import stage_provenance

PROJECT = parse(Config, CONFIG)
THIN = SliceGrid(3, Fraction(4))
EMPTY = {"share": 0.25, "block": 4, "contrast": 1, "noisy": 1}


def view_of(grid=THIN, path=None, others=(), **facts):
    values = np.full((9, 16, 24), 200, np.uint8)
    values[:, :, 12:] = 110
    volume = SimpleNamespace(array=values, voxel_size=(40, 10, 10), path=path, facts=VolumeMetadata())
    volume.restoration = RestoredMetadata(**facts)
    volumes = dict.fromkeys(["input", "restored", *others], volume)
    return RestorationView(volumes, grid, np.s_[0:9, 6:10, 5:17], (6, 8, 11), (20.0, 200.0))


def test_warnings_come_first_and_then_open_findings():
    rows = [SimpleNamespace(warns=warns, is_open=is_open) for warns, is_open in ((0, 0), (0, 1), (1, 0))]
    assert restorations.urgent_first(rows) == rows[::-1]


@pytest.mark.parametrize(
    ("share", "sampler", "portion", "end"),
    [
        (0.02, None, "2.0 %", "the input was interpolated."),
        (0.0001, Sampler(), "less than 0.1 %", "the input was interpolated."),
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
    plane, hatched = view.plane("restored", 0), restorations.hatch_empty_regions(view)
    is_ink = hatched != plane
    assert not is_ink[:2].any(), "the empty blocks begin at row 8 of the slice, and the view at row 6"
    assert set(zip(plane[is_ink], hatched[is_ink], strict=True)) == {(200, 20), (110, 200)}
    assert restorations.hatch_empty_regions(replace(view, middle=(5, 8, 11))) is None


VALUES = np.random.default_rng(0).integers(0, 200, (9, 16, 24), np.uint8)


def described(folder, findings=(), **facts):
    """Return the section of a result with some metadata."""
    run(folder, VALUES, VALUES)
    results = folder / "results"
    write(layout.restored_store(results, "thin", "net"), VALUES, dataset="thin", model="net", **facts)
    (row,) = restorations.restoration_rows(PROJECT, results, 10**7, {}, {"thin": list(findings)})
    return row.section


def test_description_names_the_spacings_and_the_unseen_truth(tmp_path):
    text = " ".join(described(tmp_path)["sentences"])
    for part in ("3 slices, 40 nm apart", "9 slices, 10 nm apart", "as measured", "not among its training"):
        assert part in text


def test_replaced_slices_are_not_called_measured(tmp_path):
    denoising = {"model": "n", "weights": "", "slices": 2, "replaced": 1}
    text = " ".join(described(tmp_path, denoising=denoising)["sentences"])
    assert "n denoised 2 of its slices" in text and "as measured" not in text


def test_opening_picture_avoids_a_slice_with_a_finding(tmp_path):
    section = described(tmp_path, [Finding(kind="blurred", first=0, last=0)])
    assert section["view"].box[0] == slice(4, 9)


def test_section_is_made_although_its_excerpt_cannot_be_saved(tmp_path):
    (tmp_path / "results").mkdir()
    (tmp_path / "results/excerpts").touch()
    assert described(tmp_path)["card"]["pictures"]


def test_long_table_has_thumbnails_for_all_and_a_section_for_the_most_urgent(tmp_path, monkeypatch):
    monkeypatch.setattr(restorations, "MAX_DETAILED_SECTIONS", 1)
    for name in "ab":
        write(layout.registered_store(tmp_path, name), VALUES[::4], (40, 10, 10))
        write(layout.restored_store(tmp_path, name, "net"), VALUES, dataset=name, model="net")
    stacks = {name: {"source": f"{name}.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}} for name in "ab"}
    items = [{"dataset": name, "model": "net", "decide": True} for name in stacks]
    config = parse(
        Config, CONFIG | {"datasets": CONFIG["datasets"] | stacks, "restorations": items, "check": True}
    )
    check = {"comparisons": [], "smooths": True, "sentence": "It was tested.", "remarks": []}
    write_json(layout.check(tmp_path, "b", "net"), check)
    steps = ("1. fill the gaps with `net`",)
    made = stage_provenance("decide", "b", {})
    decision = SavedDecision(steps=steps, model="net", denoising=NO_DENOISING, sampler=Sampler(), made=made)
    write_json(layout.decision(tmp_path, "b", "net"), decision.as_json())

    sound, wiped = restorations.restoration_rows(config, tmp_path, 10**7, {}, {})
    assert list(sound.thumbnails["pictures"]) == list(wiped.thumbnails["pictures"]) == ["input", "restored"]
    assert not sound.section and sound.procedure.grid == THIN
    assert wiped.section["check"]["sentences"] == ["It was tested."]
    assert wiped.section["steps"] == ("Fill the gaps with net.",)
