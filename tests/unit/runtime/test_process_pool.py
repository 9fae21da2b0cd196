"""Other processes do tasks in order, and leave to the caller whatever they cannot finish."""

import multiprocessing
import signal
import threading
import time
from contextlib import closing
from itertools import islice

import pytest

from emdiffuse.runtime.process_pool import try_in_processes
from emdiffuse.runtime.progress import logger

pytestmark = pytest.mark.slow


def test_messages_keep_the_order_of_the_tasks(caplog):
    texts = [f"task {number}" for number in range(30)]
    with closing(try_in_processes(logger.warning, texts, processes=2, threads=1)) as attempts:
        assert all(islice(attempts, len(texts)))
    assert caplog.messages == texts


def test_failed_task_does_not_stop_the_others():
    assert list(try_in_processes(int, ["1", "two", "3"], processes=2, threads=1)) == [True, False, True]


def test_work_of_a_killed_process_is_left_to_the_caller(caplog):
    attempts = try_in_processes(signal.raise_signal, [signal.SIGKILL] * 3, processes=2, threads=1)
    assert not list(attempts) and "killed" in caplog.text


def test_closing_ends_processes_that_are_busy():
    others = multiprocessing.active_children()
    with closing(try_in_processes(time.sleep, [0, *[3600] * 9], processes=2, threads=1)) as attempts:
        assert next(attempts)
    assert set(multiprocessing.active_children()) <= set(others)


@pytest.mark.filterwarnings("error")
def test_interruption_of_the_wait_ends_the_processes_quietly(request):
    earlier = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    request.addfinalizer(lambda: signal.signal(signal.SIGINT, earlier))
    others = multiprocessing.active_children()
    attempts = try_in_processes(time.sleep, [0, *[3600] * 19], processes=2, threads=1)
    assert next(attempts)
    with pytest.raises(KeyboardInterrupt):
        threading.Timer(0.2, signal.pthread_kill, (threading.get_ident(), signal.SIGINT)).start()
        next(attempts)
    assert set(multiprocessing.active_children()) <= set(others)
