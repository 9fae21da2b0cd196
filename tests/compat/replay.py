"""Open, resume and run again what an earlier version wrote, in a program whose every section has a new key.

    python tests/compat/replay.py KIT.tar.xz [WORD...]

prints one line per fault, and exits with 0 only without faults. With words, only checks whose names contain
one of them run. A kit is made by `make.py`.
"""

import hashlib
import importlib.machinery
import importlib.util
import json
import os
import re
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

SETTINGS = "emdiffuse.config.settings"
VERSION = re.compile(r"emdiffuse \d\S*")


class AddingAKey(importlib.machinery.SourceFileLoader):
    """Loads the module of the base classes of all sections and records, and gives these a new key."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the classes before anything else imports them."""
        super().exec_module(module)

        class Section(module.Section):
            unheard_of: int = module.added_field(7)

            def __iter__(self) -> Iterator[tuple[str, Any]]:  # no network takes this key
                return ((key, value) for key, value in super().__iter__() if key != "unheard_of")

        class Record(Section, module.Record):
            pass

        module.Section, module.Record = Section, Record

    @classmethod
    def find_spec(cls, name: str, path: Any = None, target: Any = None) -> Any:
        """Find this module only."""
        if name != SETTINGS:
            return None
        file = str(Path(__file__).parents[2] / "emdiffuse/config/settings.py")
        return importlib.util.spec_from_file_location(name, file, loader=cls(name, file))


sys.meta_path.insert(0, AddingAKey)

import numpy as np

from emdiffuse.cli import app
from emdiffuse.config import Sampler, read_config
from emdiffuse.enhance.watch import MARKER_FILE
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.training import checkpoints

assert "unheard_of" in Sampler.model_fields

CLOSE, MAP_ERROR = 1.0, 0.15
"""Grey levels by which new work may deviate, and the share by which a map may, as root mean squares."""
AGES = 100_000
"""Seconds that the saved training runs claim to have taken: see `make.py`."""


def run(*arguments: str) -> None:
    """Run a command of emdiffuse in this process."""
    app(list(arguments), standalone_mode=False)


def is_early(folder: Path) -> bool:
    """Return whether a release before 0.6.0 has saved the state of a training."""
    return "unused_steps" not in checkpoints.peek(folder / "state.pt")


def pixels(path: Path | str) -> np.ndarray:
    """Return an image or volume, as emdiffuse reads it."""
    source = open_source(str(path), images=True)
    return source.read(0, source.shape[0])


def require_close(recorded: Path | str, new: Path | str) -> None:
    """Require the same grid and type, and values that later corrections have moved only a little."""
    before, now = pixels(recorded), pixels(new)
    assert (now.shape, now.dtype) == (before.shape, before.dtype), f"{new} has another grid or type"
    allowed = MAP_ERROR * rms(before) if Path(new).name == "uncertainty" else CLOSE
    error = rms(now.astype(float) - before)
    assert error <= allowed, f"{new} deviates from {recorded} by {error:.2f}; {allowed:.2f} are allowed"


def rms(values: np.ndarray) -> float:
    """Return the root mean square."""
    return float(np.sqrt(np.mean(np.square(values, dtype=float))))


def holds(new: Any, old: Any) -> bool:
    """Return whether a result holds all that it held before; the version of the program may differ."""
    if isinstance(old, dict) and isinstance(new, dict):
        # A model no longer names its training data.
        ignored = {"version", *(key for key in ("name", "path") if new.get(key) == "")}
        return all(key in new and holds(new[key], old[key]) for key in old.keys() - ignored)
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return all(map(holds, new, old, strict=True))
    if isinstance(old, str) and isinstance(new, str):
        return VERSION.sub("", new) == VERSION.sub("", old)
    return bool(new == old)


def chunks(folder: Path) -> dict[Path, tuple[int, int]]:
    """Return the chunks of stores with inode and time, which are the same unless written again.

    The layer of empty regions is left out: it is small, and written whenever a volume is finished.
    """
    files = [path for path in folder.rglob("c/**/*") if path.is_file()]
    files = [path for path in files if {"empty", "tiles.zarr"}.isdisjoint(path.parts)]
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in files}


