"""What the package asks of the operating system, with made-up answers."""

import errno
import io
import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from emdiffuse.runtime import machine, system, threads


def test_exchange_fails_quietly_only_where_it_is_unsupported(monkeypatch):
    monkeypatch.setattr(system, "c_function", lambda name: None)
    assert system.exchange_paths(Path("a"), Path("b")) is False
    monkeypatch.setattr(system, "c_function", lambda name: lambda *_: -1)
    monkeypatch.setattr(system.ctypes, "get_errno", iter([errno.EINVAL, errno.EACCES]).__next__)
    assert system.exchange_paths(Path("a"), Path("b")) is False
    with pytest.raises(PermissionError, match="'b'"):
        system.exchange_paths(Path("a"), Path("b"))


def test_path_may_have_259_characters_where_it_is_limited(monkeypatch):
    monkeypatch.setattr(system, "_has_path_limit", lambda: True)
    cases = [("/" + "a" * 258,), ("/" + "a" * 259,), ("/a", 257), ("/a", 258)]
    assert [system.is_path_too_long(*case) for case in cases] == [False, True, False, True]


@pytest.mark.parametrize(("code", "names"), [(0, ["A100", "T4"]), (1, [])])
def test_gpus_are_listed_only_if_the_driver_answers(code, names, monkeypatch):
    run = Mock(return_value=subprocess.CompletedProcess((), code, "A100\nT4\n"))
    monkeypatch.setattr(subprocess, "run", run)
    assert machine.gpu_names() == names


def test_only_the_cores_of_this_process_are_counted():
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [min(cores)])
    try:
        assert machine.available_cores() == 1
    finally:
        os.sched_setaffinity(0, cores)


@pytest.mark.parametrize(("flags", "is_native"), [(b"sse \xff amx_bf16", True), (b"sse avx512", False)])
def test_bfloat16_is_read_from_the_flags_of_the_processor(flags, is_native, tmp_path):
    (tmp_path / "cpuinfo").write_bytes(flags)
    assert machine.has_native_bfloat16(tmp_path / "cpuinfo") == is_native


@pytest.mark.parametrize(
    ("variable", "cores", "count"), [("3,2", 6, 3), ("9", 6, 8), ("", 6, 6), ("x", None, 1)]
)
def test_threads_follow_openmp_or_the_cores_up_to_a_limit(variable, cores, count, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", variable)
    monkeypatch.setattr(os, "cpu_count", lambda: cores)
    assert threads.thread_count(8) == count


@pytest.mark.parametrize(("encoding", "printed"), [("utf-8", b"\xc2\xb5\xff"), ("ascii", rb"\xb5\udcff")])
def test_any_file_name_can_be_printed(encoding, printed, monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding))
    system.prepare_console()
    print("µ\udcff", end="", flush=True)  # the second character stands for a byte that is not UTF-8
    assert sys.stdout.buffer.getvalue() == printed
