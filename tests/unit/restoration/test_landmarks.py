"""Landmarks of real tissue survive on every path that denoises, and noise does not come back instead.

The rows of the table are `LIMITS`, and its columns are `PATHS`. A path restores a stack of three slices, and
returns the middle one as it would have been measured.
"""

import ast
from functools import cache
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import numpy as np
import pytest
import tifffile
import torch
from made_up_plans import volume_of
from own_models import own
from scipy.ndimage import binary_erosion, gaussian_filter, uniform_filter, uniform_filter1d

import emdiffuse
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import SHIPPED_TASKS, model_folder
from emdiffuse.core.networks.unet import UNet
from emdiffuse.evaluation.checks.dense_texture import TextureTest
from emdiffuse.imaging.resampling import block_means
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.restoration.corrections import denoising
from emdiffuse.restoration.planning.probes import ProbeWindow

FACTOR = 4
RINGS = (43, 77), (57, 52), (56, 36), (58, 92), (49, 99), (41, 43), (69, 80), (125, 75)
"""The centres of microtubules in cross-section (model-labelled)."""
RESIN, NOISIER, BODY = np.s_[:112, 256:], np.s_[112:, 256:], np.s_[130:170, 40:80]
PARTICLE_DISTANCE = (
    np.minimum(np.hypot(*np.mgrid[-50:142, -54:138]), np.hypot(*np.mgrid[-140:52, -136:56])) - 8
)
"""The distance of each pixel from the nearer of two particles."""


def image(stack, model="emdiffuse-n", **options):
    return np.float32(emdiffuse.restore(stack[1], model, **options))


def in_stack(stack, **options):
    return np.float32(emdiffuse.restore(stack, voxel_size=(46, 4.6, 4.6), **options)[1])


def between_gaps(stack, instrument, **options):
    restored = emdiffuse.restore(stack, instrument=instrument, factor=FACTOR, align=False, **options)
    depth = FACTOR if Instrument(instrument).thickness else 1
    return np.float32(restored[FACTOR : FACTOR + depth]).mean(0)


@cache
def shipped_denoiser():
    return RestorationModel.load(model_folder("emdiffuse-n"))


def by_published_network(stack):
    """Restore an image with a network of the authors' kind, which draws what the shipped network would."""

    def predict_noise(self, x, gamma, index=None):
        clean = torch.stack([denoising.denoise(shipped_denoiser(), scan) for scan in x[:, 0]])[:, None]
        gamma = gamma.reshape(-1, 1, 1, 1)
        return (x[:, 1:] - gamma.sqrt() * clean) / (1 - gamma).sqrt()

    spec = UnetSpec(in_channels=2, multipliers=(1,), blocks=1)
    description = ModelDescription(task="emdiffuse-n", network=spec, published_range=True)
    with TemporaryDirectory() as folder, patch.object(UNet, "forward", predict_noise):
        save_model(Path(folder), build_network(spec), description)
        return image(stack, folder, steps=1, empty="mark")


