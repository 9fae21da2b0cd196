"""The gain that a training on real data states, beside the one that its advice gives on other data.

    python -m benchmarks stated_gain DATA --seconds 120

DATA is the folder of public files. `adapt` trains each task, and the option in the model's card is added to
the usual call of `enhance`. The denoisers of projects are trained as `init` proposes. Times are CPU seconds
on one thread, and gains are in dB over the same call without that option. The last column is the gain of the
model when it is named, whatever was chosen.
"""

import json
import logging
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any

import numpy as np
import tifffile
import torch
from scipy.ndimage import gaussian_filter, map_coordinates
from scipy.signal import lfilter
from skimage.registration import optical_flow_ilk

from benchmarks.support.data import Images, temporary_folder, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Alignment, read_config
from emdiffuse.config.defaults import with_training_defaults
from emdiffuse.config.shipped import model_in_folder, model_ref
from emdiffuse.enhance.check import volume_to_test
from emdiffuse.enhance.choosing import judge
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.creation.adaptation import adapt
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.registration.register import register
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.progress import logger
from emdiffuse.training import run as bookkeeping
from emdiffuse.training.train import train

Row = tuple[Any, ...]
SHARED_FIELD = np.s_[8:-8, 8:-8]
"""The part of a real pair that both scans show."""


@dataclass
class Trial:
    """A training of some `minutes` in a `folder`, on files from `data`."""

    data: Path
    folder: Path
    minutes: float

    @property
    def model(self) -> Path:
        return self.folder / "model" / "best"

    @property
    def metrics(self) -> dict[str, Any]:
        return dict(json.loads((self.model / "metrics.json").read_bytes()))

    def read(self, name: str) -> Images:
        return tifffile.imread(self.data / "more" / f"{name}.tif")

    def write(self, name: str, values: Images) -> Path:
        path = self.folder / "raw" / f"{name}.tif"
        path.parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(path, values, photometric="minisblack")
        return path

    def adapt(self, source: Path, **settings: Any) -> None:
        self.model.parent.mkdir()
        adapt(source, self.model, Enhancement(settings.pop("model", None), **settings), self.minutes)

    def write_pairs(self, inputs: Iterable[Images], targets: Iterable[Images]) -> Path:
        for number, (scan, clean) in enumerate(zip(inputs, targets, strict=True)):
            self.write(f"noisy/{number}", scan)
            self.write(f"clean/{number}", clean)
        return self.folder / "raw"

    def adapt_to_pairs(self, inputs: Iterable[Images], targets: Iterable[Images]) -> None:
        self.adapt(self.write_pairs(inputs, targets))

    def train_in_project(self, raw: Path, store: Path) -> None:
        """Train the denoiser that `init` proposes for some raw data, on their converted `store`."""
        options = InitOptions((str(raw),), task="emdiffuse-n", minutes=self.minutes)
        initialise(self.folder / "run", options)
        config = read_config(self.folder / "run" / "config.yaml")
        model = with_training_defaults(config.models["denoise"], config.learns_from_noisy("denoise"))
        cut_patches([store], model, self.folder / "patches.zarr")
        train(self.folder / "patches.zarr", model, "denoise", self.model.parent, "cpu")

    def restored(self, scan: Images, trained: bool, **options: Any) -> Restored:
        """Return the usual restoration, or that with the advised option."""
        if trained:
            card = (self.model / "README.md").read_text(encoding="utf-8")
            key = re.search(r"--(\w+) FOLDER", card)
            assert key is not None
            options |= {key[1]: self.model}
        return Restored.of(scan, **options)

    def gain(
        self, scans: Iterable[Images], truths: Iterable[Images], fit: bool = False, **options: Any
    ) -> float:
        """Return the gain of the advice. Real pairs need a `fit` of brightness and contrast to the truth."""
        errors = np.zeros(2)
        for scan, truth in zip(scans, truths, strict=True):
            for trained in (False, True):
                result = np.asarray(self.restored(scan, trained, **options), float)
                expected = truth[: len(result)]
                if fit:
                    result = result[SHARED_FIELD]
                    expected = expected[SHARED_FIELD]
                    result = np.polyval(np.polyfit(result.ravel(), expected.ravel(), 1), result)
                errors[int(trained)] += np.square(result - expected).sum()
        return float(10 * np.log10(errors[0] / errors[1]))

    def row(self, name: str, gain: float) -> Row:
        return name, self.metrics["steps"], self.metrics["outlook"]["kept_step"] > 0, self.stated, gain

    @property
    def stated(self) -> str:
        return str(self.metrics["outlook"]["sentences"][1])

    def judged_row(self, name: str, scan: Images, gain: float, **options: Any) -> Row:
        """Return the row of a project, which chooses its model on the data to restore."""
        default, trained = (self.restored(scan, each, **options) for each in (False, True))
        used, reason = judge(
            volume_to_test(default), model_in_folder(self.model), trained.decision, default.decision
        )
        return name, self.metrics["steps"], used, reason, gain if used else 0.0, gain


