"""Train the networks of volume denoising (`emdiffuse.models.neighbours.networks`) on simulated stacks.

    python -m pretraining.neighbours noise DATA
    python -m pretraining.neighbours refiner DATA
    python -m pretraining.neighbours student_noise DATA
    python -m pretraining.neighbours student DATA --precision bfloat16
    python -m pretraining.neighbours student.tuning DATA --precision bfloat16

Each network learns from what the earlier ones give, so the order matters. Examples and checkpoints are kept
in `--work`, and an interrupted run resumes. The weights are written into the package.
"""

import argparse
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours.bands import FloatArray, as_tensor
from emdiffuse.models.neighbours.covariance import COVARIANCE_FEATURE_COUNT, StackCovariance
from emdiffuse.models.neighbours.fusion import agreement_weight, make_draft
from emdiffuse.models.neighbours.networks import NETWORK_BUILDERS, WEIGHTS_FOLDER, estimate_error
from emdiffuse.models.neighbours.student import linear_draft
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.models.networks.precision import autocast_for
from emdiffuse.restoration.corrections.denoising import denoise, posterior_mean
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.progress import progress
from emdiffuse.training.optimizers import Muon
from pretraining.loops import Schedule, take_steps
from pretraining.noisy_stacks import DEPTH, CellSimulator, Simulator, VariedSimulator

SHARD, CHECKPOINT, WARMUP = 500, 1000, 100
"""Examples per file, steps between checkpoints, and steps in which the learning rate rises."""
SIDES = (64, 96, 96, 96, 112, 160)
"""Sides of the noise network's stacks: the smaller, the less exact are their covariances."""
SIDE, PATCH = 112, 48
"""Sides of the refiner's stacks, and of the patches that are cut from them."""
STUDENT_SIDES = (64, 88, 88, 88, 88, 88, 136)
"""Sides of the stacks of the student's noise network; the crisp volumes have room for 88 pixels."""
STUDENT_SIDE, STUDENT_PATCH = 88, 56
TRUTH = 0.25
"""Share of the clean slice in the student's target. The rest is the teacher's, which is easier to learn."""


def noise_example(simulator: Simulator, model: RestorationModel, seed: int) -> list[FloatArray]:
    """Return the `noise_arrays` of a stack whose first slice is also denoised alone."""
    stack, clean = simulator.draw(seed, SIDES[seed % len(SIDES)])
    return noise_arrays(stack, clean, posterior_mean(model, stack[0]))


def student_noise_example(simulator: Simulator, model: RestorationModel, seed: int) -> list[FloatArray]:
    """Return the `noise_arrays` of a stack, without the help of the denoiser."""
    return noise_arrays(*simulator.draw(seed, STUDENT_SIDES[seed % len(STUDENT_SIDES)]))


def noise_arrays(stack: FloatArray, clean: FloatArray, alone: FloatArray | None = None) -> list[FloatArray]:
    """Return the evidence of a stack, its covariances with itself and its noise, noise power, band sizes."""
    measured = StackCovariance(stack)
    features, precision, coupling = measured.noise_features(alone)
    bands, noise, absent = measured.bands, stack[0] - clean, (0, DEPTH - len(coupling))
    spectrum = bands.spectra(as_tensor(noise)[None])
    arrays = [
        features,
        np.pad(precision, ((0, 0), absent, absent)),
        np.pad(coupling, absent),
        np.pad(measured.covariance, ((0, 0), absent, absent)),
        np.pad(measured.shared(noise), ((0, 0), absent)),
        bands.covariances(spectrum)[:, 0, 0],
        bands.sizes / bands.sizes.sum(),
    ]
    return [array.astype(np.float32) for array in arrays]


def noise_without_denoiser() -> dict[str, Tensor]:
    """Return the weights of the refiner's noise network, without those for the features of the denoiser."""
    weights = load_file(WEIGHTS_FOLDER / "noise.safetensors")
    return weights | {"entry.weight": weights["entry.weight"][:, [*range(COVARIANCE_FEATURE_COUNT - 1), -1]]}


