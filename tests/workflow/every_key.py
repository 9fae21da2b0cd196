"""A minimal use of every configuration key, and an alternative value for it.

Each key has a separate dataset, model or restoration, named after it, so that one run changes many keys.
"""

import copy
import json
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
import torch
import zarr
from exhaustive import subset
from helpers import ROOT
from numpy.typing import NDArray
from pydantic import BaseModel
from safetensors.torch import load_file, save_file
from torchvision.models import alexnet

from emdiffuse.config import Config
from emdiffuse.config.removed_keys import IGNORED_KEYS, REFUSED_KEYS
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.weights import save_model
from emdiffuse.registration.provenance import SHIPPED_WEIGHTS

Values = dict[str, Any]


def keys_of(section: type[BaseModel], before: str = "") -> Iterator[str]:
    """Yield the keys of a section and of all in it, such as ``models.training.steps``."""
    for name, field in section.model_fields.items():
        inner = list(_sections(field.annotation))
        if not (inner or field.exclude):
            yield f"{before}{name}"
        for entry in inner:
            yield from keys_of(entry, f"{before}{name}.")


def _sections(annotation: Any) -> Iterator[type[BaseModel]]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    for part in typing.get_args(annotation):
        yield from _sections(part)


KEYS = [key for key in keys_of(Config) if key.partition(".")[2] not in IGNORED_KEYS | REFUSED_KEYS]
STEP = 8
"""Unless the run is exhaustive, every `STEP`-th key is changed."""

