"""Run emdiffuse and Snakemake as forks of one process with all imports done, so that jobs start instantly.

Snakemake runs ``emdiffuse ...`` as usual, with the real rules; the ``emdiffuse`` that its jobs find (and the
``snakemake`` beside it) passes name, arguments, folder, environment and the three standard files to the
server, and ends with the exit code of the fork.
"""

import contextlib
import functools
import gc
import importlib
import io
import logging
import marshal
import os
import pkgutil
import runpy
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import emdiffuse

CLIENT = """#!{python} -SEs
import _socket, marshal, os, sys
server = _socket.socket(_socket.AF_UNIX)
server.connect({address!r})
request = marshal.dumps([[{name!r}, *sys.argv[1:]], os.getcwd(), dict(os.environ), os.getpgrp()])
files = b"".join(number.to_bytes(4, sys.byteorder) for number in (0, 1, 2))
server.sendmsg([len(request).to_bytes(4, "big")], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, files)])
server.sendall(request)
os._exit(int(server.recv(8) or b"1"))
"""
"""What stands in for a command. Importing `socket` instead of `_socket` would double its time."""
PYTHON = """#!/bin/sh
if [ "$1 $2" = "-m snakemake" ]; then shift 2; exec "{folder}/snakemake" "$@"; fi
exec "{python}" "$@"
"""
"""The interpreter that a forked Snakemake names in its cluster jobs, so that these are forks too."""

MODULES = {"emdiffuse": "emdiffuse.cli", "snakemake": "snakemake.cli"}
"""The commands that are forked, and the module whose `main` each runs."""
LAZY_IMPORTS = (
    "matplotlib.pyplot",
    "multiprocessing.synchronize",
    "skimage.filters.thresholding",
    "skimage.morphology",
    "smart_open",
    "snakemake.api",
    "snakemake.benchmark",
    "snakemake.executors.local",
    "snakemake.storage",
    "snakemake.workflow",
    "torch._dynamo",
    "torch.utils.tensorboard",
    "torchvision.models.optical_flow",
    "typer.rich_utils",
)
"""Modules that these import only at run time."""
WIDE_TERMINAL = {"COLUMNS": "2000"}
"""Keeps the workflow from wrapping the messages that tests look for."""


@contextlib.contextmanager
def forked_commands(folder: Path, *scripts: Path) -> Iterator[dict[str, str]]:
    """Serve until the end of the context; yield the environment in which the two commands are forked.

    The server runs the `scripts` before its first fork.
    """
    address = folder / "socket"
    folders = [folder / "bin", Path(sys.executable).parent]
    folders[0].mkdir(parents=True)
    for name, script in (dict.fromkeys(MODULES, CLIENT) | {"job-python": PYTHON}).items():
        command = folders[0] / name
        command.write_text(
            script.format(python=sys.executable, address=str(address), name=name, folder=folders[0])
        )
        command.chmod(0o755)
    # a separate process: this one may have threads, such as tensorstore's, which do not survive a fork
    server = subprocess.Popen([sys.executable, __file__, address, *scripts], stdout=subprocess.PIPE)
    try:
        assert server.stdout is not None
        assert server.stdout.read(1), "the server did not start"
        yield {
            **os.environ,
            **WIDE_TERMINAL,
            "PATH": os.pathsep.join([*map(str, folders), os.environ["PATH"]]),
        }
    finally:
        server.kill()
        server.wait()


def _serve(address: str, *scripts: str) -> None:
    """Load everything, then fork a process for each command."""
    gc.set_threshold(100_000)
    for module in pkgutil.walk_packages(emdiffuse.__path__, "emdiffuse."):
        if not module.name.startswith(("emdiffuse.napari", "emdiffuse.cli.__main__")):
            importlib.import_module(module.name)
    for name in (*MODULES.values(), *LAZY_IMPORTS):
        importlib.import_module(name)
    logging.getLogger().handlers.clear()  # neuroglancer's handler would duplicate Snakemake's output
    _warm_up()
    for script in scripts:
        runpy.run_path(script)
    gc.collect()
    gc.freeze()  # otherwise garbage collection in a fork copies every page
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(address)
    listener.listen(64)
    os.write(1, b"!")
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # so that no connection gets its number
    signal.signal(signal.SIGCHLD, _reap)
    while True:
        try:
            connection, _ = listener.accept()
            if os.fork() == 0:
                listener.close()
                _answer(connection)
            connection.close()
        except OSError:
            os._exit(1)


def _reap(*_: object) -> None:
    """Wait for the forks that have ended, so that `time` counts their work."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _warm_up() -> None:
    """Fill the caches that every fork would otherwise fill again; at toy size they dominate a job."""
    import snakemake.cli
    import typer.main
    from blank_figures import render_only_if_wanted
    from matplotlib.figure import Figure

    from emdiffuse.cli import app
    from emdiffuse.config import Config, Dataset, Restoration
    from emdiffuse.config.settings import Section
    from emdiffuse.config.text import SchemaNode
    from emdiffuse.runtime.memory import current_build_digest

    typer.main.get_command = functools.cache(typer.main.get_command)
    typer.main.get_command(app)
    snakemake.cli.get_argument_parser()  # scans for plugins
    sections = [Section]
    for section in sections:
        section.model_rebuild(raise_errors=False)  # otherwise, validators are built on first use
        sections += section.__subclasses__()
    for section in (Config, Dataset, Restoration):
        SchemaNode.of(section)
    current_build_digest()
    figure = Figure()
    figure.subplots().imshow([[0]])
    figure.savefig(io.BytesIO())
    render_only_if_wanted()


def _answer(connection: socket.socket) -> None:
    """Run a command, and send its exit code; a killed fork sends none, which counts as 1."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    size, files, _, _ = socket.recv_fds(connection, 4, 3)
    request = b""
    while len(request) < int.from_bytes(size, "big"):
        request += connection.recv(2**16)
    arguments, folder, environment, group = marshal.loads(request)
    with contextlib.suppress(PermissionError):  # a client in another session
        os.setpgid(0, group)  # so that killing the client's process group kills the fork, too
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    if limit := environment.get("TESTS_MAX_FILE_BYTES"):  # a limit of the client would not reach the fork
        _limit_files(int(limit))
    sys.argv = arguments
    if arguments[0] == "snakemake":
        sys.executable = str(Path(connection.getsockname()).with_name("bin") / "job-python")
    sys.stdout, sys.stderr = (os.fdopen(number, "w", closefd=False) for number in (1, 2))
    code = _run()
    with contextlib.suppress(OSError):
        connection.sendall(str(code % 256).encode())
    os._exit(0)


def _limit_files(size: int) -> None:
    import resource  # which Windows lacks

    resource.setrlimit(resource.RLIMIT_FSIZE, (size, size))


def _run() -> int:
    import traceback

    main = importlib.import_module(MODULES[sys.argv[0]]).main
    code: object = 0
    try:
        main()
    except SystemExit as end:
        code = end.code
        if isinstance(code, str):
            print(code, file=sys.stderr)
    except BaseException:
        traceback.print_exc()
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    return code if isinstance(code, int) else int(code is not None)


if __name__ == "__main__":
    _serve(*sys.argv[1:])