def noise_loss(network: nn.Module, examples: list[Tensor]) -> Tensor:
    """Return the log of the Wiener filter's squared error, plus a little for the error of the spectrum."""
    batch = torch.randint(len(examples[0]), (64,))
    features, precision, coupling, covariance, shared, true_power, sizes = (
        array[batch] for array in examples
    )
    power, coupling = network(features, precision, coupling)
    weights = power[..., None] * (precision * coupling[:, :, None]).sum(3)  # of what the filter removes
    error = true_power + (weights * ((covariance * weights[:, :, None]).sum(3) - 2 * shared)).sum(2)
    loss: Tensor = (sizes * error).sum(1).log().mean() + 0.03 * (power / true_power).log().abs().mean()
    return loss


def refiner_example(simulator: Simulator, model: RestorationModel, seed: int) -> list[FloatArray]:
    """Return the error of a draft and its context as channels, in units of that error."""
    stack, clean = simulator.draw(10**6 + seed, SIDE)  # stacks that the noise network has not seen
    alone = denoise(model, as_tensor(stack[0]))
    drafted = make_draft(WienerFilter(stack, alone), alone, partial(denoise, model))
    estimate, _, context = (images.numpy() for images in drafted)
    error = estimate - clean
    return [(np.concatenate([error[None], context]) / error.std()).astype(np.float16)]


def student_example(simulator: Simulator, model: RestorationModel, seed: int) -> list[FloatArray]:
    """Return the error of a Wiener estimate and its context as channels, in units of the teacher's error.

    Particles and blank canvas are added after the teacher has run, so the target has them in full.
    """
    assert isinstance(simulator, VariedSimulator)
    stack, clean = simulator.draw(10**6 + seed, STUDENT_SIDE)
    level, target = float(np.std(stack[0] - clean)), teacher(stack, clean, model)
    unit = np.std(target - clean)
    target += TRUTH * (clean - target)
    if simulator.chance(simulator.particle_share):
        particles = simulator.particles(level)
        stack[0] += particles
        target += particles
    if simulator.chance(0.2):
        stack[simulator.random.integers(1, min(len(stack), 3))] += simulator.particles(level)
    if simulator.chance(0.05):
        edge = simulator.random.integers(8, STUDENT_SIDE - 24)
        stack[:, :edge] = target[:edge] = simulator.random.uniform(0, 255)
    estimate, _, context = (images.numpy() for images in linear_draft(WienerFilter(stack)))
    return [(np.concatenate([(estimate - target)[None], context]) / unit).astype(np.float16)]


def teacher(stack: FloatArray, clean: FloatArray, model: RestorationModel) -> FloatArray:
    """Return the result of `fusion`, mixed with its own ingredients so that it is closest to the truth."""
    wiener, alone = WienerFilter(stack), denoise(model, as_tensor(stack[0]))
    estimate, _, context = make_draft(wiener, alone, partial(denoise, model))
    together = estimate - estimate_error(model, "refiner", context)
    fused = torch.lerp(alone, together, agreement_weight(wiener.image - together, wiener.image - alone))
    changes = (torch.stack([alone, wiener.image, *wiener.estimates(1)]) - fused).flatten(1).numpy()
    weights = np.linalg.lstsq(changes.T, (clean - fused.numpy()).ravel())[0]
    return np.asarray(fused.numpy() + (weights @ changes).reshape(clean.shape))


def patch_loss(count: int, side: int, network: nn.Module, examples: list[Tensor]) -> Tensor:
    """Return the squared error that is left in a batch of patches, each rotated and mirrored at random."""
    patches, corners = [], examples[0].shape[-1] - side + 1
    for _ in range(count):
        limits = (len(examples[0]), corners, corners, 4, 2)
        n, y, x, turns, mirror = (int(torch.randint(limit, ())) for limit in limits)
        patch = examples[0][n, :, y : y + side, x : x + side].float().rot90(turns, (1, 2))
        patches.append(patch.mT if mirror else patch)
    batch = torch.stack(patches)
    return nn.functional.mse_loss(network(batch[:, 1:]).float(), batch[:, :1])


class Recipe(NamedTuple):
    """How a network is trained."""

    example: Callable[[Simulator, RestorationModel, int], list[FloatArray]]
    loss: Callable[[nn.Module, list[Tensor]], Tensor]
    shards: int
    steps: int
    learning_rate: float
    simulator: type[Simulator] = Simulator
    start: Callable[[], dict[str, Tensor]] | None = None


