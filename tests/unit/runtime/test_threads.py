"""Background threads: order, bounds, and errors."""

import threading
import time

import pytest
import torch

from emdiffuse.runtime.threads import (
    ThreadSafeCache,
    background_writer,
    map_in_threads,
    prefetch,
    without_autocast,
)


def test_items_come_in_order_at_most_two_ahead():
    made = []

    def items():
        for n in range(20):
            made.append((n, threading.current_thread()))
            yield n

    with prefetch(items()) as taken:
        for n in range(20):
            assert next(taken) == n
            assert len(made) <= n + 4
        assert next(taken, None) is None
    assert threading.main_thread() not in {thread for _, thread in made}


def test_shared_loop_runs_at_once_in_order_and_takes_few_items_ahead(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    together = threading.Barrier(3, timeout=60)
    items = iter(range(300))

    def square(n):
        if n < 3:
            together.wait()
        return n**2

    results = map_in_threads(square, items)
    assert [next(results) for _ in range(5)] == [0, 1, 4, 9, 16]
    assert next(items) < 12


def test_loop_within_a_shared_loop_starts_no_threads(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")

    def inner_threads(_):
        return set(map_in_threads(lambda _: threading.current_thread(), range(9)))

    threads = set().union(*map_in_threads(inner_threads, range(9)))
    assert len(threads) <= 3 and threading.current_thread() not in threads


def test_producer_error_is_raised_at_its_item():
    with prefetch(1 // (2 - n) for n in range(4)) as taken:
        assert [next(taken), next(taken)] == [0, 1]
        with pytest.raises(ZeroDivisionError):
            next(taken)


def test_background_writer_finishes_all_calls_in_order():
    stored = []

    def store(n):
        time.sleep(0.01)
        stored.append(n)

    with background_writer(store) as put:
        for n in range(5):
            put(n)
            assert len(stored) >= n - 1
    assert stored == list(range(5))


@pytest.mark.parametrize("last", [True, False])
def test_background_writer_error_is_raised(last):
    def refuse(n):
        if n == 1:
            raise OSError("no room")

    with pytest.raises(OSError, match="no room"), background_writer(refuse) as put:
        put(0)
        put(1)
        if not last:
            put(2)


@pytest.mark.parametrize(("capacity", "kept"), [(0, "b"), (1, "b"), (2, "ab")])
def test_cache_computes_once_and_keeps_the_latest_values(capacity, kept):
    cache = ThreadSafeCache(capacity)
    assert [cache.get("a", lambda: 1), cache.get("a", pytest.fail), cache.get("b", lambda: 2)] == [1, 1, 2]
    assert "".join(key for key in "ab" if key in cache) == kept


def test_mixed_precision_of_the_caller_is_suspended():
    with torch.autocast("cpu"):
        with without_autocast():
            assert (torch.eye(2) @ torch.eye(2)).dtype == torch.float32
        assert torch.is_autocast_enabled("cpu")