class Kit:
    """The checks, in order; the working directory is the unpacked kit."""

    def __init__(self, record: dict[str, Any]) -> None:
        self.record = record

    def checks(self) -> list[Callable[[], None]]:
        """Return all checks."""
        return [getattr(self, name) for name in vars(Kit) if name.startswith("that_")]

    def that_everything_opens(self) -> None:
        read_config(Path("config.yaml"))
        for path, known in self.record["pixels"].items():
            assert hashlib.sha256(pixels(path).tobytes()).hexdigest() == known, f"{path} has other pixels"
        for path, known in self.record["provenance"].items():
            assert read_provenance(Path(path)).hash == known, f"{path} has another hash"

    def that_nothing_is_made_again(self) -> None:
        """Remove what Snakemake removes before it repeats a job, and repeat all jobs."""
        before = chunks(Path("results"))
        removed = {}
        for kept in Path("results").rglob(".*.kept"):
            if "held_out" in kept.parts:  # images inside a patch store are not outputs of a job
                continue
            file = kept.with_name(kept.name[1:].removesuffix(".kept"))
            removed[file] = file.read_bytes()
            file.unlink()
        for line in self.record["commands"]:
            if line[0] not in ("train", "enhance", "watch"):
                run(*line)
                now = chunks(Path("results"))
                again = [path for path, stamp in before.items() if now.get(path) != stamp]
                assert not again, f"`{' '.join(line[:4])}` wrote {again[0]} and {len(again) - 1} others again"
        for file, content in removed.items():
            if "empty" in file.parts:
                continue  # its place was wrong in efc07a6
            if file.suffix == ".json":
                assert holds(json.loads(file.read_text()), json.loads(content)), f"{file} lacks something"
            else:
                assert file.read_bytes() == content, f"{file} is not as it was"

    def that_a_restoration_is_completed(self) -> None:
        for stage in ("restore", "stitch", "pyramid"):
            run(stage, "half/plan.json")
        for name in ("restored", "uncertainty"):
            require_close(
                f"results/restored/thin/gap2/restored.ome.zarr/{name}", f"half/restored.ome.zarr/{name}"
            )

    def that_a_training_is_resumed(self) -> None:
        line = next(line for line in self.record["commands"] if line[:3:2] == ["train", "gap2"])
        self.resume([*line[:3], "interrupted", *line[4:]], Path("interrupted/run"), Path("interrupted/best"))

    def that_an_adaptation_is_resumed(self) -> None:
        folder = Path(".adapted.adapting/model/run")
        limit = ["--minutes", "0.01"] if is_early(folder) else []
        self.resume([*self.record["adapt"], *limit], folder, Path("adapted"))

    def resume(self, command: list[str], folder: Path, model: Path) -> None:
        """Require that the steps saved in a folder count. An early state need only be kept."""
        if not is_early(folder):
            run(*command)
            seconds = json.loads((model / "metrics.json").read_text(encoding="utf-8"))["seconds"]
            assert seconds >= AGES, f"{model}: the training began anew"  # the last step may round to no time
            return
        state = (folder / "state.pt").read_bytes()
        try:
            run(*command)
        except EmdiffuseError as refusal:
            assert "0.9.0 can finish" in str(refusal)
        kept = (*folder.rglob("state.pt"), *model.rglob("state.pt"))
        assert state in map(Path.read_bytes, kept), f"{folder}: its state is lost"

    def that_a_model_restores_as_before(self) -> None:
        line = next(line for line in self.record["commands"] if line[0] == "enhance")
        run(*line[:2], "again.tif", *line[3:])
        require_close(line[2], "again.tif")

    def that_a_watch_goes_on(self) -> None:
        done = Path("cleaned/a.tif").stat().st_ino
        shutil.copy("incoming/a.tif", "incoming/b.tif")
        if not Path("cleaned", MARKER_FILE).read_text(encoding="utf-8").startswith("{"):
            Path("cleaned", MARKER_FILE).unlink()  # before 0.2.0, it held only a hash, which is refused
        run(*next(line for line in self.record["commands"] if line[0] == "watch"))
        assert Path("cleaned/a.tif").stat().st_ino == done, "an image was restored twice"
        require_close("cleaned/a.tif", "cleaned/b.tif")


def main() -> int:
    """Unpack a kit and run all checks."""
    faults = 0
    with tempfile.TemporaryDirectory() as scratch:
        with tarfile.open(sys.argv[1]) as packed:
            packed.extractall(scratch)
        os.chdir(scratch)
        for check in Kit(json.loads(Path("record.json").read_text(encoding="utf-8"))).checks():
            if sys.argv[2:] and not any(word in check.__name__ for word in sys.argv[2:]):
                continue
            try:
                check()
            except Exception as error:
                faults += 1
                print(f"FAULT {check.__name__.replace('_', ' ')}: {type(error).__name__}: {error}")
        os.chdir("/")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
