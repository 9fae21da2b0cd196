"""Train RAFT, a network for optical flow, on electron micrographs with synthetic smooth deformations.

    python -m pretraining.train_raft OUT.safetensors --stack VOLUME.tif --pair NOISY.tif CLEAN.tif

* A sample is cut from one region of a source: ``moving`` directly (rotated, mirrored, scaled at random),
  ``fixed`` through a smooth random flow, so that ``moving(p + flow(p))`` is ``fixed(p)`` exactly.
  Both are interpolated once, and degraded separately: blur, contrast, noise, mostly stronger in one of them.
* A source is a stack (z, y, x), with planes taken along any axis, or a pair of images (y, x) of the
  same field, with their own noise.
* The last eighth of each source (along y; along z for a thick stack) is used only for validation.
* Progress is the fraction of the wall time used; it sets the learning rate (one cycle) and the size of the
  deformations.
"""

import argparse
import copy
import hashlib
import json
import logging
import math
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import torch
from numpy.typing import NDArray
from safetensors.torch import save_file
from torch import Tensor

from emdiffuse.imaging.warping import MAX_REMAP_SIDE, gaussian_blur, normalise_contrast
from emdiffuse.readers import open_source
from emdiffuse.registration.pairs.raft import FLOW_ITERATIONS, as_network_input, build_raft
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.progress import logger
from emdiffuse.training import checkpoints
from emdiffuse.training.optimizers import optimizer_step, update_average

VALIDATION_SAMPLES = 24
"""Minimum number of held-out pairs on which the error is reported."""
MIN_VOLUME_SLICES = 64
"""Number of slices from which a stack counts as a volume, whose planes are taken along all three axes."""
REPORT_SECONDS = 120.0
"""Time between two reports, each of which also saves a checkpoint."""
Image = NDArray[np.float32]


@dataclass(frozen=True)
class RaftSettings:
    """Settings of RAFT training.

    * minutes: wall time.
    * size, batch: side of a crop in pixels (at least 128), and crops per step.
    * updates: flow iterations.
    * rate, ema: peak learning rate of AdamW, and decay of the averaged weights that are saved.
    * gamma: weight of an iteration relative to the next one in the loss.
    """

    minutes: float = 45.0
    size: int = 128
    batch: int = 4
    updates: int = 4
    rate: float = 6e-4
    ema: float = 0.995
    gamma: float = 0.8
    seed: int = 0


