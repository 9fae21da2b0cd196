"""The tests of this folder run on a real SLURM cluster, started on this machine by cluster.sh."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from programs import CLUSTER, cluster_status, require


def pytest_collection_modifyitems(items):
    for item in items:
        if CLUSTER.parent in item.path.parents:
            item.add_marker(pytest.mark.slurm)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Path]:
    """The running cluster, as the path of the script that controls it."""
    require("SLURM")
    if cluster_status() != 0:  # a run that was cut short has left a lost node behind
        subprocess.run([CLUSTER, "start"], check=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("SLURM_CONF")
        yield CLUSTER


@pytest.fixture(autouse=True, scope="module")
def _wide_terminal():
    """Keep the workflow from wrapping the messages that the tests look for."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("COLUMNS", "2000")
        yield