RECIPES = {
    "noise": Recipe(noise_example, noise_loss, 20, 6_000, 3e-3),
    "refiner": Recipe(refiner_example, partial(patch_loss, 12, PATCH), 14, 18_000, 1.5e-3),
    "student_noise": Recipe(
        student_noise_example, noise_loss, 28, 7_000, 2e-3, VariedSimulator, start=noise_without_denoiser
    ),
    "student": Recipe(
        student_example,
        partial(patch_loss, 16, STUDENT_PATCH),
        shards=24,
        steps=36_000,
        learning_rate=2e-3,
        simulator=VariedSimulator,
    ),
}
RECIPES["student.tuning"] = RECIPES["student"]._replace(
    shards=12,
    steps=14_000,
    learning_rate=1e-3,
    simulator=CellSimulator,
    start=partial(load_file, WEIGHTS_FOLDER / "student.safetensors"),
)


def simulate(recipe: Recipe, data: Path, work: Path, precision: str) -> list[Tensor]:
    """Return the examples of a recipe, stacked; those that `work` lacks are simulated."""
    model = RestorationModel.load(model_folder("emdiffuse-n"), precision=precision)
    example = partial(recipe.example, recipe.simulator(data), model)
    paths = [work / f"examples-{shard}.pt" for shard in range(recipe.shards)]
    for shard, path in enumerate(progress(paths, len(paths), "simulating", "file")):
        if not path.exists():
            examples = map(example, range(shard * SHARD, (shard + 1) * SHARD))
            save([torch.from_numpy(np.stack(arrays)) for arrays in zip(*examples, strict=True)], path)
    shards = (torch.load(path, weights_only=True, mmap=True) for path in paths)
    return [torch.cat(arrays) for arrays in zip(*shards, strict=True)]


def train(
    network: nn.Module, recipe: Recipe, examples: list[Tensor], checkpoint: Path, precision: str
) -> None:
    """Train a network with a learning rate that falls linearly, from its checkpoint if there is one."""
    optimizer = Muon(network.parameters(), recipe.learning_rate, weight_decay=0.1)
    schedule = Schedule(recipe.learning_rate, WARMUP, recipe.steps)
    autocast, _ = autocast_for("cpu", precision)

    def next_loss() -> Tensor:
        with autocast:
            return recipe.loss(network, examples)

    done = 0
    if checkpoint.exists():
        done, weights, moments = torch.load(checkpoint, weights_only=True)
        network.load_state_dict(weights)
        optimizer.load_state_dict(moments)
    for first in range(done, recipe.steps, CHECKPOINT):
        torch.manual_seed(first)
        done = first + CHECKPOINT
        loss = take_steps(network, optimizer, next_loss, schedule, range(first, done), clip=True)
        save((done, network.state_dict(), optimizer.state_dict()), checkpoint)
        print(f"step {done} of {recipe.steps}: loss {loss:.4f}", flush=True)


def save(content: object, path: Path) -> None:
    """Write tensors to a file that is complete or absent."""
    path.parent.mkdir(parents=True, exist_ok=True)
    torch.save(content, path.with_suffix(".partial"))
    path.with_suffix(".partial").replace(path)


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("network", choices=RECIPES)
    parser.add_argument("data", type=Path, help="The folder of public files.")
    parser.add_argument("--work", type=Path, default=Path("experiments/neighbours"))
    parser.add_argument("--precision", choices=("float32", "bfloat16"), default="float32")
    options = parser.parse_args()
    keep_freed_memory()
    torch.manual_seed(0)
    name, _, _ = options.network.partition(".")
    network = NETWORK_BUILDERS[name]()
    recipe = RECIPES[options.network]
    work = options.work / options.network
    if recipe.start:
        network.load_state_dict(recipe.start())
    examples = simulate(recipe, options.data, work, options.precision)
    train(network, recipe, examples, work / "checkpoint.pt", options.precision)
    weights = {key: value.half().contiguous() for key, value in network.state_dict().items()}
    save_file(weights, WEIGHTS_FOLDER / f"{name}.safetensors")


if __name__ == "__main__":
    main()
