"""Plant small bugs in source files, and list those that no quick test notices.

    python tests/mutation/run.py --count 100 --seed 1     # a random sample from the whole package
    python tests/mutation/run.py emdiffuse/stores/digests.py --tests tests/unit/stores/test_digests.py

The tests first run once, to record which lines of the package each one reaches. The record is kept in
`build/mutation`, and is renewed for the test files that change. Each mutant then runs in a fork of this
process, against the tests that reach its line: first those of its module, and then the others, the fastest
first. A command that a test starts does not see the mutant. This needs Linux and the package `coverage`.
"""

import argparse
import contextlib
import hashlib
import importlib
import json
import os
import random
import signal
import sys
import tempfile
import time
from collections import ChainMap, Counter, defaultdict
from pathlib import Path

import coverage
import pytest
from mutants import loaded_functions, mutants_of

PACKAGE = sorted(Path("emdiffuse").rglob("*.py"))
RECORDS = Path("build/mutation")
VERDICTS = {0: "survived", 1: "caught", 2: "not applied", 3: "out of time"}
"""The exit codes of a mutant's fork. A mutant that crashes or hangs its fork is caught."""


class MutationRun:
    """A plug-in of pytest that runs the collected tests against each mutant, instead of once."""

    def __init__(self, mutants, seconds):
        self.mutants = mutants
        self.seconds = seconds
        digest = hashlib.sha256(b"".join(path.read_bytes() for path in PACKAGE))
        self.folder = RECORDS / digest.hexdigest()[:16]
        self.tracer = None
        self.current_test = None
        self.has_failed = False

    def pytest_runtest_logreport(self, report):
        self.has_failed |= report.failed

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self):
        """Keep the letters of single tests out of the output."""
        return "", "", ""

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        """Record the lines of a shared fixture under its own name, as they count for all of its tests."""
        if self.tracer is None or fixturedef.scope == "function":
            return (yield)
        self.tracer.switch_context(fixturedef.argname)
        try:
            return (yield)
        finally:
            self.tracer.switch_context(self.current_test)

    def pytest_runtestloop(self, session):
        if session.testsfailed:
            return True
        for path in {mutant.path for mutant in self.mutants}:
            importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
        importlib.import_module("simulated").tissue()  # takes a second, which each fork would spend again
        tests = self.recorded_tests(session.items)
        functions = loaded_functions()
        verdicts = Counter()
        for mutant in self.mutants:
            reaching = relevant_tests(mutant, tests)
            verdict = self.judge(mutant, functions, reaching) if reaching else "not reached"
            verdicts[verdict] += 1
            print(f"{verdict:<12}{mutant}", flush=True)
        print(", ".join(f"{verdict}: {count}" for verdict, count in verdicts.most_common()))
        return True

    def recorded_tests(self, items):
        """Return the passing tests with their seconds and their lines, the fastest first."""
        by_file = defaultdict(list)
        for item in items:
            by_file[item.path].append(item)
        paths = {}
        for file, group in by_file.items():
            content = file.read_bytes() + "".join(item.nodeid for item in group).encode()
            paths[file] = self.folder / f"{hashlib.sha256(content).hexdigest()[:16]}.json"
        missing = {path: by_file[file] for file, path in paths.items() if not path.exists()}
        if missing and in_fork(lambda: self.record(missing)):
            pytest.exit("The tests stopped without a mutant; see whether `make test` passes.", returncode=1)
        by_path = {file: json.loads(path.read_text()) for file, path in paths.items()}
        everywhere = {name: record for records in by_path.values() for name, record in records.items()}
        tests = []
        for item in items:
            records = ChainMap(by_path[item.path], everywhere)  # two files may have fixtures of one name
            record = records[item.nodeid]
            if record["failed"]:
                print(f"{item.nodeid} fails without a mutant, and is left out")
                continue
            lines = set(record["lines"])
            for name in item.fixturenames:
                lines.update(records.get(name, {}).get("lines", ()))
            tests.append((item, record["seconds"], lines))
        return sorted(tests, key=lambda test: test[1])

    def record(self, items_by_record):
        """Run the tests of some files, and save a record for each file."""
        self.folder.mkdir(parents=True, exist_ok=True)
        queue = [item for items in items_by_record.values() for item in items]
        successors = dict(zip(queue, [*queue[1:], None], strict=True))
        for path, items in items_by_record.items():
            records = defaultdict(lambda: {"lines": []})
            self.tracer = coverage.Coverage(data_file=None, include=["emdiffuse/*"])
            with self.tracer.collect():
                for item in items:
                    self.current_test = item.nodeid
                    self.tracer.switch_context(item.nodeid)
                    started = time.monotonic()
                    failed = self.fails(item, successors[item])
                    records[item.nodeid] |= {"failed": failed, "seconds": time.monotonic() - started}
            data = self.tracer.get_data()
            for file in data.measured_files():
                source = Path(file).relative_to(Path.cwd())
                for line, contexts in data.contexts_by_lineno(file).items():
                    for context in contexts:
                        records[context]["lines"].append(f"{source}:{line}")
            path.write_text(json.dumps(records))
        return 0

    def fails(self, item, successor):
        self.has_failed = False
        item.ihook.pytest_runtest_protocol(item=item, nextitem=successor)
        return self.has_failed

    def judge(self, mutant, functions, tests):
        """Return the verdict on a mutant, given the tests that reach it with their seconds."""

        def run_tests():
            try:
                mutant.apply(functions)
            except LookupError, ValueError:
                return 2
            successors = [*(item for item, _ in tests[1:]), None]
            for (item, seconds), successor in zip(tests, successors, strict=True):
                if time.process_time() > self.seconds:
                    return 3
                signal.setitimer(signal.ITIMER_PROF, 15 + 3 * seconds)  # ends an endless loop
                signal.alarm(round(90 + 10 * seconds))  # ends an endless wait
                if self.fails(item, successor):
                    return 1
            return 0

        return VERDICTS.get(in_fork(run_tests), "caught")