def in_windows_of_check(stack):
    values = stack[1:2]
    test = TextureTest(volume_of(values), shipped_denoiser())
    result = np.empty(values.shape[1:])
    halves = ((slice(0, side // 2), slice(side // 2, side)) for side in result.shape)
    for y, x in product(*halves):
        result[y, x] = test.with_tissue_from_context(
            ProbeWindow(0, y, x), [0], stack[1, y, x], image(stack[:, y, x])
        )
    return result


def as_adapt_compares(stack):
    return 128 + 64 * denoising.fuse_array(shipped_denoiser(), (stack[1:2] - 128) / 64).denoised


PATHS = {
    "emdiffuse-n": image,
    "emdiffuse-r": lambda stack: block_means(image(stack, "emdiffuse-r"), 2),
    "a user's denoiser": lambda stack: image(stack, own("own-denoiser")),
    "a published network": by_published_network,
    "a sample": lambda stack: image(stack, texture=0.3, steps=2),
    "a viewer's tiles": lambda stack: image(stack, tile=256),
    "a stack": in_stack,
    "neighbours": lambda stack: in_stack(stack, neighbours=True),
    "fib-sem": lambda stack: between_gaps(stack, "fib-sem", denoise_first=True),
    "sbf-sem": lambda stack: between_gaps(stack, "sbf-sem"),
    "serial-sections": lambda stack: between_gaps(stack, "serial-sections"),
    "check": in_windows_of_check,
    "adapt": as_adapt_compares,
}
LIMITS = {
    "cloud of vesicles": 0.75,
    "mitochondrion": 0.5,
    "microtubules": 0.5,
    "double membrane": 0.65,
    "clipped body": 0.95,
    "empty resin": 12,
    "noisier tile": 2.5,
    "even nucleus": 0.7,
    "ground of particles": 0.67,
}
"""The least fraction that is kept of each of the first five, the least gain in dB for the next two, and the
least evenness for the last two, where 1 is perfectly even."""
OTHER_LIMITS = {
    # Super-resolution takes a coarse grain for tissue.
    ("emdiffuse-r", "empty resin"): 1.5,
    ("emdiffuse-r", "noisier tile"): 0,
    # A sample adds grain on purpose.
    ("a sample", "empty resin"): 7,
    # These sections share almost nothing, so by default they are denoised alone.
    ("neighbours", "empty resin"): 4,
    ("neighbours", "noisier tile"): 2,
}
CALLERS = {
    "restoration/corrections/denoising.py": "applies the bound",
    "restoration/running/prediction.py": "emdiffuse-n",
    "restoration/running/prepared.py": "neighbours",
    "restoration/running/removal_probes.py": "measures the bound",
    "restoration/planning/stack_survey.py": "only measures",
    "enhance/choosing.py": "adapt",
    "training/sections.py": "makes the input of a network",
}
"""The modules that can run a denoiser, each with its column, or the reason why it needs none."""


@cache
def specimens(data):
    """Return stacks of real tissue, and the truth of the two that have known noise."""

    def read(name, *slices):
        return np.float32(tifffile.imread(data / "more" / f"{name}.tif", key=range(*slices)))

    cortex = read("mouse_cortex_atum_nw_63x480", 29, 32)[:, :224, :352]
    truth = 128 + 35 * (cortex - cortex.mean()) / cortex.std()
    truth[:, *RESIN], truth[:, *BODY] = 190, -100
    noise = gaussian_filter(np.random.default_rng(0).normal(size=truth.shape), (0, 0.7, 0.7))
    noise[:, *NOISIER] *= 2
    noisy = truth + 10 * noise / noise[..., :256].std()

    # A faint specimen with particles whose contrast is 1,000 times the noise, as in a HAADF image.
    faint = cortex[:, :192, :192]
    particles = gaussian_filter(np.sqrt(np.clip(1 - (1 + PARTICLE_DISTANCE / 8) ** 2, 0, 1)), 0.7)
    haadf = 9000 + 6 * (faint - faint.mean()) / faint.std() + 15_000 * particles

    cell = read("hela_sbfsem_a_5x2000", 1, 4)
    stacks = {
        "synapse": read("vnc_vesicle_cloud_4x384", 0, 3)[:, :288, 96:],
        "neuropil": read("vnc_sections_13x512", 10, 13)[[0, 2, 1], 224:, :288],
        "larva": read("tem_microtubules_5x160", 1, 4),
        "cortex": np.float32(noisy.clip(0)),
        "nucleus": np.concatenate([cell[:, 760:984, 960:1184], cell[:, 700:924, 500:692]], 2),
        "particles": np.float32(np.random.default_rng(0).normal(haadf, 15)),
    }
    return stacks, {"cortex": truth[1].clip(0), "particles": haadf[1]}


def fine_structure(values):
    return gaussian_filter(values, 0.8) - gaussian_filter(values, 2)


def kept_in_cloud(measured, result):
    before, after = (fine_structure(each)[122:202, 126:206] for each in (measured, result))
    return np.sum(before * after) / np.sum(before**2)


def kept_in_mitochondrion(measured, result):
    """Return what the worst dark window of 32 pixels keeps."""
    before, after = fine_structure(measured), fine_structure(result)
    fractions = uniform_filter(before * after, 32) / uniform_filter(before**2, 32)
    is_dark = uniform_filter(measured, 32) < np.median(measured)
    inside = np.s_[76:216, 100:200]
    return fractions[inside][is_dark[inside]].min()


def lumen(values):
    radius = np.hypot(*np.mgrid[-4:5, -4:5])
    ring = np.mean([values[y - 4 : y + 5, x - 4 : x + 5] for y, x in RINGS], 0)
    return ring[radius <= 1].mean() - ring[(radius >= 2) & (radius <= 3.2)].mean()


def cleft(values):
    """Return by how much each pixel is brighter than a line on either side of it."""
    lines = uniform_filter1d(values, 5, axis=0)
    return (lines - np.maximum(np.roll(lines, 2, 1), np.roll(lines, -2, 1)))[8:120, 8:248]


def gain(result, noisy, truth, box):
    errors = [(each - truth)[box][12:-12, 16:-8] for each in (noisy, result)]
    return 10 * np.log10(errors[0].var() / errors[1].var())


def evenness_of_grain(measured, result):
    """Return 1 minus the range of the fractions of their grain that the windows of the nucleus keep."""
    before, after = (each[:, :192] - gaussian_filter(each[:, :192], 1.5) for each in (measured, result))
    fractions = uniform_filter(before * after, 24) / uniform_filter(before**2, 24)
    return 1 - np.ptp(np.percentile(fractions[12:-12, 12:-12], [2, 98]))


def evenness_of_error(result, truth):
    """Return the ratio of the errors around the particles and far from them, the smaller to the larger."""
    near, far = (PARTICLE_DISTANCE > 5) & (PARTICLE_DISTANCE < 28), PARTICLE_DISTANCE > 50
    errors = [np.sqrt(np.mean((result - truth)[where] ** 2)) for where in (near, far)]
    return min(errors) / max(errors)


def measure_landmarks(restore, data):
    stacks, truths = specimens(data)
    truth = truths["cortex"]
    measured = {name: stack[1] for name, stack in stacks.items()}
    results = {name: restore(stack) for name, stack in stacks.items()}
    cortex = results["cortex"]
    is_cleft = cleft(truth) > 20
    return {
        "cloud of vesicles": kept_in_cloud(measured["synapse"], results["synapse"]),
        "mitochondrion": kept_in_mitochondrion(measured["neuropil"], results["neuropil"]),
        "microtubules": lumen(results["larva"]) / lumen(measured["larva"]),
        "double membrane": cleft(cortex)[is_cleft].mean() / cleft(truth)[is_cleft].mean(),
        "clipped body": np.mean(cortex[binary_erosion(truth == 0, iterations=3)] < 20),
        "empty resin": gain(cortex, measured["cortex"], truth, RESIN),
        "noisier tile": gain(cortex, measured["cortex"], truth, NOISIER),
        "even nucleus": evenness_of_grain(measured["nucleus"], results["nucleus"]),
        "ground of particles": evenness_of_error(results["particles"], truths["particles"]),
    }


@pytest.mark.slow
@pytest.mark.parametrize("path", PATHS)
def test_landmarks_are_kept(real_data, path):
    values = measure_landmarks(PATHS[path], real_data)
    print(path, *(f"{value:.2f}" for value in values.values()), sep=" | ")
    limits = {row: OTHER_LIMITS.get((path, row), limit) for row, limit in LIMITS.items()}
    assert not {row: value for row, value in values.items() if not value >= limits[row]}


def test_every_instrument_and_shipped_model_of_images_has_a_column():
    models = {name for name, task in SHIPPED_TASKS.items() if task.startswith("emdiffuse")}
    assert models and {*Instrument, *models} <= PATHS.keys()


def test_every_module_that_can_run_a_denoiser_is_listed():
    package = Path(emdiffuse.__file__).parent
    callers = {Path(denoising.__file__)}
    for file in package.rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        nodes = ast.walk(ast.parse(source)) if "denoising" in source else ()
        if any(isinstance(node, ast.ImportFrom) and node.module == denoising.__name__ for node in nodes):
            callers.add(file)
    assert {file.relative_to(package).as_posix() for file in callers} == CALLERS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("specimen", ["synapse", "neuropil"])
@pytest.mark.parametrize("instrument", [None, "serial-sections"])
def test_run_reports_the_erased_landmark_only_without_the_bound(
    real_data, tmp_path, caplog, request, specimen, instrument
):
    stacks, _ = specimens(real_data)
    stack = stacks[specimen]
    options = {"instrument": instrument, "factor": FACTOR, "align": False} if instrument else {}

    def is_reported(name):
        caplog.clear()
        emdiffuse.restore(stack if instrument else stack[1], **options).save(tmp_path / name)
        return "more was removed" in caplog.text

    assert not is_reported("bounded.tif")
    request.getfixturevalue("without_bound")
    assert is_reported("unbounded.tif")
