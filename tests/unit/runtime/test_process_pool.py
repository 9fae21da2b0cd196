"""Other processes do tasks in order, and leave to the caller whatever they cannot finish."""

import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time

import pytest

from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.process_pool import try_in_processes
from emdiffuse.runtime.progress import logger

pytestmark = pytest.mark.slow


def test_messages_keep_the_order_of_the_tasks(caplog):
    texts = [f"task {number}" for number in range(30)]
    with try_in_processes(logger.warning, texts, processes=3, threads=1) as attempts:
        for text, is_done in zip(texts, attempts, strict=True):
            if not is_done:
                logger.warning(text)
    assert caplog.messages == texts
    assert sum(record.process == os.getpid() for record in caplog.records) == 10


def test_warning_that_is_given_once_is_not_repeated_by_each_process(caplog):
    texts = ["about the folder"] * 8 + ["about one file"]
    with try_in_processes(warn_once, texts, processes=3, threads=1) as attempts:
        for text, is_done in zip(texts, attempts, strict=True):
            if not is_done:
                warn_once(text)
    assert caplog.messages == ["about the folder", "about one file"]


def test_failed_task_does_not_stop_the_others():
    with try_in_processes(int, ["0", "one", "2", "3"], processes=2, threads=1) as attempts:
        assert list(attempts) == [False, False, False, True]


def test_work_of_a_killed_process_is_left_to_the_caller(caplog):
    with try_in_processes(signal.raise_signal, [signal.SIGKILL] * 4, processes=2, threads=1) as attempts:
        assert not any(attempts) and "killed" in caplog.text


def test_leaving_the_block_ends_processes_that_are_busy():
    others = multiprocessing.active_children()
    with try_in_processes(time.sleep, [0, 0, *[3600] * 9], processes=3, threads=1) as attempts:
        assert any(attempts)
    assert set(multiprocessing.active_children()) <= set(others)


@pytest.mark.filterwarnings("error")
def test_interruption_of_the_wait_ends_the_processes_quietly(request):
    earlier = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    request.addfinalizer(lambda: signal.signal(signal.SIGINT, earlier))
    others = multiprocessing.active_children()
    sharing = try_in_processes(time.sleep, [0, 0, *[3600] * 19], processes=3, threads=1)
    with pytest.raises(KeyboardInterrupt), sharing as attempts:
        assert any(attempts)
        threading.Timer(0.2, signal.pthread_kill, (threading.get_ident(), signal.SIGINT)).start()
        next(attempts)
    assert set(multiprocessing.active_children()) <= set(others)


SCRIPT = """
import multiprocessing, sys
from emdiffuse.runtime.helpers import HelperProcess
from emdiffuse.runtime.process_pool import try_in_processes

multiprocessing.current_process().daemon = sys.argv[1] == "worker"
print("started")
with try_in_processes(int, "0123", processes=2, threads=1) as attempts:
    print(sum(attempts))
helper = HelperProcess(id, print)
helper.wait()
helper.close()
"""


@pytest.mark.parametrize(("place", "shared"), [("script", "2"), ("worker", "0")])
def test_script_without_a_guard_runs_once_and_a_worker_does_all_itself(tmp_path, place, shared):
    (tmp_path / "script.py").write_text(SCRIPT, encoding="utf-8")
    done = subprocess.run([sys.executable, tmp_path / "script.py", place], capture_output=True, text=True)
    assert done.stdout.split() == ["started", shared] and not done.returncode, done.stderr
    assert "Traceback" not in done.stderr