def registered_truths(scans: Images, truths: Images) -> Iterator[Images]:
    """Warp slow scans onto their fast ones, from which they have drifted by up to 5 pixels."""
    for scan, truth in zip(scans, truths, strict=True):
        fixed, moving = (gaussian_filter(image / 255, 1.5) for image in (scan, truth))
        flow = optical_flow_ilk(fixed, moving, radius=40, gaussian=True)
        yield map_coordinates(truth.astype(float), np.indices(scan.shape) + flow, mode="nearest")


def denoising(trial: Trial) -> Iterator[Row]:
    """Real pairs of fast and slow scans of metal spheres."""
    noisy, clean = (trial.read(f"kriss_sem_dwell_{role}")[:, :256, :256] for role in ("noisy", "clean"))
    trial.adapt_to_pairs(noisy[:9], clean[:9])
    truths = registered_truths(noisy[9:], clean[9:])
    yield trial.row("emdiffuse-n", trial.gain(noisy[9:], truths, fit=True))


def with_streaks(clean: Images) -> Images:
    """Add a noise that the shipped denoiser does not know."""
    random = np.random.default_rng(0)
    along_rows = lfilter([0.6], [1, -0.8], random.standard_normal(clean.shape))
    return to_uint8(random.normal(clean + 14 * along_rows, 6))


def streaks(trial: Trial) -> Iterator[Row]:
    """Pairs of FIB-SEM images, with simulated streaks; the test is a distant part of the volume."""
    clean = trial.read("medulla_validation_far_250")
    noisy = with_streaks(clean)
    trial.adapt_to_pairs(noisy[:120:10], clean[:120:10])
    yield trial.row("emdiffuse-n on streaks", trial.gain(noisy[200::12], clean[200::12]))


def averages(trial: Trial) -> Iterator[Row]:
    """The first of four frames with such streaks is the input, and the average of all four the target."""
    clean = trial.read("medulla_validation_far_250")
    frames = with_streaks(np.stack(4 * [clean[:120:15]]))
    trial.adapt_to_pairs(frames[0], to_uint8(frames.mean(0)))
    yield trial.row("emdiffuse-n on averages", trial.gain(with_streaks(clean[200::12]), clean[200::12]))


def repeated(trial: Trial) -> Iterator[Row]:
    """Two scans of each field, with such streaks; the model restores single scans, and the means of two."""
    clean = trial.read("medulla_validation_far_250")
    scans = with_streaks(np.stack(2 * [clean]))
    for scan, z in product(range(2), range(0, 120, 15)):
        trial.write(f"scan{scan}/{z}", scans[scan, z])
    trial.adapt(trial.folder / "raw")
    tests = scans[:, 200::12]
    yield trial.row("emdiffuse-n on repeated scans", trial.gain(tests[0], clean[200::12]))
    yield trial.row("the same on their means", trial.gain(to_uint8(tests.mean(0)), clean[200::12]))


def stacks(trial: Trial) -> Iterator[Row]:
    """Pairs of FIB-SEM stacks, with the same streaks."""
    tissue = trial.read("medulla_validation_far_250")
    clean = np.stack([tissue[z : z + 24, y : y + 120, :128] for z, y in ((60, 0), (10, 130), (200, 130))])
    noisy = with_streaks(clean)
    trial.adapt_to_pairs(noisy[:1], clean[:1])
    yield trial.row("emdiffuse-n on stacks", trial.gain(noisy[1:], clean[1:]))