def relevant_tests(mutant, tests):
    """Return the tests that may notice a mutant with their seconds, beginning with those of its module.

    All of these count once one reaches it, as the record credits cached work only to its first user.
    """
    lines = {f"{mutant.path}:{line}" for line in mutant.lines}
    reaching = [(item, seconds) for item, seconds, reached in tests if lines & reached]
    if not reaching:
        return []
    own_file = Path("tests/unit", *mutant.path.parts[1:-1], f"test_{mutant.path.name}").resolve()
    own = [(item, seconds) for item, seconds, _ in tests if item.path == own_file]
    return own + [(item, seconds) for item, seconds in reaching if item.path != own_file]


def in_fork(function):
    """Call a function in a fork with its own temporary folder, and return its exit code."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        if (pid := os.fork()) == 0:
            try:
                os.setsid()
                os.environ["PYTEST_DEBUG_TEMPROOT"] = folder
                os._exit(function())
            finally:
                os._exit(1)
        try:
            return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("sources", nargs="*", type=Path, help="source files; by default the whole package")
    parser.add_argument("--tests", nargs="+", default=["tests/unit"], help="the tests, as for pytest")
    parser.add_argument("--count", type=int, help="the size of a random sample of the mutants")
    parser.add_argument("--seed", type=int, default=0, help="the seed of that sample")
    parser.add_argument("--lines", nargs="+", type=int, help="mutate only these lines")
    parser.add_argument(
        "--seconds", type=float, default=60, help="the CPU time after which a mutant is given up"
    )
    options = parser.parse_args()
    os.environ["OMP_NUM_THREADS"] = "1"  # a fork would wait for ever for the threads of PyTorch
    mutants = [mutant for path in options.sources or PACKAGE for mutant in mutants_of(path)]
    if options.lines:
        mutants = [mutant for mutant in mutants if mutant.original.lineno in options.lines]
    print(f"The files have {len(mutants)} mutants.", flush=True)
    if options.count is not None:
        mutants = random.Random(options.seed).sample(mutants, min(options.count, len(mutants)))
    arguments = [*options.tests, "-m", "not slow", "-qq", "--tb=native", "-p", "no:cacheprovider"]
    sys.exit(pytest.main(arguments, plugins=[MutationRun(mutants, options.seconds)]))


if __name__ == "__main__":
    main()
