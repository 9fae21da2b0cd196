"""Add a trained model to those shipped with the package, in half precision.

    python -m pretraining.ship NAME [experiments/NAME/best]
    python -m pretraining.ship NAME FIRST LAST   # average the weights of several checkpoints
    python -m pretraining.ship NAME --stage DIR  # only keep a stage of a long training run
    python -m pretraining.ship                   # update only the checksums, after editing a card

The new version takes over what no training run sets: the filters of the mean network, and the `SWITCHES` of
`model.json`. The version shipped so far is retired, and `--fault` says why; use `--replace` only for a
version that was never released. To ship new behaviour with the same weights, ship
emdiffuse/models/weights/NAME again and then edit its `model.json`.

The card, `emdiffuse/models/weights/NAME/README.md`, is not generated: update it and the benchmarks with
`python -m benchmarks shipped_models` and `python -m benchmarks faithfulness`.
"""

import argparse
import hashlib
import sys
from pathlib import Path

from emdiffuse.config.shipped import (
    MODEL_TABLE_FILE,
    RETIRED_TABLE_FILE,
    SHIPPED_FOLDER,
    SHIPPED_TASKS,
    RetiredModel,
    ShippedFile,
    read_model_table,
)
from emdiffuse.models.description import model_provenance, read_description, training_sources, weights_hash
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.retired import model_identity
from emdiffuse.models.specs import MEAN_FILTER_FIELDS

SWITCHES = {"denoiser", "keeps_texture", "neighbours", "student"}


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "name", nargs="?", choices=SHIPPED_TASKS, help="Without it, only checksums are written."
    )
    parser.add_argument("rounds", type=Path, nargs="*", help="Folders of models; experiments/NAME/best.")
    parser.add_argument(
        "--replace", action="store_true", help="Keep the number of the version shipped so far."
    )
    parser.add_argument("--fault", default="restores less well than its successor", help="Why it is retired.")
    parser.add_argument("--stage", type=Path, help="Write the model into this folder instead of shipping it.")
    options = parser.parse_args()
    rounds = options.rounds or [Path("experiments", options.name or "", "best")]
    if options.stage:
        ship(options.name, options.stage, *rounds)
        return
    versions = {row.name: row.version for row in read_model_table(SHIPPED_FOLDER)}
    if options.name:
        retired = as_retired(options.name, versions[options.name], options.fault)
        ship(options.name, SHIPPED_FOLDER / options.name, *rounds)
        if not options.replace:
            with (SHIPPED_FOLDER / RETIRED_TABLE_FILE).open("a", encoding="utf-8", newline="\n") as table:
                print(*retired, sep="\t", file=table)
            versions[options.name] += 1
    write_table(versions)


def as_retired(name: str, version: int, fault: str) -> RetiredModel:
    """Return the row by which the shipped version of a model is recognised once it is retired."""
    folder = SHIPPED_FOLDER / name
    link = model_provenance(folder)
    description = read_description(folder)
    denoiser = description.denoiser if description.fills_gaps else "-"
    return RetiredModel(
        f"{name}@{version}", model_identity(link), link.hash, weights_hash(folder), denoiser, fault
    )


def ship(name: str, out: Path, *rounds: Path) -> None:
    """Copy a model in half precision; average the weights of several rounds (arXiv 2203.05482)."""
    source = rounds[-1]
    description = read_description(source)
    if description.task != SHIPPED_TASKS[name]:
        sys.exit(f"{source}: its task is {description.task}, but {name} needs {SHIPPED_TASKS[name]}")
    current = read_description(SHIPPED_FOLDER / name)
    spec = description.network
    if (mean := getattr(spec, "mean", None)) and (filtered := getattr(current.network, "mean", None)):
        spec = spec.but(mean=mean.but(**filtered.model_dump(include=MEAN_FILTER_FIELDS)))
    updates = {
        **current.model_dump(include=SWITCHES),
        "name": name,
        "network": spec,
        "shortfall": None,  # `predecessors` judges that, and the card states it
        "sources": training_sources(source),
    }
    shipped = description.but(**updates)
    network = load_network(source)
    weights = [load_network(folder).state_dict() for folder in rounds]
    for key, average in network.state_dict().items():
        values = [each[key] for each in weights if key in each]  # an earlier version may lack some parts
        average.copy_(sum(values) / len(values))
    save_model(out, network.half(), shipped)


def checksum(file: str) -> str:
    """Return the SHA-256 of a shipped file."""
    return hashlib.sha256((SHIPPED_FOLDER / file).read_bytes()).hexdigest()


def write_table(versions: dict[str, int]) -> None:
    """Write the table of the shipped files, with the `versions` of their models and their checksums."""
    lines = ["\t".join(ShippedFile._fields)]
    for name, version in sorted(versions.items()):
        files = (f"{name}/{path.name}" for path in (SHIPPED_FOLDER / name).glob("[!.]*"))
        lines += [f"{name}\t{version}\t{file}\t{checksum(file)}" for file in sorted(files)]
    (SHIPPED_FOLDER / MODEL_TABLE_FILE).write_text("\n".join(lines) + "\n", encoding="utf-8", newline="\n")
    read_model_table.cache_clear()


if __name__ == "__main__":
    main()