def project(trial: Trial) -> Iterator[Row]:
    """The pairs of `streaks` in a project, whose denoiser then restores single images, and a stack."""
    clean = trial.read("medulla_validation_far_250")
    noisy = with_streaks(clean)
    raw = trial.write_pairs(noisy[:120:10], clean[:120:10])
    acquired_pairs, registered = trial.folder / "acquired.zarr", trial.folder / "registered.zarr"
    acquire_pairs(str(raw), (10, 10, 10), acquired_pairs, "pairs")
    reports = (trial.folder / "registration.json", trial.folder / "registration.png")
    register(acquired_pairs, Alignment(method="check"), registered, *reports)
    trial.train_in_project(raw, registered)
    yield trial.row("a project's denoiser on images", trial.gain(noisy[200::12], clean[200::12]))
    stack = np.s_[200:224, :128, :128]
    yield trial.judged_row("the same on a stack", noisy[stack], trial.gain([noisy[stack]], [clean[stack]]))


def enlarging(trial: Trial) -> Iterator[Row]:
    """Sections of cortex, and copies that are binned and given noise; the test is another field."""
    fine = np.stack(
        [trial.read(f"mouse_cortex_atum_{part}_63x480")[::7, :256, :256] for part in ("nw", "sw")]
    )
    binned = fine.reshape(2, -1, 128, 2, 128, 2).mean((3, 5))
    coarse = to_uint8(np.random.default_rng(0).normal(binned, 12))
    trial.adapt_to_pairs(coarse[0], fine[0])
    yield trial.row("emdiffuse-r", trial.gain(coarse[1, :4], fine[1, :4], model="emdiffuse-r"))


def isotropic(trial: Trial) -> Iterator[Row]:
    """FIB-SEM of hippocampus. Every sixth slice of another part is restored, and then of another tissue."""
    tissue = trial.read("hippocampus_5nm_80x160")
    trial.adapt(trial.write("volume", tissue[..., :96]), model=model_ref("vemdiffuse"), voxel_size=(5, 5, 5))
    truth = tissue[..., 96:]
    yield trial.row("vemdiffuse-i", trial.gain([truth[::6]], [truth], model="vemdiffuse", factor=6))
    truth = trial.read("medulla_validation_far_250")[:61, :128, :128]
    gain = trial.gain([truth[::6]], [truth], model="vemdiffuse", factor=6)
    yield trial.judged_row("the same on fly tissue", truth[::6], gain, model="vemdiffuse", factor=6)


def anisotropic(trial: Trial) -> Iterator[Row]:
    """Every fourth slice of that hippocampus; the other slices are the truth."""
    truth = trial.read("hippocampus_5nm_80x160")
    trial.adapt(trial.write("volume", truth[::4]), model=model_ref("vemdiffuse"), voxel_size=(20, 5, 5))
    yield trial.row("vemdiffuse-a", trial.gain([truth[::4]], [truth], model="vemdiffuse", factor=4))


TRIALS: dict[str, Callable[[Trial], Iterator[Row]]] = {
    trial.__name__: trial
    for trial in (streaks, denoising, averages, repeated, isotropic, anisotropic, enlarging, stacks, project)
}


def count_cpu_time() -> None:
    """Train quietly on one thread, with a limit of CPU time, so that other work does not change a result."""
    torch.set_num_threads(1)
    keep_freed_memory()
    logger.setLevel(logging.ERROR)
    bookkeeping.time = SimpleNamespace(monotonic=time.process_time)  # type: ignore[assignment]


def main(
    data: Path,
    *,
    trials: Annotated[Sequence[str], "names from TRIALS"] = tuple(TRIALS),
    seconds: float = 120,
) -> None:
    count_cpu_time()
    table = Table("training", "steps", "is used", "stated", "measured", "if named")
    for name in trials:
        with temporary_folder() as folder:
            for row in TRIALS[name](Trial(data, folder, seconds / 60)):
                table.row(*row)