@dataclass(frozen=True)
class MicrographSource:
    """A stack (z, y, x), or a pair of images (y, x) of one field with independent noise."""

    images: tuple[NDArray[Any], ...]

    def split(self) -> tuple[MicrographSource, MicrographSource]:
        """Return the training and the validation part."""
        first = self.images[0]
        # Axis 0 is y in an image and z in a volume; axis 1 is y in a thin stack.
        axis = 0 if first.ndim == 2 or len(first) >= MIN_VOLUME_SLICES else 1
        parts = [np.split(image, [first.shape[axis] * 7 // 8], axis) for image in self.images]
        training, validation = zip(*parts, strict=True)
        return MicrographSource(training), MicrographSource(validation)

    def draw(self, rng: np.random.Generator) -> list[Image]:
        """Return moving and fixed image before deformation: one plane twice, or the pair in either order."""
        if len(self.images) == 2:
            return [self.images[i].astype(np.float32) for i in rng.permutation(2)]
        stack = self.images[0]
        axis = int(rng.integers(3)) if min(stack.shape) >= MIN_VOLUME_SLICES else 0
        plane = np.take(stack, rng.integers(stack.shape[axis]), axis).astype(np.float32)
        return [plane, plane]


def smooth_flow(rng: np.random.Generator, size: int, amplitude: float, wavelength: float) -> Image:
    """Return a random flow (2, size, size) of up to `amplitude` pixels, with knots `wavelength` apart."""
    # Enlarge a coarse grid of random values to more than the size, and crop it at a random position.
    knots = int(np.ceil(size / wavelength)) + 3
    enlarged = round(knots * wavelength)
    y, x = (rng.random(2) * (enlarged - size)).astype(int)
    parts = [
        cv2.resize(rng.standard_normal((knots, knots)), (enlarged, enlarged), interpolation=cv2.INTER_CUBIC)
        for _ in range(2)
    ]
    flow = np.stack(parts)[:, y : y + size, x : x + size]
    return np.asarray(flow * amplitude / np.abs(flow).max(), np.float32)


def draw_sample(
    rng: np.random.Generator, source: MicrographSource, size: int, strength: float
) -> tuple[Image, Image, Image]:
    """Return normalised moving and fixed crops (size, size), and their flow (2, size, size).

    At `strength` 1, displacements are mostly below 8 pixels, occasionally up to 15.
    """
    planes = source.draw(rng)
    sides = planes[0].shape
    if max(sides) > MAX_REMAP_SIDE:
        top, left = (rng.integers(max(n - MAX_REMAP_SIDE, 0) + 1) for n in sides)
        planes = [plane[top : top + MAX_REMAP_SIDE, left : left + MAX_REMAP_SIDE] for plane in planes]

    # Draw the rotation, scale, mirroring and centre that both crops have in common, and the flow.
    angle = rng.uniform(0, 2 * np.pi)
    scale = np.exp(rng.uniform(np.log(0.5), np.log(1.2)))
    cos = np.cos(angle)
    sin = np.sin(angle)
    rotation = scale * np.array([[cos, -sin], [sin, cos]])
    rotation[0] *= rng.choice([-1, 1])  # mirror half of the samples
    grid = np.indices((size, size)) - (size - 1) / 2
    flow = _random_flow(rng, grid, strength)
    extent = scale * size / 2  # the centre stays this far from the edges, if the plane is large enough
    centre = np.array([rng.uniform(min(extent, n / 2), max(n - extent, n / 2)) for n in planes[0].shape])
    # Interpolate each crop once, and degrade it; one of the two gets more noise.
    crops = []
    noisier = rng.integers(2)
    for index, (plane, positions) in enumerate(zip(planes, (grid, grid + flow), strict=True)):
        y, x = (np.einsum("ij,jyx->iyx", rotation, positions) + centre[:, None, None]).astype(np.float32)
        crop = cv2.remap(plane, x, y, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REFLECT_101)
        keep_noise = len(source.images) == 2 and rng.random() < 0.7  # a real pair has its own noise
        max_level = 1.4 if index == noisier else 0.3
        level = 0.0 if keep_noise else rng.uniform(0, max_level)
        crops.append(normalise_contrast(degrade_image(rng, np.asarray(crop, np.float32), level)))
    return crops[0], crops[1], flow


def _random_flow(rng: np.random.Generator, grid: NDArray[np.floating], strength: float) -> Image:
    """Return a random flow, the sum of a smooth and a small affine one."""
    wavelength = rng.uniform(24, 90)
    amplitude = rng.uniform(0, 8) if rng.random() < 0.85 else rng.uniform(8, 15)
    flow = smooth_flow(rng, grid.shape[1], strength * min(amplitude, wavelength / 4), wavelength)
    linear = np.einsum("ij,jyx->iyx", rng.uniform(-0.02, 0.02, (2, 2)), grid)
    shift = rng.uniform(-2, 2, 2)[:, None, None]
    return np.asarray(flow + strength * (linear + shift), np.float32)


def degrade_image(rng: np.random.Generator, image: Image, level: float) -> Image:
    """Simulate a second scan, with blur, other contrast, and noise of `level` image standard deviations."""
    image = (image - image.mean()) / max(float(image.std()), 1e-3)
    if rng.random() < 0.5:
        image = gaussian_blur(image, rng.uniform(0.3, 1.3))
    if rng.random() < 0.3:  # a nonlinear tone curve
        bend = rng.uniform(0.05, 0.5)
        image = np.sinh(image * bend) / bend
    noise = rng.standard_normal(image.shape).astype(np.float32)
    if rng.random() < 0.5:  # correlated noise
        noise = gaussian_blur(noise, rng.uniform(0.4, 0.9))
        noise /= noise.std()
    if rng.random() < 0.5:  # a variance that grows with the brightness
        noise = noise * np.sqrt(np.clip(1 + 0.4 * image, 0.1, None))
    return np.asarray(image + level * noise, np.float32)


def sequence_loss(flows: Sequence[Tensor], truth: Tensor, gamma: float) -> Tensor:
    """Return the absolute error over all iterations, weighting later ones more (Teed & Deng 2020)."""
    errors = [(flow - truth).abs().mean() for flow in flows]
    return torch.stack([gamma**age * error for age, error in enumerate(reversed(errors))]).sum()


def train_raft(
    sources: Sequence[MicrographSource],
    out: Path,
    recipe: RaftSettings,
    inputs: Iterable[Path] = (),
) -> None:
    """Train `raft_small` from scratch, or resume, and write float16 safetensors.

    The checkpoint stays next to `out` until training ends. `inputs` are protected from being overwritten.
    """
    if not sources:
        raise ConfigError("there are no images to train on; give --stack or --pair")
    if out.suffix.lower() != ".safetensors":
        raise ConfigError(
            f"{out}: weights are written as safetensors; choose a name that ends in .safetensors"
        )
    if not 0 < recipe.minutes < math.inf:
        raise ConfigError(f"--minutes: {recipe.minutes:g} is not a duration; give more than 0 minutes")
    require_replaceable_file(out, inputs)
    checkpoint = out.with_name(f".{out.name}.training")
    out.parent.mkdir(parents=True, exist_ok=True)
    weights = _train(sources, recipe, checkpoint).state_dict()
    half = {name: value.half().contiguous() for name, value in weights.items()}
    with atomic_file(out) as temporary:
        save_file(half, temporary, metadata={"program": PROGRAM, "network": "raft_small"})
    checkpoint.unlink(missing_ok=True)


def _train(sources: Sequence[MicrographSource], recipe: RaftSettings, checkpoint: Path) -> torch.nn.Module:
    """Train until the time is used up, from the checkpoint if it matches; return the moving average."""
    torch.manual_seed(recipe.seed)
    training, held_out = zip(*(source.split() for source in sources), strict=True)
    shapes = [[image.shape for image in source.images] for source in sources]
    identity = hashlib.sha256(json.dumps([asdict(recipe), shapes]).encode()).hexdigest()

    # Build the network, and resume from the checkpoint if it matches.
    network = build_raft()
    average = copy.deepcopy(network).eval()
    optimizer = torch.optim.AdamW(network.parameters(), lr=recipe.rate, weight_decay=1e-5)
    stateful: dict[str, Any] = {"network": network, "average": average, "optimizer": optimizer}
    step = 0
    seconds = 0.0
    total_seconds = 60 * recipe.minutes
    losses = []
    saved = checkpoints.read(checkpoint, identity)
    if saved is not None:
        for name, part in stateful.items():
            part.load_state_dict(saved[name])
        step = saved["step"]
        seconds = saved["seconds"]
    start_time = time.monotonic() - seconds
    last_report = seconds

    # Train, with a report and a checkpoint at regular intervals.
    while (progress := seconds / total_seconds) < 1:
        rng = np.random.default_rng((recipe.seed, 1, step))
        strength = min(1.0, 0.25 + 2.25 * progress)  # full strength after a third of the time
        moving, fixed, truth = _draw_batch(rng, training, recipe, strength)
        loss = sequence_loss(network(fixed, moving, num_flow_updates=recipe.updates), truth, recipe.gamma)
        optimizer.zero_grad()
        loss.backward()
        optimizer_step(network, optimizer, recipe.rate * _one_cycle(progress))
        losses.append(loss.item())
        step += 1
        update_average(average, network, recipe.ema, step)
        seconds = time.monotonic() - start_time
        if seconds - last_report >= REPORT_SECONDS or seconds >= total_seconds:
            state = {name: part.state_dict() for name, part in stateful.items()}
            checkpoints.write(checkpoint, {**state, "step": step, "seconds": seconds, "identity": identity})
            logger.info(
                "step %d, %.0f min: loss %.3f; validation: error %.3f px, %.3f px without registration",
                *(step, seconds / 60, np.mean(losses), *validate(average, held_out, recipe)),
            )
            last_report = seconds
            losses = []
    return average


def _one_cycle(progress: float) -> float:
    """Return the learning-rate factor: linear rise over a twentieth, then cosine decay."""
    if progress < 0.05:
        return 0.1 + 0.9 * progress / 0.05
    return 0.005 + 0.995 * (1 + math.cos(math.pi * (progress - 0.05) / 0.95)) / 2


def _draw_batch(
    rng: np.random.Generator, sources: Sequence[MicrographSource], recipe: RaftSettings, strength: float
) -> tuple[Tensor, Tensor, Tensor]:
    """Return a batch (moving, fixed, flow); the flow is (n, 2, y, x) with components (x, y)."""
    chosen = [sources[int(rng.integers(len(sources)))] for _ in range(recipe.batch)]
    drawn = [draw_sample(rng, source, recipe.size, strength) for source in chosen]
    moving, fixed, flow = (np.stack(part) for part in zip(*drawn, strict=True))
    flow_xy = flow[:, ::-1].copy()
    return as_network_input(moving), as_network_input(fixed), torch.from_numpy(flow_xy)


def validate(
    network: torch.nn.Module, sources: Sequence[MicrographSource], recipe: RaftSettings
) -> tuple[float, float]:
    """Return the mean end-point error on a fixed set of samples, and that without registration."""
    rng = np.random.default_rng((recipe.seed, 2))
    errors = []
    with torch.inference_mode():
        for _ in range(0, VALIDATION_SAMPLES, recipe.batch):
            moving, fixed, truth = _draw_batch(rng, sources, recipe, strength=1.0)
            flow = network(fixed, moving, num_flow_updates=FLOW_ITERATIONS)[-1]
            errors.append([(flow - truth).norm(dim=1).mean().item(), truth.norm(dim=1).mean().item()])
    error, baseline = np.mean(errors, axis=0)
    return float(error), float(baseline)


def read_sources(stacks: Sequence[Path], pairs: Sequence[tuple[Path, Path]]) -> list[MicrographSource]:
    """Read stacks, and pairs of images of one field."""
    sources = [MicrographSource((_read_stack(path),)) for path in stacks]
    for moving, fixed in pairs:
        first, second = (_read_stack(path)[0] for path in (moving, fixed))
        if first.shape != second.shape:
            raise DataError(f"{moving}: its size differs from that of {fixed}; give registered pairs")
        sources.append(MicrographSource((first, second)))
    return sources


def _read_stack(path: Path) -> NDArray[Any]:
    slices = open_source(str(path))
    return slices.read(0, slices.shape[0])


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("out", type=Path, help="The weights to write (.safetensors).")
    repeated: dict[str, Any] = {"type": Path, "action": "append", "default": []}
    parser.add_argument("--stack", help="A TIFF of a volume or of separate images.", **repeated)
    parser.add_argument("--pair", nargs=2, help="Two registered TIFFs of one field.", **repeated)
    parser.add_argument("--minutes", type=float, default=45, help="Training time; a restart resumes.")
    parser.add_argument("--batch", type=int, default=4, help="Crops per step.")
    parser.add_argument("--seed", type=int, default=0, help="Random seed of weights and crops.")
    options = parser.parse_args()
    if options.batch < 1:
        parser.error("--batch must be 1 or more")
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    recipe = RaftSettings(minutes=options.minutes, batch=options.batch, seed=options.seed)
    inputs = [*options.stack, *(path for pair in options.pair for path in pair)]
    try:
        train_raft(read_sources(options.stack, options.pair), options.out, recipe, inputs)
    except EmdiffuseError as error:
        parser.exit(1, f"error: {error}\n")


if __name__ == "__main__":
    main()
