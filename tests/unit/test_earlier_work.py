"""What earlier versions left behind is recognised, although their files do not state it."""

import json

import pytest

from emdiffuse.evaluation.earlier_forms import upgrade_check
from emdiffuse.project.running.earlier_runs import back_up_plans, require_continuable
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.writers import unrecorded


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))
    return path


def test_old_checks_get_the_current_keys():
    verdicts = [
        upgrade_check({"kind": "removed noise", "verdict": old})["verdict"] for old in ("worse", "ok")
    ]
    assert verdicts == ["worse than a Gaussian", "ok"]
    old = {"kind": "left-out slices", "verdict": "worse", "interval": [1, 3], "gain": 2, "outcome": "better"}
    psnr = {"measure": "PSNR", "rival": "linear interpolation", "mean": 2, "low": 1, "high": 3}
    added = {"comparisons": [psnr], "conclusion": None, "sentence": None, "outcome_in_picture": "better"}
    assert upgrade_check(old) == old | added


def test_plan_is_backed_up_once(tmp_path):
    plan = tmp_path / "results/restored/a/m/plan.json"
    for content in (1, 2):
        write(plan, content)
        back_up_plans(tmp_path)
        plan.unlink()
    assert plan.with_name(".plan.json.kept").read_text() == "1"


@pytest.mark.parametrize("early", [{"stage": "train"}, {"version": 1}])
def test_folder_with_early_results_is_not_continued(tmp_path, early):
    for name, record in {"a": 0, "b": early | {"made": {}}, "c": {"version": 2}}.items():
        write(tmp_path / f"experiments/{name}/best/model.json", record)
    require_continuable(tmp_path)
    write(tmp_path / "experiments/d/best/model.json", early)
    with pytest.raises(ConfigError, match="best: made by an early version"):
        require_continuable(tmp_path)


@pytest.mark.parametrize(
    ("acquired", "registered", "size"),
    [
        ({}, {}, (30, 4, 5)),
        ({}, {"method": "rigid"}, None),
        ({"altered": "aligned"}, {}, None),
        ({"reading": {"positions": [0, 9]}}, {}, None),
    ],
)
def test_raw_voxel_size_locates_only_slices_that_were_not_moved(tmp_path, acquired, registered, size):
    made = stage_provenance("acquire", "", {"reading": {}, "voxel_size": [30, 4, 5]} | acquired)
    made = stage_provenance("restore", "", {"steps": 1}, stage_provenance("register", "", registered, made))
    write(tmp_path / "zarr.json", {"made": made.as_json()})
    assert unrecorded.raw_voxel_size(tmp_path) == size
    assert unrecorded.raw_voxel_size(tmp_path / "gone") is None


def test_output_without_a_stamp_is_recognised_by_its_history():
    histories = ("restored from the dataset a, converted from b", "converted from b", "drawn by hand")
    assert [unrecorded.unstamped_kind(history) for history in histories] == ["result", "export", ""]
