"""Add a trained model to those shipped with the package, in half precision.

    python pretraining/ship.py NAME [experiments/NAME/best]
    python pretraining/ship.py NAME FIRST LAST   # average the weights of several checkpoints
    python pretraining/ship.py NAME --stage DIR  # only keep a stage of a long training run
    python pretraining/ship.py                   # update only the checksums, after editing a card

The new version takes over what no training run sets: the filters of the mean network, and the `SWITCHES` of
`model.json`. The current version is kept as NAME@N for existing work; use `--replace` only for a version that
was never released. To ship new behaviour with the same weights, ship emdiffuse/models/weights/NAME again and
then edit its `model.json`; the weights are then stored only once.

The card, `emdiffuse/models/weights/NAME/README.md`, is not generated: update its results with
`python -m benchmarks shipped_models` and `python -m benchmarks faithfulness`. Shorten the card of NAME@N to
its training data, limits and licences, like those of the other earlier versions.
"""

from __future__ import annotations

import argparse
import hashlib
import shutil
import sys
from pathlib import Path

from emdiffuse.config.shipped import SHIPPED, SHIPPED_FOLDER, newest
from emdiffuse.models.description import SOURCES_FILE, WEIGHTS_FILE, read_description, training_sources
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.shipped import SUMS
from emdiffuse.models.specs import FILTERS

SWITCHES = {"denoiser", "keeps_texture", "neighbours", "student"}


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("name", nargs="?", choices=SHIPPED, help="Without it, only checksums are written.")
    parser.add_argument("rounds", type=Path, nargs="*", help="Folders of models; experiments/NAME/best.")
    parser.add_argument("--replace", action="store_true", help="Keep no copy of the version shipped so far.")
    parser.add_argument("--stage", type=Path, help="Write the model into this folder instead of shipping it.")
    options = parser.parse_args()
    rounds = options.rounds or [Path("experiments", options.name or "", "best")]
    if options.stage:
        ship(options.name, options.stage, *rounds)
        return
    if options.name and not options.replace:
        shutil.copytree(
            SHIPPED_FOLDER / options.name, SHIPPED_FOLDER / f"{options.name}@{newest(options.name)}"
        )
    if options.name:
        ship(options.name, SHIPPED_FOLDER / options.name, *rounds)
        drop_duplicates(options.name)
    write_checksums()


def ship(name: str, out: Path, *rounds: Path) -> None:
    """Copy a model in half precision; average the weights of several rounds (arXiv 2203.05482)."""
    source = rounds[-1]
    description = read_description(source)
    if description.task != SHIPPED[name]:
        sys.exit(f"{source}: its task is {description.task}, but {name} needs {SHIPPED[name]}")
    sources = (file.but(path=in_raw(file.path)) for file in training_sources(source))
    training, current = description.training or {}, read_description(SHIPPED_FOLDER / name)
    initial = training.get("init_from") and Path(str(training["init_from"])).name
    spec = description.network
    if (mean := getattr(spec, "mean", None)) and (filtered := getattr(current.network, "mean", None)):
        spec = spec.but(mean=mean.but(**filtered.model_dump(include=FILTERS)))
    updates = {
        **current.model_dump(include=SWITCHES - {"denoiser"} if description.sees_removed else SWITCHES),
        "name": name,
        "network": spec,
        "sources": tuple(dict.fromkeys(sources)),  # several datasets may share one file
        "training": training | {"init_from": initial},
    }
    shipped = description.but(**updates)
    network = load_network(source)
    weights = [load_network(folder).state_dict() for folder in rounds]
    network.load_state_dict({key: sum(each[key] for each in weights) / len(weights) for key in weights[0]})
    save_model(out, network.half(), shipped)


def drop_duplicates(name: str) -> None:
    """Delete the large files of the previous version that it can share with the newest."""
    for file in (WEIGHTS_FILE, SOURCES_FILE):
        previous, current = (
            SHIPPED_FOLDER / folder / file for folder in (f"{name}@{newest(name) - 1}", name)
        )
        if previous.exists() and current.exists() and previous.read_bytes() == current.read_bytes():
            previous.unlink()


def in_raw(path: str) -> str:
    """Return a path from the folder `raw` onwards, without the part that is specific to one machine."""
    _, raw, inner = path.rpartition("raw/")
    return raw + inner


def write_checksums() -> None:
    """Write the checksums of all shipped files."""
    files = sorted(file for file in SHIPPED_FOLDER.glob("*/*") if not file.name.startswith("."))
    lines = [
        f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.relative_to(SHIPPED_FOLDER)}\n"
        for file in files
    ]
    (SHIPPED_FOLDER / SUMS).write_text("".join(lines), encoding="utf-8")


if __name__ == "__main__":
    main()
