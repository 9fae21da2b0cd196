"""The memory limit of a job, which is set on one of the control groups above its process."""

import pytest

from emdiffuse.runtime.machine import memory_limits

SYSTEMS = {
    "SLURM, version 2": (
        "0::/slurm/job_7/step_0/task_0\n",
        {
            "slurm/job_7/memory.max": "4096",
            "slurm/job_7/step_0/memory.max": "max",
            "slurm/job_8/memory.max": "1",
        },
    ),
    "SLURM, version 1": (
        "5:cpu,cpuacct:/other\n4:memory:/slurm/job_7/step_0\n0::/\n",
        {"memory/slurm/job_7/memory.limit_in_bytes": "4096", "memory/memory.limit_in_bytes": str(2**63)},
    ),
    "container": ("4:memory:/docker/0123\n", {"memory/memory.limit_in_bytes": "4096"}),
}


@pytest.mark.parametrize("system", SYSTEMS)
def test_memory_limit_is_that_of_the_job(tmp_path, system):
    groups, limits = SYSTEMS[system]
    files = {"proc/self/cgroup": groups} | {f"sys/fs/cgroup/{name}": f"{n}\n" for name, n in limits.items()}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
    assert min(memory_limits(tmp_path)) == 4096


def test_memory_has_no_limit_without_control_groups(tmp_path):
    assert list(memory_limits(tmp_path)) == []
