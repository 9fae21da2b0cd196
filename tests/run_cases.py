"""Run folders of cases and compatibility kits, two at a time, with commands that start instantly.

    python tests/run_cases.py ../shared/cases ../shared/compat
    python tests/run_cases.py ../shared/cases/keeping ../shared/cases/real/real_fold_is_missed.py

A case is a script that takes an empty folder and the folder of real data, and exits with 0 if all is right.
A kit is a folder with a script `check.py`, which takes that folder.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).with_name("support")))

from forking import forked_commands

HELPERS = ("run.py", "common.py", "closeness.py")
NEEDS_PROCESSES = re.compile(
    r"SIG[A-Z]{3}|killpg|\.kill\(|terminate\(|rusage|maxrss|VmHWM|psutil"
    r"|setrlimit|unshare|sitecustomize|PYTHONPATH"
)
"""Signs of what forks would hide: signals, measured memory, or changes to how a process starts."""
TIMEOUT = 1800


def find_scripts(path):
    if path.is_file():
        return [path]
    return sorted(script for script in path.rglob("*.py") if script.name not in HELPERS)


def needs_processes(script):
    sources = (script, script.with_name("common.py"))
    return any(NEEDS_PROCESSES.search(source.read_text()) for source in sources if source.exists())


def run_script(script, data, forked):
    """Run a case or a kit, print its verdict, and return whether it is right."""
    environment = forked
    if needs_processes(script):
        environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as work:
        arguments = [script.parent] if script.name == "check.py" else [work, data]
        try:
            done = subprocess.run(
                [sys.executable, script, *arguments],
                cwd=work,
                env=environment,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=TIMEOUT,
            )
            is_right, output = done.returncode == 0, done.stdout
        except subprocess.TimeoutExpired:
            is_right, output = False, f"no answer in {TIMEOUT} s"
    shown = "\n    ".join(output.strip().splitlines()[-1 if is_right else -15 :])
    verdict = "right" if is_right else "WRONG"
    print(
        f"{verdict}  {script.parent.name}/{script.stem} ({time.monotonic() - started:.0f} s): {shown}",
        flush=True,
    )
    return is_right


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("paths", nargs="+", type=Path, help="folders of cases or kits, or single scripts")
    parser.add_argument("--data", type=Path, default=os.environ.get("EMDIFFUSE_DATA", "../shared/data"))
    parser.add_argument("--jobs", type=int, default=2, help="how many run at a time")
    options = parser.parse_args()
    scripts = [script for path in options.paths for script in find_scripts(path.resolve())]
    if not scripts:
        parser.error(f"{options.paths[0]} has no cases or kits; name a folder that has some")

    with (
        tempfile.TemporaryDirectory() as folder,
        forked_commands(Path(folder)) as forked,
        ThreadPoolExecutor(options.jobs) as pool,
    ):
        verdicts = list(pool.map(partial(run_script, data=options.data.resolve(), forked=forked), scripts))
    print(f"{sum(verdicts)} passed, {verdicts.count(False)} failed")
    sys.exit(not all(verdicts))


if __name__ == "__main__":
    main()
