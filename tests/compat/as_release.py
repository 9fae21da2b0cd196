"""Make forked commands run with the models in the folder `RELEASE`; those of "release 2" act as 0.7.0."""

import os
import sys
from functools import partial
from pathlib import Path

import snakemake.cli

import emdiffuse.cli
from emdiffuse.compat import earlier_defaults
from emdiffuse.config import shipped
from emdiffuse.project.completion import KeptWork, complete_config


def complete_as_written(config, where, folder, is_forced):
    """Take the trained models and their restorations as they are written, as 0.7.0 did."""
    results = frozenset(item.key for item in config.restorations if item.model in config.models)
    kept = KeptWork(models=frozenset(config.models), results=results, undecided=results)
    return complete_config(config, where, folder, kept)


def run_as_release(main):
    shipped.SHIPPED_FOLDER = Path(os.environ["RELEASE"])
    if shipped.SHIPPED_FOLDER.name == "release 2":
        earlier_defaults.complete_project = complete_as_written
        for name, module in sys.modules.items():
            if name.startswith("emdiffuse.") and "__version__" in vars(module):
                module.__version__ = "0.7.0"
    main()


for program in (emdiffuse.cli, snakemake.cli):
    program.main = partial(run_as_release, program.main)
