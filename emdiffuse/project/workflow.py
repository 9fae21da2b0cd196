"""What a Snakefile needs to use the packaged workflow as a module."""

from pathlib import Path
from typing import Any

from emdiffuse.project.running.configuration import LoadedConfig
from emdiffuse.project.running.folder import hold_lock
from emdiffuse.project.running.invocation import invocation_of

PACKAGE = Path(__file__).parents[1]
WORKFLOW_ROOT = PACKAGE if (PACKAGE / "workflow" / "Snakefile").is_file() else PACKAGE.parent
"""The folder that holds `workflow` and `profiles`: the installed package, or the root of a checkout."""


def snakefile() -> str:
    """Return the path of the installed Snakefile, for the `module` of another Snakefile."""
    return str(WORKFLOW_ROOT / "workflow" / "Snakefile")


def configuration(workflow: Any, file: str | None = None) -> LoadedConfig:
    """Return the configuration of a run, for the `config` of a module.

    Files are parsed as the emdiffuse commands parse them. Snakemake's own loader would merge ``--configfile``
    into the Snakefile's file, and read a name such as ``012`` as a number.

    Parameters
    ----------
    workflow : snakemake.workflow.Workflow
        The workflow of the Snakefile.
    file : str, optional
        The file to read, unless ``--configfile`` names others; by default those that the Snakefile names.

    Returns
    -------
    dict
        The configuration, with the values of ``--config``. Invalid input exits with a one-line message.
    """
    invocation = invocation_of(workflow)
    values = invocation.snapshot.frozen(f"file {file}", lambda: invocation.configuration(file))
    return values if isinstance(values, LoadedConfig) else LoadedConfig(values)


def only_one_run() -> None:
    """Refuse a second run in the working directory while this process lives.

    The workflow does this by itself before its first job, also as a module.

    Raises
    ------
    ConfigError
        If another run is active.
    """
    hold_lock(Path.cwd())
