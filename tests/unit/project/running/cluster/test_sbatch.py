"""The resources of a job become a request, and the request becomes the options of sbatch."""

import os

import pytest

from emdiffuse.project.running.cluster import sbatch
from emdiffuse.project.running.cluster.gpus import gpu_count
from emdiffuse.runtime.slurm.requests import JobRequest


@pytest.fixture(autouse=True)
def _without_login_defaults(monkeypatch):
    monkeypatch.setattr(os, "environ", {})


def test_each_resource_and_setting_has_its_field():
    resources = {
        "slurm_cluster": "annex",
        "slurm_partition": "gpu",
        "slurm_account": " lab,grant",
        "qos": "a",
    }
    resources |= {"constraint": "amd", "gres": "gpu:t4:2", "slurm_extra": "--reservation='em' --exclusive"}
    resources |= {"nodes": 3, "cpus_per_gpu": 5, "_cores": 9}
    resources |= {"mem_mb": 600, "mem_mb_per_cpu": 70, "runtime": 80}
    settings = {"qos": "long", "reservation": "other", "exclude_failed_nodes": "c1"}
    request = sbatch.as_request(resources, settings)
    assert request.options() == {
        "clusters": "annex",
        "partition": "gpu",
        "account": "lab",
        "qos": "long",
        "constraint": "amd",
        "reservation": "em",
        "exclude": "c1",
        "gres": "gpu:t4:2",
        "nodes": 3,
        "time": 80,
        "cpus-per-gpu": 5,
        "mem-per-cpu": 70,
    }
    assert (request.gpu_model, request.gpus, request.memory_mb) == ("t4", 2, 600)
    assert (request.cores, request.megabytes) == (10, 700)
    assert request.arguments()[-2:] == ("--reservation=em", "--exclusive") and request.is_exclusive


@pytest.mark.parametrize(
    ("resources", "fields"),
    [
        ({"runtime": "2 * attempt", "mem_mb": "<TBD>", "cpus_per_task": -1}, {"cpus": 0}),
        ({"slurm_partition": ""}, {"is_routed": True}),
        ({"cpus_per_gpu": 4}, {}),
        ({"gpu": "<TBD>"}, {"gpus": 1}),
        ({"mem_mb_per_cpu": "<TBD>"}, {"memory_mb_per_cpu": 1000}),
        ({"gpu": 2, "cpus_per_gpu": 4, "launcher": "submitit"}, {"gpus": 2, "cpus": 4, "is_training": True}),
    ],
)
def test_resources_that_are_unknown_or_do_not_apply_are_left_out(resources, fields):
    assert sbatch.as_request({"_cores": 1} | resources, {}) == JobRequest(**fields)


def test_login_shell_supplies_what_the_profile_leaves_open():
    os.environ.update(SBATCH_ACCOUNT="lab", SBATCH_QOS="short", SBATCH_RESERVATION="em")
    assert sbatch.as_request({"qos": "long", "_cores": 1}, {}) == JobRequest(
        "", "lab", "long", reservation="em"
    )
    assert sbatch.as_request({}, {"no_account": True}).account == ""


@pytest.mark.parametrize(
    ("resources", "gpus"),
    [
        ({"slurm_extra": "--gpus=a100:2,t4:4", "nodes": 2, "gpu": 9}, 3),
        ({"slurm_extra": "--gpus=4", "nodes": 0}, 4),
        ({"slurm_extra": "--gpus 4", "nodes": "<TBD>"}, 4),
        ({"slurm_extra": "'--gpus-per-node=4'", "nodes": 2}, 4),
        ({"gres": "scratch:5", "gpu": 2}, 2),
    ],
)
def test_gpus_are_counted_per_node(resources, gpus):
    assert gpu_count(resources) == gpus


@pytest.mark.parametrize(
    ("request_", "options", "cores", "megabytes"),
    [
        (JobRequest("cpu", is_routed=True), {"cpus-per-task": 1, "mem": 1000}, 1, 0),
        (JobRequest(cpus=0, memory_mb=0), {}, 0, 0),
        (
            JobRequest(gpus=2, gpu_model="t4", memory_mb=5),
            {"gpus": "t4:2", "cpus-per-task": 1, "mem": 5},
            1,
            5,
        ),
        (
            JobRequest(gpus=2, cpus=3, memory_mb=0, is_training=True),
            {"gpus-per-node": "2", "ntasks-per-node": 2, "cpus-per-task": 3},
            6,
            0,
        ),
        (JobRequest(cpus=3, memory_mb=0, is_training=True), {"ntasks-per-node": 1, "cpus-per-task": 3}, 3, 0),
    ],
)
def test_options_leave_out_what_is_left_to_slurm(request_, options, cores, megabytes):
    assert request_.options() == {"nodes": 1, "time": 1} | options
    assert (request_.cores, request_.megabytes) == (cores, megabytes)
