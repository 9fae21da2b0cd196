"""The command `emdiffuse models`, for the shipped models."""

from __future__ import annotations

import typer

from emdiffuse.cli.app import TOOLS, app
from emdiffuse.config.shipped import versions

PURPOSES = {
    "emdiffuse-n": ("Removes noise from images and stacks. The default.", "scan.tif"),
    "emdiffuse-r": (
        "Doubles the resolution of images scanned with coarse pixels.",
        "coarse.tif --model emdiffuse-r",
    ),
    "vemdiffuse": (
        "Computes the slices missing from a volume whose slices are up to 20 pixels apart, such as SBF-SEM.",
        "sbf.tif --instrument sbf-sem",
    ),
    "linear": ("Interpolates the missing slices linearly: the baseline.", "sbf.tif --model linear"),
}
"""What each model is for, and how to use it."""

models = typer.Typer(invoke_without_command=True)
app.add_typer(
    models,
    name="models",
    help="List the shipped models and what each is for, or verify them.",
    rich_help_panel=TOOLS,
)


@models.callback()
def list_models(context: typer.Context) -> None:
    """List the shipped models; their names can be used wherever a model folder is expected."""
    from emdiffuse.models.shipped import shipped_models

    if context.invoked_subcommand is None:
        for model in shipped_models():
            purpose, example = PURPOSES.get(model.name, (model.title, f"INPUT --model {model.name}"))
            print(f"{model.name}\n  {purpose}\n  emdiffuse enhance {example}")
            named = ", ".join(licence for licence in model.data_licenses if " " not in licence)
            data = f"training data under {named}" if model.data_licenses else "no training data"
            print(f"  {model.size / 2**20:.1f} MiB, licence {model.license}, {data}")
            if earlier := versions(model.name)[1:]:
                print(f"  earlier versions: {', '.join(earlier)}")
            print(f"  training data, results and limits: {model.folder / 'README.md'}\n")


@models.command()
def verify() -> None:
    """Compare the files of the shipped models with their checksums."""
    from emdiffuse.models.shipped import verify_shipped

    print(f"{verify_shipped()} files of the shipped models are intact.")
