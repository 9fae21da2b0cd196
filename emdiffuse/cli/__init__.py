"""The command line: one thin command per stage, in the order of the pipeline.

Conventions
-----------
* Input paths come first, then the output. Settings are the JSON (or YAML) text of a section of the
  configuration.
* A user's mistake gives one line, ``error: ...``, and exit code 1; anything else is a defect and keeps its
  traceback.
* Heavy imports are inside the commands, so that ``--help`` is fast and threads are set before numpy and torch
  are imported.
"""

import signal

try:
    # each module registers its commands
    from emdiffuse.cli import align, export, information, project, restore, stages  # noqa: F401
    from emdiffuse.cli.app import app, main, run_program
except KeyboardInterrupt:  # end as Typer does once it runs
    raise SystemExit(128 + signal.SIGINT) from None

__all__ = ["app", "main", "run_program"]
