"""The threads that simulate batches, and the time that is announced."""

import threading
from types import SimpleNamespace

import numpy as np
import pytest
from learning import tiny_model

from emdiffuse.config import Training
from emdiffuse.config.models import Examples
from emdiffuse.config.registry import PRETRAINING
from emdiffuse.patches.cut import PatchStore
from emdiffuse.training import convergence, feed


@pytest.mark.parametrize("cores", [1, 3])
def test_loader_draws_with_as_many_threads_as_were_requested(tiny_gaps, monkeypatch, cores):
    monkeypatch.setenv("OMP_NUM_THREADS", str(cores))
    together, threads = threading.Barrier(cores, timeout=60), set()

    draw = PRETRAINING.load("examples")

    def watched(*arguments):
        if threading.current_thread() not in threads:
            threads.add(threading.current_thread())
            together.wait()
        return draw(*arguments)

    monkeypatch.setattr(feed, "PRETRAINING", SimpleNamespace(load=lambda key: watched))
    model = tiny_model("vemdiffuse-i").but(examples=Examples(recorded={"a": 1}))
    examples = feed.batches(PatchStore(tiny_gaps), model, np.arange(1), 0)
    next(examples)
    examples.close()
    assert len(threads) == cores


def test_announced_time_leaves_out_all_up_to_the_first_step(monkeypatch):
    now = 0.0
    monkeypatch.setattr(convergence.time, "monotonic", lambda: now)
    timing, sentences = convergence.DurationEstimator(Training(patience=None), 1001, 0.0), []
    for step in range(1, 50):
        now = 100 + step / 2
        sentences.append(timing.after(step))
    assert [*filter(None, sentences)] == ["2 steps per second here: 8:20 for the steps up to 1001"]
