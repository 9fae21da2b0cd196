"""The paths in the folder of a run, which are part of the public interface."""

from pathlib import Path

import pytest

from emdiffuse.config import layout


@pytest.mark.parametrize(
    ("path_of", "names", "expected"),
    [
        (layout.acquired_store, ["a"], "acquired/a.ome.zarr"),
        (layout.registered_store, ["a"], "registered/a.ome.zarr"),
        (layout.alignment_quality, ["a"], "registered/a.quality.json"),
        (layout.patches, ["m"], "patches/m.zarr"),
        (layout.decision, ["a", "m"], "restored/a/m/steps.json"),
        (layout.export_marker, ["a", "m"], "restored/a/m/exported.done"),
        (layout.exported_path, ["a", "hdf5"], "exported/a.h5"),
        (layout.calibration, ["a", "m"], "calibration/a/m.json"),
        (layout.baselines, ["a", "b"], "evaluation/a/baselines/b.json"),
        (layout.evaluation, ["a", "m"], "evaluation/a/m.json"),
        (layout.check, ["a", "m"], "checks/a/m.json"),
        (layout.excerpt, ["a", "m"], "excerpts/restored/a/m.npz"),
        (layout.portrait, ["a"], "excerpts/stacks/a.npz"),
        (layout.slice_table, ["a"], "slices/a.csv"),
        (layout.metadata_copy, [Path("top/acquired/a.ome.zarr")], "excerpts/acquired/a.metadata"),
        (layout.report, [], "report.html"),
        (layout.benchmarks, [], "benchmarks"),
        (layout.training_run, ["m"], "experiments/m/run"),
        (layout.job_record, [], "logs/jobs.jsonl"),
        (layout.workflow_state, [], ".snakemake/emdiffuse"),
    ],
)
def test_paths_stay_as_documented(path_of, names, expected):
    assert path_of(Path("top"), *names) == Path("top", expected)


def test_finished_stores_are_found_from_any_folder_above_them(tmp_path):
    store = tmp_path / "results/restored/a/m/restored.ome.zarr"
    store.mkdir(parents=True)
    (store / "zarr.json").touch()
    assert layout.find_restored_stores(tmp_path) == []
    store.with_name("plan.json").touch()
    assert [layout.find_restored_stores(folder) for folder in store.parents[:5]] == [[store]] * 5
