"""Make forked commands run with the models in the folder `RELEASE`; those of "release 2" act as 0.8.0."""

import os
import sys
from functools import partial
from pathlib import Path

import snakemake.cli

import emdiffuse.cli
from emdiffuse.config import shipped


def run_as_release(main):
    shipped.SHIPPED_FOLDER = Path(os.environ["RELEASE"])
    if shipped.SHIPPED_FOLDER.name == "release 2":
        for name, module in sys.modules.items():
            if name.startswith("emdiffuse.") and "__version__" in vars(module):
                module.__version__ = "0.8.0"
    main()


for program in (emdiffuse.cli, snakemake.cli):
    program.main = partial(run_as_release, program.main)
