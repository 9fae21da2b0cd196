"""Add a trained model to those shipped with the package, in half precision.

    python pretraining/ship.py NAME [experiments/NAME/best]
    python pretraining/ship.py NAME FIRST LAST   # average the weights of several checkpoints
    python pretraining/ship.py NAME --stage DIR  # only keep a stage of a long training run
    python pretraining/ship.py                   # update only the checksums, after editing a card

The new version takes over what no training run sets: the filters of the mean network, and the `SWITCHES` of
`model.json`. The current version is kept as NAME@N for existing work; use `--replace` only for a version that
was never released. To ship new behaviour with the same weights, ship emdiffuse/models/weights/NAME again and
then edit its `model.json`; the weights are then stored only once.

The card, `emdiffuse/models/weights/NAME/README.md`, is not generated: update it and the benchmarks with
`python -m benchmarks shipped_models` and `python -m benchmarks faithfulness`. Add a row for NAME@N to the
card of the earlier versions, `emdiffuse/models/weights/README.md`.
"""

from __future__ import annotations

import argparse
import hashlib
import shutil
import sys
from pathlib import Path

from emdiffuse.config.shipped import (
    MODEL_TABLE_FILE,
    SHIPPED_FOLDER,
    SHIPPED_TASKS,
    ShippedFile,
    read_model_table,
)
from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import SOURCES_FILE, WEIGHTS_FILE, read_description, training_sources
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import MEAN_FILTER_FIELDS

SWITCHES = {"denoiser", "keeps_texture", "neighbours", "student"}


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "name", nargs="?", choices=SHIPPED_TASKS, help="Without it, only checksums are written."
    )
    parser.add_argument("rounds", type=Path, nargs="*", help="Folders of models; experiments/NAME/best.")
    parser.add_argument("--replace", action="store_true", help="Keep no copy of the version shipped so far.")
    parser.add_argument("--stage", type=Path, help="Write the model into this folder instead of shipping it.")
    options = parser.parse_args()
    rounds = options.rounds or [Path("experiments", options.name or "", "best")]
    if options.stage:
        ship(options.name, options.stage, *rounds)
        return
    rows = list(read_model_table(SHIPPED_FOLDER))
    if options.name:
        rows = add_version(rows, options.name, rounds, options.replace)
    write_table(rows)


def add_version(rows: list[ShippedFile], name: str, rounds: list[Path], replace: bool) -> list[ShippedFile]:
    """Ship the next version of a model, or `replace` the newest; return the new rows of the table."""
    version = max(row.version for row in rows if row.name == name)
    if replace:
        rows = [row for row in rows if (row.name, row.version) != (name, version)]
    else:
        version += 1
    rows = [set_aside(row, name, f"{name}@{version - 1}") for row in rows]
    ship(name, SHIPPED_FOLDER / name, *rounds)
    for path in sorted((SHIPPED_FOLDER / name).glob("[!.]*")):
        file = f"{name}/{path.name}"
        new = ShippedFile(name, version, file, checksum(file))
        if path.name in (WEIGHTS_FILE, SOURCES_FILE):
            rows = [shared(row, new) for row in rows]
        rows.append(new)
    return rows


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
        **current.model_dump(include=SWITCHES - {"denoiser"} if description.sees_removed else SWITCHES),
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


def set_aside(row: ShippedFile, folder: str, earlier: str) -> ShippedFile:
    """Copy a file that lies in the `folder` of the newest version to that of an `earlier` one."""
    file = Path(row.file)
    if file.parent.name != folder:
        return row
    if file.name == CARD_FILE:  # the earlier versions share one
        return row._replace(file=CARD_FILE)
    (SHIPPED_FOLDER / earlier).mkdir(exist_ok=True)
    shutil.copy(SHIPPED_FOLDER / file, SHIPPED_FOLDER / earlier)
    return row._replace(file=f"{earlier}/{file.name}")


def shared(row: ShippedFile, new: ShippedFile) -> ShippedFile:
    """Let an earlier version use a new file, if its own is the same."""
    if (row.name, row.sha256) != (new.name, new.sha256):
        return row
    (SHIPPED_FOLDER / row.file).unlink(missing_ok=True)
    return row._replace(file=new.file)


def checksum(file: str) -> str:
    """Return the SHA-256 of a shipped file."""
    return hashlib.sha256((SHIPPED_FOLDER / file).read_bytes()).hexdigest()


def write_table(rows: list[ShippedFile]) -> None:
    """Write the table of the shipped files, with their current checksums."""
    lines = ["\t".join(ShippedFile._fields)]
    for name, version, file, _ in sorted(rows):
        lines.append(f"{name}\t{version}\t{file}\t{checksum(file)}")
    (SHIPPED_FOLDER / MODEL_TABLE_FILE).write_text("\n".join(lines) + "\n", encoding="utf-8", newline="\n")
    read_model_table.cache_clear()


if __name__ == "__main__":
    main()