SIZE = {"z": 30, "y": 10, "x": 10}
GAPS: Values = {"source": "thin.tif", "voxel_size": SIZE}
SCANS: Values = {"source": "thin.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}}
THINNED: Values = {"keep_every": {"dataset": "test", "factor": 3}}
DISTURBED: Values = {"keep_every": {"dataset": "test", "factor": 3, "disturbances": {"noise": 0.05}}}
DEGRADED: Values = {
    "images": True,
    "degrade": {"dataset": "test", "every": 4, "blur": 0.5, "noise": {"gaussian": 0.05}, "seed": 1},
}
PAIRS: Values = {"pairs": {"folder": "pairs"}, "voxel_size": {"z": 10, "y": 10, "x": 10}}
TWO_PAIRS: Values = {**PAIRS, "pairs": {"folder": "two pairs"}}
BARE: Values = {
    **GAPS,
    "source": "bare.raw",
    "raw": {"shape": [5, 32, 32], "dtype": "uint16", "offset": 4},
}

DATASETS: dict[str, tuple[Values, Any]] = {
    "series": ({**GAPS, "source": "series.ome.tif", "series": 0}, 1),
    "channel": ({**GAPS, "source": "channels.ome.tif", "channel": 0}, 1),
    "timepoint": ({**GAPS, "source": "times.ome.tif", "timepoint": 0}, 1),
    "level": ({**GAPS, "source": "levels.zarr", "voxel_size": {**SIZE, "override": True}}, 1),
    "axes": (GAPS, "zxy"),
    "crop.z": (GAPS, [1, 4]),
    "crop.y": (GAPS, [0, 24]),
    "crop.x": (GAPS, [8, 32]),
    "step": ({**GAPS, "source": "slices"}, 2),
    "raw.shape": (BARE, [5, 16, 64]),
    "raw.dtype": (BARE, "int16"),
    "raw.offset": (BARE, 2052),
    "raw.byte_order": (BARE, "big"),
    "without": (GAPS, "2"),
    "positions": (GAPS, [0, 30, 50, 90, 120]),
    "auto_correct": (GAPS, False),
    "odd_slices": (GAPS, "keep"),
    "damage_mask": (GAPS, "damage.tif"),
    "tissue_mask": (GAPS, "other.tif"),
    "particles": (SCANS, "restore"),
    "labels": (GAPS, False),
    "frames": ({**SCANS, "source": "frames.tif", "images": True}, True),
    "data_bar": (GAPS, 4),
    "missing_chunks": ({**GAPS, "source": "levels.zarr"}, "fill"),
    "nan": ({**GAPS, "source": "float.tif"}, "mask"),
    "source": (GAPS, "other.tif"),
    "scans": ({**SCANS, "source": "scan_*.tif", "scans": ["a", "b"]}, ["a", "c"]),
    "images": (GAPS, True),  # `SCANS` are stored as images anyway
    "voxel_size.z": (GAPS, 40),
    "voxel_size.y": (GAPS, 10.005),
    "voxel_size.x": (GAPS, 10.005),
    "voxel_size.unit": (GAPS, "angstrom"),
    "voxel_size.override": (GAPS, True),
    "invert": (GAPS, True),
    "float32": (GAPS, True),
    "repair": (GAPS, True),
    "instrument": (GAPS, "sbf-sem"),
    "slice_thickness": (GAPS, 0.5),
    "square_pixels": (GAPS, True),
    "keep_every.dataset": (THINNED, "test2"),
    "keep_every.factor": (THINNED, 4),
    "keep_every.thickness": (THINNED, 1.0),
    "keep_every.disturbances.noise": (DISTURBED, 0.1),
    "keep_every.disturbances.correlation": (DISTURBED, 0.4),
    "keep_every.disturbances.flicker": (DISTURBED, 0.05),
    "keep_every.disturbances.contrast": (DISTURBED, 0.1),
    "keep_every.disturbances.warp": (DISTURBED, 0.6),
    "keep_every.disturbances.seed": (DISTURBED, 1),
    "pairs.folder": (PAIRS, "pairs2"),
    "pairs.pattern": (PAIRS, "{role}_{field}1.tif"),
    "pairs.scale": (PAIRS, 1),
    "pairs.keep_going": (PAIRS, True),
    "pairs.only": (TWO_PAIRS, ["1"]),
    "pairs.without": (TWO_PAIRS, ["1"]),
    "pairs.roles": (PAIRS, ["clean", "noisy"]),
    "pairs.scans": (PAIRS, ["noisy", "clean"]),
    "degrade.dataset": (DEGRADED, "test2"),
    "degrade.every": (DEGRADED, 3),
    "degrade.blur": (DEGRADED, 1.0),
    "degrade.bin": (DEGRADED, 2),
    "degrade.noise.electrons": (DEGRADED, 20.0),
    "degrade.noise.gaussian": (DEGRADED, [0.05, 0.1]),
    "degrade.noise.correlation": (DEGRADED, 0.5),
    "degrade.noise.lines": (DEGRADED, 0.1),
    "degrade.seed": (DEGRADED, 2),
    "alignment.method": (PAIRS, "check"),
    "alignment.tolerance": ({**PAIRS, "alignment": {"method": "check"}}, 1.5),
    "alignment.weights": (PAIRS, "flow.safetensors"),
    "alignment.least_correlation": (PAIRS, 0.1),
    "alignment.transforms": (GAPS, "moves.json"),
    "alignment.drift": ({**GAPS, "alignment": {"method": "shift"}}, "remove"),
    "alignment.equal_brightness": (PAIRS, False),
}
ALSO = {
    "raw.offset": {"raw.shape": [4, 32, 32]},  # the shape must match the file size
    "task": {"datasets": ["coarse"]},  # one of the two learns from isotropic volumes, the other from others
}
"""Changes required along with a key to keep the configuration valid."""
RESTORED = {"source", "voxel_size.z", "invert", "slice_thickness", "without", "positions"}
"""Keys of datasets that are tested to the end of a restoration; the others only to the acquired data, which
their hash identifies, and those of the alignment to the registered data."""
LEARNED = {key for key, (before, _) in DATASETS.items() if "pairs" in before}
"""Keys of datasets of pairs, which are not restored."""

NETWORK = {"channels": 8, "multipliers": [1], "blocks": 1}
MODEL: Values = {
    "task": "vemdiffuse-i",
    "datasets": ["iso"],
    "factor": 3,
    "patches": {"size": 16, "validation": 0.4, "limit": 8},
    "network": NETWORK,
    "training": {"steps": 2, "batch": 2, "warmup": 1, "validate_every": 1},
}
OF_IMAGES: Values = {**{k: v for k, v in MODEL.items() if k != "factor"}, "task": "emdiffuse-n"}
OF_PLANES: Values = {**MODEL, "task": "vemdiffuse-a", "datasets": ["coarse"]}
OF_PAIRS: Values = {**OF_IMAGES, "datasets": ["pairs"]}
OF_MEAN: Values = {**OF_PAIRS, "network": {**NETWORK, "mean": NETWORK}}
OF_UNET: Values = {**MODEL, "network": {**NETWORK, "architecture": "unet", "channels": 32}}
OF_TWO: Values = {**MODEL, "datasets": ["iso", "iso2"]}

PRETRAINING: Values = {"plugins": [str(ROOT / "pretraining/plugin.py")]}
MODELS: dict[str, tuple[Values, Any]] = {
    "task": (MODEL, "vemdiffuse-a"),
    "datasets": (MODEL, ["iso2"]),
    "weights": ({"task": "vemdiffuse-i", "weights": "given"}, "given2"),
    "plugins": (MODEL, ["plugin.py"]),
    "recipe": (OF_UNET, "published"),
    "factor": (MODEL, 2),
    "thickness": (MODEL, 0.5),
    "patches.size": (MODEL, 24),
    "patches.overlap": (MODEL, 0.0),
    "patches.axes": (MODEL, ["z", "y"]),
    "patches.validation": (MODEL, 0.45),
    "patches.validation_datasets": (OF_TWO, ["iso"]),
    "patches.limit": (MODEL, 6),
    "patches.sections": (MODEL, []),
    "patches.restored_planes": (OF_PLANES, True),
    "patches.published_range": (OF_UNET, True),
    "patches.measured_planes": ({**OF_PLANES, "network": OF_UNET["network"]}, True),
    "examples.simulated": (
        {**OF_TWO, **PRETRAINING, "examples": {"simulated": {"iso": 1, "iso2": 1}}},
        {"iso": 1, "iso2": 9},
    ),
    "examples.recorded": (OF_TWO | PRETRAINING, {"iso2": 1}),
    "examples.heavy": (OF_PAIRS | PRETRAINING, {"pairs": 1}),
    "examples.teacher": (
        {**OF_PAIRS, **PRETRAINING, "examples": {"recorded": {"pairs": 1}}},
        "emdiffuse-n@10",
    ),
    "augmentation.noise": (MODEL, 0.1),
    "augmentation.disturbances.noise": (MODEL, 0.05),
    "augmentation.denoiser": (MODEL | PRETRAINING, "emdiffuse-n@10"),
    "network.channels": (MODEL, 16),
    "network.mean.channels": (OF_MEAN, 16),
    "training.batch": (MODEL, 3),  # not `steps`: more of them continue a training, whose rate has decayed
    "training.checkpoint_minutes": (MODEL, 1.0),
    "training.init_from": (MODEL, "begun"),
}
HASHED = (
    "models.augmentation.",
    "models.network.",
    "models.training.",
    "restorations.sampler.",
    "restorations.tiling.",
)
"""Sections that are hashed as a whole; `unit/stores/test_provenance.py` tests each of their keys."""

TILING = {"tile": 32, "halo": 0, "blend": 8, "block": [1, 1, 1]}
RESTORATION: Values = {"dataset": "thin", "tiling": TILING}
SAMPLED: Values = {**RESTORATION, "sampler": {"steps": 2, "samples": 2}}
CALIBRATED: Values = {**SAMPLED, "calibration": {"dataset": "held", "alpha": 0.5, "block": 16}}

RESTORATIONS: dict[str, tuple[Values, Any]] = {
    "dataset": (RESTORATION, "thin2"),
    "model": (RESTORATION, "another"),
    "denoiser": (RESTORATION, "denoiser"),
    "sampler.seed": (SAMPLED, 1),
    "sampler.strength": ({**RESTORATION, "model": "denoiser2"}, 0.5),
    "sampler.consistent": ({**RESTORATION, "dataset": "thick"}, False),
    "sampler.smooth_uncertainty": (SAMPLED, True),
    "sampler.denoise_first": (RESTORATION, True),
    "sampler.neighbours": ({**RESTORATION, "dataset": "test", "model": "denoiser2"}, True),
    "tiling.tile": (RESTORATION, 48),
    "truth": ({**RESTORATION, "dataset": "thin2"}, "test"),
    "second_scan": ({**RESTORATION, "dataset": "thin2", "model": "denoiser"}, "thin"),
    "calibration.dataset": (CALIBRATED, "held2"),
    "calibration.alpha": (CALIBRATED, 0.6),
    "calibration.block": (CALIBRATED, 24),
    "reliable": (SAMPLED, 0.5),
    "name": (RESTORATION, "second"),
    "overrule_test": (RESTORATION, True),
}

WHOLE: dict[str, Any] = {
    "sheet": "sheet.tsv",
    "lpips": "alexnet.pth",
    "check": True,
    "title": "Another",
    "export": "tiff",
}
"""Keys at the top of the configuration."""

SHARED: Values = {
    "iso": {"source": "iso.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
    "iso2": {"source": "iso2.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
    "coarse": {"source": "iso.tif", "voxel_size": SIZE},
    "test": {"source": "test.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
    "test2": {"source": "test2.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
    "thin": GAPS,
    "thin2": {**GAPS, "source": "kept.tif"},
    "thick": {**GAPS, "slice_thickness": 1.0},
    "held": THINNED,
    "held2": {"keep_every": {"dataset": "test2", "factor": 3}},
}


def changed(before: Values, key: str, value: Any) -> Values:
    """Return values with that of a key replaced, and those that must change with it."""
    for other, entry in {key: value, **ALSO.get(key, {})}.items():
        before = _put(before, other, entry)
    return before


def named(key: str) -> str:
    """Return the name of the dataset or model of a key."""
    return key.replace(".", "-").replace("_", "-")


def _put(values: Values, key: str, value: Any) -> Values:
    """Return values with that of a key replaced, adding missing sections."""
    first, _, rest = key.partition(".")
    inner = _put(values.get(first) or {}, rest, value) if rest else value
    return {**values, first: inner}


def learning(after: bool) -> Values:
    """Return a configuration that trains a model or registers pairs for each key that affects them."""
    models: Values = {"begun": MODEL}
    datasets = {name: SHARED[name] for name in ("iso", "iso2", "coarse")} | {"pairs": PAIRS}
    for key, (before, value) in subset(MODELS.items(), STEP):
        models[named(key)] = changed(before, key, value) if after else before
    for key in subset(sorted(LEARNED), STEP):
        before, value = DATASETS[key]
        datasets[named(key)] = changed(before, key, value) if after else before
    return copy.deepcopy({"datasets": datasets, "models": models})


def restoring(after: bool) -> Values:
    """Return a configuration with a restoration for each other key of `datasets` and of `restorations`."""
    given = {"task": "vemdiffuse-i", "weights": "given"}
    denoiser = {"task": "emdiffuse-n", "weights": "denoiser"}
    models: Values = {"given": given, "another": given, "denoiser": denoiser, "denoiser2": denoiser}
    datasets, restorations = dict(SHARED), [{**RESTORATION, "model": "denoiser"}]
    for key in subset(sorted(DATASETS.keys() - LEARNED), STEP):
        before, value = DATASETS[key]
        datasets[named(key)] = changed(before, key, value) if after else before
        if key in RESTORED:
            restorations.append({"dataset": named(key), "model": "given", "tiling": TILING})
    for key, (before, value) in subset(RESTORATIONS.items(), STEP):
        models[f"by-{named(key)}"] = given
        entry = {"model": f"by-{named(key)}", **before}
        restorations.append(changed(entry, key, value) if after else entry)
        if "calibration" in before:
            restorations += [
                {**SAMPLED, "model": entry["model"], "dataset": name} for name in ("held", "held2")
            ]
    restorations.sort(key=lambda item: (item["dataset"], item["model"]))
    return copy.deepcopy({"datasets": datasets, "models": models, "restorations": restorations})


def reporting(after: bool) -> Values:
    """Return a configuration that writes a report, with the top-level keys changed."""
    names = ["held", "thin", "*"] if after else ["held", "thin"]
    config: Values = {
        "datasets": {name: SHARED[name] for name in ("test", "held", "thin")},
        "models": {"given": {"task": "vemdiffuse-i", "weights": "given"}},
        "restorations": [{**RESTORATION, "dataset": name, "model": "given"} for name in names],
    }
    return copy.deepcopy(config | WHOLE if after else config)


def targets(values: Values) -> list[str]:
    """Return the outputs that show the effect of the keys."""
    config = Config.model_validate(values)
    files = [f"experiments/{named(key)}/best/model.json" for key in MODELS if named(key) in config.models]
    for key in DATASETS:
        if named(key) in config.datasets:
            stage = "registered" if key.startswith("alignment.") else "acquired"
            files.append(f"results/{stage}/{named(key)}.ome.zarr/zarr.json")
    for item in config.restorations:
        if not item.dataset.startswith("held"):  # inputs of calibrations
            files.append(f"results/restored/{item.dataset}/{item.label}/restored.ome.zarr/zarr.json")
            files += [f"results/evaluation/{item.dataset}/{item.label}.json"] if config.truth(item) else []
    return files


def write_raw(folder: Path, specimen: NDArray[np.uint8]) -> None:
    """Write the raw files, models and weights named in the tables."""
    thin = specimen[0:13:3, 60:92, 60:92]
    stacks = {
        "iso": specimen[:30, :32, :32],
        "iso2": specimen[30:60, :32, :32],
        "test": specimen[:13, 100:132, 100:132],
        "test2": specimen[20:33, 100:132, 100:132],
        "kept": specimen[:13:3, 100:132, 100:132],
        "thin": thin,
        "other": thin[:, ::-1],
        "damage": np.pad(np.ones((1, 6, 6), np.uint8), [(2, 2), (13, 13), (13, 13)]),
        "frames": np.random.default_rng(0).normal(specimen[[0] * 5, :64, :64], 5).astype(np.float32),
        "float": thin.astype(np.float32),
        **{
            f"scan_{name}": np.random.default_rng(seed).normal(specimen[:5, :64, :64], 5).astype(np.float32)
            for seed, name in enumerate("abc")
        },
    }
    for name, values in stacks.items():
        tifffile.imwrite(folder / f"{name}.tif", np.ascontiguousarray(values))
    (folder / "plugin.py").write_text("import emdiffuse\n", encoding="utf-8")
    both = np.stack([thin, thin[:, ::-1]])
    with tifffile.TiffWriter(folder / "series.ome.tif", ome=True) as tif:
        for values in both:
            tif.write(values, metadata={"axes": "ZYX"})
    tifffile.imwrite(folder / "channels.ome.tif", both, metadata={"axes": "CZYX"})
    tifffile.imwrite(folder / "times.ome.tif", both, metadata={"axes": "TZYX"})
    (folder / "slices").mkdir()
    for number, values in zip((0, 2, 4, 6, 8), thin, strict=True):
        tifffile.imwrite(folder / "slices" / f"{number:02d}.tif", values)
    (folder / "bare.raw").write_bytes(bytes(4) + thin.astype("<u2").tobytes())
    _write_levels(folder / "levels.zarr", thin)
    for number, name in enumerate(("pairs", "pairs2")):
        (folder / name).mkdir()
        clean = specimen[11 + 20 * number, 40:104, 40:104]
        noise = np.random.default_rng(number).normal(0, 12, clean.shape)
        noisy = np.clip(np.roll(clean, 1, 0) + noise, 0, 255).astype(np.uint8)
        tifffile.imwrite(folder / name / "noisy_11.tif", noisy)
        tifffile.imwrite(folder / name / "clean_11.tif", clean)
        (folder / "two pairs").mkdir(exist_ok=True)
        for role, image in (("noisy", noisy), ("clean", clean)):
            tifffile.imwrite(folder / "two pairs" / f"{role}_{number}.tif", image)
    (folder / "moves.json").write_text(json.dumps({"slices": [{"shift": [z % 2, 0]} for z in range(5)]}))
    weights = load_file(SHIPPED_WEIGHTS)
    save_file({name: value * 1.01 for name, value in weights.items()}, folder / "flow.safetensors")
    for seed, name, task in (
        (0, "given", "vemdiffuse-i"),
        (1, "given2", "vemdiffuse-i"),
        (2, "denoiser", "emdiffuse-n"),
    ):
        _write_model(folder / name, seed, task)

    size = "\t".join(map(str, SIZE.values()))
    (folder / "sheet.tsv").write_text(f"name\tsource\tz\ty\tx\nlisted\tthin.tif\t{size}\n")
    torch.manual_seed(0)
    with torch.device("meta"):
        shapes = {name: values.shape for name, values in alexnet().state_dict().items()}
    # LPIPS does not use the classifier, and zeros take little space
    backbone = {
        name: 0.05 * torch.randn(shape) if name.startswith("features") else torch.zeros(1).expand(shape)
        for name, shape in shapes.items()
    }
    torch.save(backbone, folder / "alexnet.pth")


def _write_levels(path: Path, values: NDArray[np.uint8]) -> None:
    """Write an OME-Zarr of two levels."""
    group = zarr.create_group(path)
    scales = []
    for level in range(2):
        zarr.create_array(path / str(level), data=values[:, :: 1 + level, :: 1 + level], chunks=(1, 16, 16))
        scale = [30.0, 10.0 * (1 + level), 10.0 * (1 + level)]
        scales.append({"path": str(level), "coordinateTransformations": [{"type": "scale", "scale": scale}]})
    axes = [{"name": name, "type": "space", "unit": "nanometer"} for name in "zyx"]
    group.attrs["ome"] = {"version": "0.5", "multiscales": [{"axes": axes, "datasets": scales}]}


def _write_model(folder: Path, seed: int, task: str) -> None:
    torch.manual_seed(seed)
    spec: Values = {"channels": 8, "multipliers": [1], "blocks": 1, "residual_scale": 0.2}
    spec |= {"conditions": 1} if task == "emdiffuse-n" else {"factors": [2, 12], "thickness": [0, 1]}
    network = NativeNetwork(**spec)
    with torch.no_grad():
        for parameter in network.parameters():
            parameter.add_(0.05 * torch.randn_like(parameter))
    description = {
        "task": task,
        "network": {"architecture": "native", **spec},
        "objective": {"prediction": "flow"},
    }
    description |= {} if task == "emdiffuse-n" else {"factors": [3]}
    save_model(folder, network, ModelDescription.model_validate(description))
