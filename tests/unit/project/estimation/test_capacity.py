"""The workers, cores and GPUs that a project's profile gives to its run."""

from pathlib import Path

import pytest
from slurm_answers import answer

from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.write import local_profile, slurm_profile, write_folder
from emdiffuse.project.estimation.capacity import read_capacity, usual_profile
from emdiffuse.project.estimation.workload import Workload
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError

CPU = "cpu*|2:00:00|(null)|64|512000"
GPU = "gpu|4:00:00|gpu:4|24|512000"
SLURM = Path("profiles/slurm")


def write_profiles(slurm: str) -> None:
    write_folder(Path("profiles"), {"local/profile.yaml": local_profile(4, 0), "slurm/profile.yaml": slurm})


def restoring(profile=SLURM):
    """Return the workers that restore at a time, the cores of each, and the rules that have a GPU."""
    capacity = read_capacity(profile)
    work = Workload({}, {}, **capacity.fields)
    gpu_rules = ("train",) * capacity.trains_on_gpu + ("restore",) * bool(work.gpu_cores)
    return min(work.limit("restore"), work.max_jobs), work.threads("restore", {}), gpu_rules


@pytest.mark.parametrize(
    ("cluster", "name"),
    [
        (ClusterSettings(), "local"),
        (ClusterSettings(partition="cpu", gpu=False), "slurm"),
        (ClusterSettings(partition=""), "slurm"),
        (ClusterSettings(gpu_partition="gpu"), "slurm"),
        (ClusterSettings(account="lab"), "slurm"),
    ],
)
def test_project_runs_on_slurm_once_its_profile_is_set_up(cluster, name):
    write_profiles(slurm_profile(cluster))
    assert usual_profile(Path()) == Path("profiles", name)


@pytest.mark.parametrize(
    ("cluster", "partitions", "expected"),
    [
        (ClusterSettings("cpu", gpu=False), [CPU], (100, 2, ())),
        (ClusterSettings(), [CPU], (100, 2, ())),
        (ClusterSettings("cpu", "gpu"), [CPU, GPU], (8, 24 // 4, ("train", "restore"))),
    ],
)
def test_site_without_gpus_restores_with_all_its_jobs(cluster, partitions, expected, monkeypatch):
    answer(monkeypatch, {"sinfo --all": "\n".join(partitions)})
    write_profiles(slurm_profile(cluster))
    assert restoring() == expected


@pytest.mark.parametrize(
    ("record", "expected"), [("", (3 * 64 // 2, 2)), ("OverSubscribe=EXCLUSIVE", (3, 64))]
)
def test_nodes_of_a_small_partition_limit_the_workers(record, expected, monkeypatch):
    answer(monkeypatch, {"sinfo --all": CPU, "show partition": f"PartitionName=cpu TotalNodes=3 {record}"})
    write_profiles(slurm_profile(ClusterSettings("cpu", gpu=False)))
    assert restoring()[:2] == expected


@pytest.mark.parametrize(
    ("record", "expected"), [("TotalNodes=1", (4, 6)), ("TotalNodes=3 OverSubscribe=EXCLUSIVE", (3, 6))]
)
def test_gpus_of_the_partition_that_the_run_will_choose_limit_the_workers(record, expected, monkeypatch):
    records = f"PartitionName=cpu\nPartitionName=gpu {record}"
    answer(monkeypatch, {"sinfo --all": f"{CPU}\n{GPU}", "show partition": records})
    write_profiles(slurm_profile(ClusterSettings()))
    assert restoring()[:2] == expected


@pytest.mark.parametrize(
    "sections",
    [
        "set-scatter: [restore=37]\nset-threads: [restore=4]\nset-resources: ['restore:gpu=0']",
        "set-scatter: {restore: 37}\nset-threads: {restore: 4}\nset-resources: {restore: {gpu: 0}}",
    ],
)
def test_numbers_that_a_user_has_set_are_read_in_both_notations(sections, monkeypatch):
    answer(monkeypatch, {})
    write_profiles(f"executor: slurm\njobs: 50\n{sections}")
    assert restoring() == (37, 4, ("train",))


@pytest.mark.parametrize(("cores", "workers"), [(16, 4), (3, 3)])
def test_one_machine_runs_no_more_workers_than_it_has_cores(cores, workers, monkeypatch):
    monkeypatch.setattr(machine, "available_cores", lambda: cores)
    write_profiles("")
    assert restoring(Path("profiles/local")) == (workers, 1, ())


def test_damaged_profile_is_named():
    write_profiles("jobs: [")
    with pytest.raises(ConfigError, match=r"profile\.yaml"):
        read_capacity(SLURM)
