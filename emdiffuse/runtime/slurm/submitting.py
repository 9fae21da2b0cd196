"""Run sbatch until SLURM accepts the job or refuses it for good. This is the program behind `wrapping`."""

import argparse
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from emdiffuse.runtime.slurm import commands, temporary, wrapping

SOUND_STATES = "PENDING,CONFIGURING,RUNNING,SUSPENDED,COMPLETING,COMPLETED"
"""The states of a job that has not failed."""


class Submission:
    """One job, with the `arguments` of sbatch, and the `script` that it reads from standard input."""

    def __init__(self, arguments: list[str], script: bytes | None) -> None:
        self._arguments = arguments
        self._script = script
        self._notes = Path(os.environ[wrapping.NOTES_VARIABLE])
        self._note = self._notes / wrapping.WAITING_FOLDER / str(os.getpid())
        self._pause = temporary.MIN_PAUSE_SECONDS
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        for name in ("--job-name", "--comment", "--clusters"):
            parser.add_argument(name, default="")
        self._options, _ = parser.parse_known_args(arguments)

    def submit(self) -> subprocess.CompletedProcess[bytes]:
        """Return the outcome of the last attempt, or one like it for a job that an earlier attempt left."""
        try:
            while True:
                process = subprocess.run(
                    ["sbatch", *self._arguments],
                    input=self._script,
                    capture_output=True,
                    env=commands.environment(),
                )
                error = temporary.temporary_error(process.stderr.decode(errors="replace"))
                if not (process.returncode and error):
                    return process
                if temporary.FULL_QUEUE_ERRORS.search(error):
                    self._wait(error)
                elif number := self._find_accepted_job(error):
                    answer = number if "--parsable" in self._arguments else f"Submitted batch job {number}"
                    return subprocess.CompletedProcess(process.args, 0, f"{answer}\n".encode(), b"")
        finally:
            self._note.unlink(missing_ok=True)

    def record(self, answer: bytes) -> None:
        """Note the answer to a submission, so that a later one does not take this job for its own."""
        with (self._notes / wrapping.ANSWERS_FILE).open("ab") as file:
            file.write(answer.replace(b";", b" "))  # a semicolon precedes the name of the cluster

    def _find_accepted_job(self, error: str) -> str:
        """Wait for the controller, and return the job's number if it has accepted the job after all."""
        # Two answers are needed, as the controller may give the first before it gets to our request.
        answers = 0
        while answers < 2:
            self._wait(error)
            numbers = self._matching_jobs()
            if numbers:
                return numbers[0]
            if numbers is not None:
                answers += 1
                self._pause = temporary.MIN_PAUSE_SECONDS
        return ""

    def _matching_jobs(self) -> list[str] | None:
        """Return the unrecorded jobs that look like this one, or None if the controller is silent."""
        # Snakemake's plugin identifies a job by its name and its comment, and submitit by its script.
        if name := self._options.job_name:
            selection = [f"--name={name}", "--format=%i|%k"]
            identity = self._options.comment or "(null)"
        else:
            selection = ["--format=%i|%o"]
            identity = self._arguments[-1]
        command = ["squeue", "--me", "--all", "--noheader", f"--states={SOUND_STATES}", *selection]
        process = commands.run(
            *command, cluster=self._options.clusters, seconds=commands.LONG_TIMEOUT_SECONDS
        )
        if process is None or (process.returncode and temporary.temporary_error(process.stderr)):
            return None
        rows = commands.parse_table(process.stdout, ("job", "identity"))
        jobs = [row["job"] for row in rows if row["identity"] == identity]
        numbers = [job.partition("_")[0] for job in jobs]  # without the indices of an array
        return [number for number in numbers if number not in wrapping.answered_words()]

    def _wait(self, error: str) -> None:
        """Tell the run why the job waits, and pause. Raises OSError if the run has been stopped or killed."""
        for _ in range(self._pause):
            self._note.write_text(error, encoding="utf-8")
            time.sleep(1)
            os.kill(int(os.environ[wrapping.OWNER_VARIABLE]), 0)
        self._note.parent.stat()
        self._pause = min(self._pause + 1, temporary.MAX_PAUSE_SECONDS)


def main() -> None:
    """Submit the job of the command line, and answer as sbatch does."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C needs no traceback
    arguments = sys.argv[1:]
    submission = Submission(arguments, sys.stdin.buffer.read() if "/dev/stdin" in arguments else None)
    try:
        process = submission.submit()
    except OSError as error:
        sys.exit(f"the run was stopped before this job was submitted ({error.strerror})")
    sys.stdout.buffer.write(process.stdout)
    sys.stderr.buffer.write(process.stderr)
    with suppress(OSError):  # the run must learn the job's number in any case
        submission.record(process.stdout)
    sys.exit(process.returncode)


if __name__ == "__main__":
    main()
