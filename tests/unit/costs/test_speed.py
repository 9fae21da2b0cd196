"""The probes of this machine, whose times vary; so a clock stands in for them."""

from itertools import count

import pytest
import torch

from emdiffuse.costs import speed


def test_slower_machine_gets_longer_times_and_keeps_its_threads(monkeypatch):
    def measured(seconds):
        monkeypatch.setattr(speed.time, "thread_time", count(step=seconds).__next__)
        return speed.measure_speed("cpu")

    monkeypatch.setattr(speed, "WINDOWS", False)
    monkeypatch.setattr(speed, "CORE_REPEATS", 1)
    monkeypatch.setattr(speed, "CPU_BATCH", (1, 1, 64, 64))
    threads = torch.get_num_threads()
    fast, slow = measured(1), measured(3)
    assert slow[:2] == pytest.approx((3 * fast.host, 3 * fast.network))
    assert slow.gpu == fast.gpu and not slow.has_gpu and torch.get_num_threads() == threads
