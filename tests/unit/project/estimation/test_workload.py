"""The sizes of the work of a project, and the time, threads and workers that follow from them."""

import json
from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.config import Config, Dataset, Model, Restoration, layout
from emdiffuse.project.estimation import costs, workload
from emdiffuse.project.estimation.costs import WorkSize
from emdiffuse.project.estimation.workload import Workload

JOB = {"dataset": "a", "model": "m"}
MOVED = {"source": "a.tif", "alignment": {"method": "elastic"}}
PAIRS = {"pairs": {"folder": "p"}, "voxel_size": 4}
THIN = {"keep_every": {"dataset": "b", "factor": 2}}
DEGRADED = {"degrade": {"dataset": "b", "bin": 2}}
LINEAR = {"task": "vemdiffuse-i", "weights": "linear"}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def config(model=LINEAR, dataset=None, **item):
    datasets = {"a": {"source": "a.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}, **(dataset or {})}}
    return Config.model_validate({"datasets": datasets, "models": {"m": model}, "restorations": [JOB | item]})


@pytest.mark.parametrize(
    ("kind", "size", "seconds"),
    [
        ("acquire", WorkSize(20, 1e9, network=7), 130 + 1),
        ("restore", WorkSize(0, 1e9, 2e9), 120 + 66),
        ("patches", WorkSize(1000, 1e9, network=7), 10 + 3 + 7),
        ("check_alignment", WorkSize(0, 1e12), 70e-9 * 2**30),
        ("check", WorkSize(0, 4 * costs.CHECKED_PIXELS, network=100), 25),
        ("check", WorkSize(network=1e-4), 1e-4 * costs.CHECKED_PIXELS),
        ("check", WorkSize(0, 1, network=100), 600),
    ],
)
def test_time_of_work_follows_from_its_rates(kind, size, seconds):
    assert costs.work_seconds(kind, size) == pytest.approx(seconds)


def test_cores_work_beside_a_gpu_but_after_a_cpu_network():
    size = WorkSize(0, 1e9, network=50)
    found = [costs.restoring_seconds(size, *machine) for machine in ((), (0, 2), (2,), (3,))]
    assert found == pytest.approx([170, 290, 60, 50])


def test_gpu_gets_between_one_and_eight_cores():
    assert [costs.cores_per_gpu(*machine) for machine in ((7, 0), (7, 2), (1, 4), (64, 2))] == [7, 3, 1, 8]


@pytest.mark.parametrize(
    ("keys", "kinds"),
    [
        ({"source": "a.tif"}, ("acquire", "check_alignment")),
        ({"source": "a.tif", "images": True}, ("acquire",)),
        (MOVED, ("acquire", "motion", "align")),
        (PAIRS, ("acquire", "flow")),
        (THIN, ("keep_every", "check_alignment")),
        (DEGRADED, ("degrade",)),
    ],
)
def test_each_kind_of_dataset_has_its_kinds_of_work(keys, kinds):
    dataset = Dataset.model_validate(keys)
    assert (costs.conversion_kind(dataset), *costs.alignment_kinds(dataset)) == kinds


@pytest.mark.parametrize(("voxels", "pixels"), [(1e6, 1e6), (1e12, (2 + 4) * 256**3 / 4)])
def test_restored_planes_add_the_network_time_of_their_blocks(voxels, pixels):
    patches = {"limit": 751, "restored_planes": True}
    model = Model(task="vemdiffuse-a", datasets=["a", "b"], factor=[2, 4], patches=patches)
    assert costs.size_of_patches(model, voxels)[1:] == pytest.approx((voxels, 0, 4e-6 * pixels))


@pytest.mark.parametrize(
    ("rule", "keys", "limit", "seconds"),
    [
        ("convert", THIN, 1, 100),
        ("acquire", MOVED, 1, 130),
        ("acquire", MOVED, 2, 6),
        ("acquire", PAIRS, 2, 130),
        ("displacements", MOVED, 1, 50),
        ("register", MOVED, 1, 290),
        ("register", MOVED | {"images": True, "alignment": {"method": "shift"}}, 2, 290),
        ("split_pairs", PAIRS, 1, 10_500),
    ],
)
def test_job_takes_its_start_and_its_part_of_the_work(rule, keys, limit, seconds):
    work = Workload({"a": Dataset.model_validate(keys)}, {"a": (0, 1e9)}, {"convert": limit, "align": limit})
    assert work.seconds(rule, {"dataset": "a"}) == pytest.approx(5 + seconds)
    assert work.seconds(rule, {"dataset": "a", "scatteritem": "2-of-4"}) == pytest.approx(5 + seconds / 4)


def test_networks_are_faster_on_a_gpu_and_a_comparison_takes_their_time():
    sizes = {"a/m": WorkSize(0, 1, network=5000)}
    assert Workload({}, sizes, {}).seconds("restore", JOB) == pytest.approx(8 + 5000)
    assert Workload({}, sizes, {}, gpu_cores=2).seconds("restore", JOB, 0.25) == 8 + 75
    compared = Workload({}, sizes, {}, compared=["a/m"])
    assert [compared.seconds(rule, JOB) for rule in ("decide", "pyramid")] == [605, 5]
    assert Workload({}, sizes, {}).seconds("decide", JOB) == 5


def test_restoration_has_the_cores_of_its_gpu_or_one_per_worker():
    machines = [{"gpu_cores": 5}, {}, {"on_cluster": False}]
    assert [Workload({}, {}, {}, **fields).threads("restore", JOB) for fields in machines] == [5, 2, 1]


@pytest.mark.parametrize(
    ("seconds", "restored", "total", "workers"), [(0, 0, 0, 1), (61, 0, 0, 3), (0, 1, 1, 8), (0, 30, 60, 4)]
)
def test_cores_of_one_machine_are_divided_by_size(seconds, restored, total, workers):
    sizes = {"a/m": WorkSize(0, 0, restored, seconds), "": WorkSize(restored=total)}
    assert Workload({}, sizes, {"restore": 8}, on_cluster=False).workers("restore", JOB) == workers


@pytest.mark.parametrize(("voxels", "helpers"), [(4.6e9, 0), (4.7e9, 2), (workload.ASSUMED_REMOTE_VOXELS, 0)])
def test_helpers_begin_at_ten_minutes_of_known_work(voxels, helpers):
    assert (
        Workload({"a": Dataset(source="a.tif")}, {"a": (0, voxels)}, {"convert": 1}).helpers("convert", "a")
        == helpers
    )


def test_job_requests_three_times_its_estimate_and_ten_minutes_up_to_a_day():
    assert [workload.requested_minutes(seconds) for seconds in (0, 1, 6000, 1e6)] == [10, 11, 310, 1440]


def save_shape(store, shape):
    (store / "0").mkdir(parents=True)
    (store / "0/zarr.json").write_text(json.dumps({"shape": shape}))


def test_converted_store_gives_the_size_and_may_lack_its_statistics():
    store = layout.acquired_store(layout.RESULTS, "a")
    save_shape(store, [3, 5, 7])
    found = workload.measure_workload(config(), Path(), lambda name: [])
    assert (found["sizes"]["a"], found["unmeasured"]) == ((3, 105, 420, 0), ["a/m"])
    (store / "0" / layout.STATISTICS_FOLDER).mkdir()
    assert workload.measure_workload(config(), Path(), lambda name: [])["unmeasured"] == []
    assert workload._lacks_record(Restoration(**JOB, real_slices="other"), Path())


def test_unknown_voxel_size_is_assumed_and_a_denoiser_adds_an_evaluation():
    save_shape(layout.acquired_store(layout.RESULTS, "a"), [2, 5, 10])
    plain = config()
    item = plain.restorations[0].model_copy(update={"denoiser": "n"})
    changed = plain.model_copy(update={"restorations": (item,), "datasets": {"a": Dataset(source="a.tif")}})
    assert workload.measure_workload(changed, Path(), lambda name: [])["sizes"]["a/m"] == pytest.approx(
        (2, 100, 600, 4e-4)
    )


@pytest.mark.parametrize(
    ("name", "limits", "is_opened"),
    [
        ("a.tif", {"MAX_UNPACKED_BYTES": 0, "MAX_OPENED_DATASETS": 1}, True),
        ("a.tif", {"MAX_OPENED_DATASETS": 0}, False),
        ("a.GZ", {"MAX_UNPACKED_BYTES": 10}, True),
        ("a.GZ", {"MAX_UNPACKED_BYTES": 9}, False),
    ],
)
def test_file_is_opened_only_if_that_is_quick(name, limits, is_opened, monkeypatch):
    tifffile.imwrite("a.tif", np.ones((5, 6, 7), np.uint16))
    Path("a.GZ").write_bytes(bytes(9))
    for limit, value in limits.items():
        monkeypatch.setattr(workload, limit, value)
    size = workload._raw_size(config(dataset={"crop": {"y": [0, 2]}}), "a", Path(), [Path(name)])
    assert size == ((5, 70) if is_opened else (0, Path(name).stat().st_size))


def test_folder_is_measured_despite_a_missing_slice():
    Path("stack").mkdir()
    for z in (0, 1, 2, 4, 5):
        tifffile.imwrite(f"stack/{z}.tif", np.ones((6, 7), np.uint8))
    assert workload._raw_size(config(dataset={"source": "stack"}), "a", Path(), [Path("stack")]) == (6, 252)


@pytest.mark.parametrize(
    ("architecture", "sampler", "evaluations"),
    [("native", {}, 1), ("native", {"samples": 3}, 1 + 24), ("unet", {"steps": 5}, 5 * 10 * 4)],
)
def test_evaluations_of_an_untrained_model_follow_from_its_settings(architecture, sampler, evaluations):
    model = {
        "task": "vemdiffuse-a",
        "datasets": ["a"],
        "factor": 4,
        "network": {"architecture": architecture},
    }
    trained = config(model, sampler=sampler)
    assert workload._network_evaluations(trained, trained.restorations[0], 4) == evaluations
