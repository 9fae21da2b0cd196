"""The text of an estimate."""

from types import SimpleNamespace

import pytest

from emdiffuse.config import Dataset, Model, Restoration
from emdiffuse.project.estimation import summary
from emdiffuse.project.estimation.stage_costs import StageCost


def cost(computed=1.0, label="m", name="vemdiffuse"):
    return SimpleNamespace(
        item=Restoration(dataset="a", model=label),
        description=SimpleNamespace(name=name),
        grid=SimpleNamespace(volume=(3, 5, 7)),
        computed=computed,
        tiles=12,
        evaluations=24,
        shards=10,
        pyramid=8 / 7,
        outputs=(3, 1),
        memory={"restore": 1500, "stitch": 200_000},
    )


def lines(stages, restorations=(), method="check"):
    config = SimpleNamespace(
        datasets={"a": Dataset(source="a.tif"), "b": Dataset(source="b.tif", alignment={"method": method})}
    )
    estimate = SimpleNamespace(config=config, training_runs={}, restorations=restorations)
    return summary.format_estimate(estimate, stages, 2).splitlines()


def test_restoration_is_described_with_its_files_and_memory():
    assert summary._describe_restoration(cost(0.25)).splitlines() == [
        "restore a by m: 3 x 5 x 7 voxels, 12 tiles (about 75 % are skipped), 24 network evaluations",
        "  workers that can share it: 12; files of the result: about 48",
        "  memory per worker: restore 1.5 GB, stitch 200.0 GB",
    ]
    unnamed = summary._describe_restoration(cost(label="restorer"))
    assert unnamed.startswith("restore a by vemdiffuse: 3 x 5 x 7 voxels, 12 tiles, 24")


def test_training_is_described_with_its_limits():
    training = {"steps": 900, "batch": 4, "minutes": 7, "patience": 3, "validate_every": 50}
    model = Model(task="emdiffuse-n", datasets=["a"], patches={"size": 32}, training=training)
    assert summary._describe_training("m", model) == (
        "train m: 900 steps of 4 patches of 32 x 32 pixels, at most 7 minutes; stops early after 150 steps "
        "without improvement"
    )


def test_table_has_a_row_for_each_stage_and_their_total():
    text = lines({"acquire": StageCost(60, 0, 30, 2e9, 0), "train": StageCost(12, 0, 6, 0, 360_000)})
    assert [line.split() for line in text[2:5]] == [
        ["acquire", "60", "s", "-", "30", "s", "2.00GB"],
        ["train", "12", "s", "-", "6", "s", "-"],
        ["total", "72", "s", "-", "36", "s", "2.00GB"],
    ]
    assert "about 0.02 CPU hours, 0 GPU hours" in text[6] and "are 100.00 for train;" in text[8]
    assert summary._format_hours(3600 * 123.456) == "123"


@pytest.mark.parametrize(
    ("restorations", "gpu", "has_bfloat16", "is_suggested"),
    [
        ([cost()], 0, True, True),
        ([], 0, True, False),
        ([cost()], 1, True, False),
        ([cost()], 0, False, False),
    ],
)
def test_bfloat16_is_suggested_for_restoring_on_a_cpu_that_has_it(
    restorations, gpu, has_bfloat16, is_suggested, monkeypatch
):
    monkeypatch.setattr(summary.machine, "has_native_bfloat16", lambda: has_bfloat16)
    text = lines({"restore": StageCost(1, gpu, 1, 1, 0)}, restorations, "if-needed")
    assert ("`precision: bfloat16`" in text[-1]) == is_suggested
    assert "Slices that turn out to be aligned already do not need the stage `align`." in text
    assert text[0].startswith("restore a by m") == bool(restorations)
