"""A small restoration from plan to pyramid, and helpers to inspect its results."""

from functools import partial
from pathlib import Path
from unittest import mock

import numpy as np
import torch

from emdiffuse.config import Restoration
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.weights import save_model
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.dependencies import BUILD_KEY
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan, write_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.stores import array
from emdiffuse.stores.array import Array
from emdiffuse.stores.digests import read_digests, write_digests
from emdiffuse.stores.provenance import digest

SAMPLER = {"name": "dpm++", "steps": 2, "samples": 2, "texture": 0.5, "seed": 3}


def settings(block=(2, 2, 1), tile=64, by="m", **sampler):
    return Restoration.model_validate(
        {
            "dataset": "a",
            "model": by,
            "sampler": {**SAMPLER, **sampler},
            "tiling": {"tile": tile, "halo": 8, "blend": 8, "block": block},
        }
    )


def image_model(folder, task="emdiffuse-n"):
    """Write a small image model with random weights, and return its folder."""
    torch.manual_seed(0)
    spec = {
        "conditions": 1,
        "channels": 8,
        "multipliers": [1, 2],
        "blocks": 1,
        "residual_scale": 0.2,
    }
    network = NativeNetwork(**spec)
    torch.nn.init.normal_(network.head.exit.weight, std=0.05)
    description = {
        "task": task,
        "network": {"architecture": "native", **spec},
    }
    save_model(folder, network, ModelDescription.model_validate(description))
    return folder


def run(dataset, model, folder, block=(2, 2, 1), workers=1, order=None, tile=64, batch=1, **others):
    """Plan, restore and stitch; return the plan. `others` are those of `settings`."""
    plan = make_plan(dataset, model, settings(block, tile, **others), folder / "plan.json")
    for worker in order or range(1, workers + 1):
        restore(read_plan(folder / "plan.json"), worker, workers, "cpu", batch=batch)
    for worker in range(1, workers + 1):
        stitch(read_plan(folder / "plan.json"), worker, workers)
    pyramid(read_plan(folder / "plan.json"))
    return plan


def content(folder):
    """Return the bytes of every file of the restored volume."""
    return {p.relative_to(folder): p.read_bytes() for p in sorted(folder.rglob("*")) if p.is_file()}


def volumes(plan):
    return [Array(plan.restored / name / "0")[:, :, :] for name in plan.quantities]


def small_shards():
    """Return a context in which new arrays have shards of 32 x 64 x 64 voxels."""
    return mock.patch.object(array, "shard_shape", partial(array.shard_shape, shard=array.CHUNK_SHAPE))


def plan_in_small_shards(dataset, model, folder, **others):
    """Plan a restoration whose level 0 has `small_shards`, so that workers share strips."""
    with small_shards():
        return make_plan(dataset, model, settings(**others), folder / "plan.json")


def shard_files(plan):
    """Return the file of every shard of the restored image."""
    restored = Array(plan.restored / "restored/0")
    return [restored.chunk_path(index) for index in np.ndindex(*restored.grid)]


def flip(path: Path) -> None:
    """Flip a bit in the middle of a file."""
    values = bytearray(path.read_bytes())
    values[len(values) // 2] ^= 1
    path.write_bytes(values)


def cut(path: Path) -> None:
    """Truncate a file to its first half."""
    values = path.read_bytes()
    path.write_bytes(values[: len(values) // 2])


def as_of_release(plan, version):
    """Make a plan and its store look as if another release had written them."""
    write_plan(plan.but(facts=plan.facts.but(version=version)), plan.folder / "plan.json")
    digests = read_digests(plan.finest_level)
    values = tuple(digest(value, version) for value in digests.values)
    settings = digests.settings | {BUILD_KEY: version}
    write_digests(plan.finest_level, digests.but(values=values, settings=settings))
