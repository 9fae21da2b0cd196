"""The command `emdiffuse models`, for the shipped models."""

from __future__ import annotations

import typer

from emdiffuse.cli.app import TOOLS, app
from emdiffuse.config.shipped import SHIPPED, model_folder, versions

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
    from emdiffuse.models.description import WEIGHTS_FILE
    from emdiffuse.models.shipped import licences

    if context.invoked_subcommand is None:
        for name in SHIPPED:
            folder, (purpose, example) = model_folder(name), PURPOSES[name]
            print(f"{name}\n  {purpose}\n  emdiffuse enhance {example}")
            licence, of_data = licences(folder)
            named = ", ".join(each for each in of_data if " " not in each)
            data = f"training data under {named}" if of_data else "no training data"
            print(f"  {(folder / WEIGHTS_FILE).stat().st_size / 2**20:.1f} MiB, licence {licence}, {data}")
            if earlier := versions(name)[1:]:
                print(f"  earlier versions: {', '.join(earlier)}")
            print(f"  training data, results and limits: {folder / 'README.md'}\n")


@models.command()
def verify() -> None:
    """Compare the files of the shipped models with their checksums."""
    from emdiffuse.models.shipped import verify_shipped

    print(f"{verify_shipped()} files of the shipped models are intact.")
