"""Commands that tell what emdiffuse offers and has done: models, samples, provenance and schema."""

import re
from pathlib import Path
from typing import Annotated

import typer

from emdiffuse.cli.app import START_PANEL, TOOLS_PANEL, app
from emdiffuse.cli.values import restored_store_in
from emdiffuse.config import json_schema
from emdiffuse.config.shipped import SHIPPED_TASKS, model_folder, version_names
from emdiffuse.config.sources import FORMAT_BY_EXTENSION, SUFFIXES
from emdiffuse.runtime.errors import DataError

MODEL_PURPOSES = {
    "emdiffuse-n": ("Removes noise from images and stacks. The default.", "scan.tif"),
    "emdiffuse-r": (
        "Halves the pixel size of images scanned with coarse pixels.",
        "coarse.tif --model emdiffuse-r",
    ),
    "vemdiffuse": (
        "Computes the slices missing from a volume with an anisotropy factor of up to 20, such as SBF-SEM.",
        "sbf.tif --instrument sbf-sem",
    ),
    "linear": ("Interpolates the missing slices linearly: the baseline.", "sbf.tif --model linear"),
}
"""What each model is for, and how to use it."""

models = typer.Typer(invoke_without_command=True)
app.add_typer(
    models,
    name="models",
    help="List the pretrained models and what each is for, or verify them.",
    rich_help_panel=TOOLS_PANEL,
)


@models.callback()
def list_models(context: typer.Context) -> None:
    """List the pretrained models; their names can be used wherever a model folder is expected."""
    from emdiffuse.models.description import WEIGHTS_FILE
    from emdiffuse.models.shipped import read_licences

    if context.invoked_subcommand is None:
        for name in SHIPPED_TASKS:
            folder = model_folder(name)
            purpose, example = MODEL_PURPOSES[name]
            print(f"{name}\n  {purpose}\n  emdiffuse enhance {example}")
            licence, data_licences = read_licences(folder)
            # List only short licence identifiers, not terms that are written out in words.
            identifiers = ", ".join(identifier for identifier in data_licences if " " not in identifier)
            data_terms = f"training data under {identifiers}" if data_licences else "no training data"
            print(
                f"  {(folder / WEIGHTS_FILE).stat().st_size / 2**20:.1f} MiB, licence {licence}, {data_terms}"
            )
            if earlier_versions := version_names(name)[1:]:
                print(f"  earlier versions: {', '.join(earlier_versions)}")
            print(f"  training data, results and limits: {folder / 'README.md'}\n")


@models.command()
def verify() -> None:
    """Compare the files of the pretrained models with their checksums."""
    from emdiffuse.models.shipped import verify_shipped

    print(f"{verify_shipped()} files of the pretrained models are intact.")


@app.command(rich_help_panel=START_PANEL)
def samples(
    folder: Annotated[Path, typer.Argument(help="The folder to write to.")] = Path("samples"),
) -> None:
    """Write simulated images and volumes to try emdiffuse on; the tutorials start from them."""
    from emdiffuse.acquisition.samples import ISLET_PACKAGE, load_islet, write_samples

    print(
        f"Wrote {len(write_samples(folder))} files to {folder}. Try: emdiffuse enhance {folder / 'scan.tif'}"
    )
    if load_islet() is None:
        print(f"For a real image too, run `pip install --no-deps {ISLET_PACKAGE}` and repeat this command.")


@app.command(rich_help_panel=TOOLS_PANEL)
def provenance(
    path: Annotated[
        Path, typer.Argument(help="A store, a model folder, a restored file, or the JSON file of a result.")
    ],
    everything: Annotated[
        bool, typer.Option("--all", help="Also list how the models were trained, however long that is.")
    ] = False,
) -> None:
    """Print how a result, store or model was made; a restored one begins with a methods paragraph."""
    from emdiffuse.evaluation.history import describe_provenance, read_methods_paragraph
    from emdiffuse.runtime.files.manifest import Manifest
    from emdiffuse.writers.stamps import split_methods

    path = restored_store_in(path) or path
    manifest = Manifest(path)
    if manifest.description:
        # Print one line for each step. Semicolons separate the steps, except before these two phrases, which
        # continue the description of a step.
        steps = re.sub(r"; (?!uncertainty from |learned from )", "\n", split_methods(manifest.description)[0])
    elif path.is_file() and path.suffix.lower() in (*SUFFIXES, *FORMAT_BY_EXTENSION):
        raise DataError(f"{path}: emdiffuse did not make this file, so its provenance is not known", path)
    else:
        steps = describe_provenance(path, everything)
    if methods := read_methods_paragraph(path):
        print(f"For a methods section:\n{methods}\n")
    print(steps)


@app.command(rich_help_panel=TOOLS_PANEL)
def schema() -> None:
    """Print the JSON schema of the configuration, as YAML, for editors that complete and check keys."""
    import yaml

    print("# Generated by `emdiffuse schema`.")
    print(yaml.safe_dump(json_schema(), sort_keys=False, width=110), end="")
