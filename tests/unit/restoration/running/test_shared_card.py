"""Several processes of one job share a GPU."""

import subprocess
import sys
from contextlib import contextmanager, suppress
from unittest import mock

import exhaustive
import numpy as np
import psutil
import pytest
from helpers import write_volume
from restoring import plan_in_small_shards, settings, shard_files, volumes
from sharing_a_card import load_exclusively, load_in_any_process

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running import engine, worker
from emdiffuse.runtime.progress import observe_progress

JOB = """
import signal, sys, time
from contextlib import closing
from emdiffuse.runtime.helpers import HelperProcess

def work(advance):
    try:
        advance(1)
        time.sleep(600)
    finally:
        print("saved", flush=True)

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    from job import work  # a helper does not import the main module

    with closing(HelperProcess(work, lambda count: print("working", flush=True))):
        time.sleep(600)
"""


@contextmanager
def sharing_among(processes, load_in_helper=load_in_any_process):
    """Let even a tiny restoration use several processes."""
    changes = {
        "MIN_PIXELS_PER_PROCESS": 1,
        "thread_count": lambda limit: processes,
        "_load_model": load_in_helper,
    }
    with mock.patch.multiple(worker, **changes):
        yield


def restore_on(card, folder, processes, load_in_helper=load_in_any_process):
    """Restore four shards; return the voxels, the reported shares and this process's launches."""
    values = np.random.default_rng(0).integers(40, 200, (17, 48, 48), np.uint8)
    volume = write_volume(folder / "a.ome.zarr", values, (150, 10, 10))
    mean = settings(steps=1, samples=1, texture=None)
    make_plan(volume, model_folder("linear"), mean, folder / "plan.json")
    plan, shares = read_plan(folder / "plan.json"), []
    observing = observe_progress(lambda label, share, seconds: shares.append(share))
    with simulated(card) as usage, observing, sharing_among(processes, load_in_helper):
        worker.restore(plan, 1, 1, "cuda")
    return volumes(plan)[0], shares, usage.launches


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    return restore_on(A100, tmp_path_factory.mktemp("alone"), 1)


@pytest.mark.slow
@pytest.mark.parametrize(("load", "is_shared"), [(load_in_any_process, True), (load_exclusively, False)])
def test_voxels_and_progress_are_those_of_one_process(alone, tmp_path, caplog, load, is_shared):
    voxels, shares, launches = restore_on(A100, tmp_path, 2, load)
    np.testing.assert_array_equal(voxels, alone[0])
    assert max(shares) == 1 and shares.count(1) <= 2
    assert (launches < 0.7 * alone[2]) == is_shared
    assert ("busy or unavailable" in caplog.text) != is_shared


@pytest.mark.parametrize("finished_shards", exhaustive.marked([0, 2, 1], 2))
def test_job_writes_the_shards_that_a_helper_has_left(tmp_path, monkeypatch, finished_shards):
    values = np.random.default_rng(0).integers(40, 200, (9, 8, 12), np.uint8)
    volume = write_volume(tmp_path / "a.ome.zarr", values, (159, 10, 10))
    plan = plan_in_small_shards(volume, model_folder("linear"), tmp_path, steps=1, samples=1, texture=None)
    lost = {}

    class DyingHelper:
        """Leaves only the first of its two shards, both or none, as if it had been killed."""

        def __init__(self, work, advance):
            reports = []
            work(reports.append)
            for file in shard_files(plan)[2 + finished_shards :]:
                lost[file] = file.read_bytes()
                file.unlink()
            self.reported = sum(reports) * finished_shards / 2
            advance(self.reported)

        def wait(self):
            pass

        close = wait

    monkeypatch.setattr(worker, "HelperProcess", DyingHelper)
    monkeypatch.setattr(engine, "available_memory", lambda: 10**11)
    shares = []
    with (
        simulated(A100),
        observe_progress(lambda label, share, seconds: shares.append(share)),
        sharing_among(2),
    ):
        worker.restore(plan, 1, 1, "cuda")
    assert len(lost) == 2 - finished_shards and {file: file.read_bytes() for file in lost} == lost
    assert all(file.exists() for file in shard_files(plan))
    assert shares[-1] == pytest.approx(1) and shares.count(1) <= 2


@pytest.mark.slow
def test_small_card_has_one_process(alone, tmp_path):
    voxels, _, launches = restore_on(A100._replace(memory=2.0), tmp_path, 2)
    np.testing.assert_array_equal(voxels, alone[0])
    assert launches > 0.9 * alone[2]


@pytest.mark.slow
@pytest.mark.parametrize(("end", "output"), [("terminate", "saved\n"), ("kill", "")])
def test_no_helper_outlives_its_job(tmp_path, end, output):
    (tmp_path / "job.py").write_text(JOB, encoding="utf-8")
    with subprocess.Popen([sys.executable, tmp_path / "job.py"], stdout=subprocess.PIPE, text=True) as job:
        assert job.stdout.readline() == "working\n"
        children = psutil.Process(job.pid).children()
        try:
            getattr(job, end)()
            # The pipe ends only when all processes that inherited it have ended.
            assert job.communicate(timeout=60)[0] == output
        finally:
            for child in children:
                with suppress(psutil.NoSuchProcess):
                    child.kill()
