"""The least that restoring thick slices can take: the two pretrained networks, from a TIFF to a store.

It leaves out alignment, screening, tiles and every correction, so its result is of no use.
"""

from pathlib import Path

import numpy as np
import tensorstore
import tifffile
import torch
from torch import Tensor

from benchmarks.support.timing import timed
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch, linear_interpolation
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.networks.reverse import ReverseNetwork
from emdiffuse.models.inference import load_cached_model

GAPS_AT_ONCE = 10
BLOSC = {"name": "blosc", "configuration": {"cname": "zstd", "clevel": 1, "shuffle": "noshuffle"}}


def floor_seconds(raw: Path, store: Path, factor: int, device: str) -> float:
    """Return the seconds in which the slices of an 8-bit TIFF are denoised, interpolated and written."""
    slices = tifffile.memmap(raw, mode="r")
    count, height, width = slices.shape
    group = min(GAPS_AT_ONCE, count)
    count -= count % group
    output = _create_store(store, (count * factor, height, width), group * factor)
    with timed() as elapsed:
        writes = []
        for z in range(0, count, group):
            around = np.clip(np.arange(z - 1, z + group + 2), 0, count - 1)
            restored = _restore(torch.from_numpy(slices[around]).to(device), factor)
            on_host = torch.empty(restored.shape, dtype=torch.uint8, pin_memory=restored.is_cuda)
            region = output[z * factor : (z + group) * factor]
            voxels = on_host.copy_(restored).numpy()
            writes.append(region.write(voxels, can_reference_source_data_indefinitely=True))
        for write in writes:
            write.result()
    return elapsed.wall * len(slices) / count


@torch.inference_mode()
def _restore(slices: Tensor, factor: int) -> Tensor:
    """Return the voxels of the gaps between all but the outer slices."""
    device = slices.device
    gaps = load_cached_model(model_folder("vemdiffuse"), str(device)).network
    denoiser = load_cached_model(model_folder("emdiffuse-n"), str(device)).network
    assert isinstance(gaps, NativeNetwork) and isinstance(denoiser, ReverseNetwork)
    scans = slices.float()[:, None] / 127.5 - 1
    positions = (torch.arange(factor, device=device) + 0.5) / factor
    with torch.autocast(device.type, torch.float16, enabled=slices.is_cuda):
        clean = scans - denoiser.mean.residual(scans)
        windows = [images[:, 0].unfold(0, 4, 1).movedim(3, 1) for images in (clean, scans - clean)]
        batch = Batch.of_gaps(torch.cat(windows, 1), positions, float(factor), 1.0)
        flow = gaps(scans.new_zeros(batch.shape), scans.new_zeros(len(batch.condition)), *batch)
    result = linear_interpolation(batch.condition, batch.positions) - gaps.residual_scale * flow
    return ((result.flatten(0, 1) + 1) * 127.5).round().clamp(0, 255).byte()


def _create_store(path: Path, shape: tuple[int, int, int], depth: int) -> tensorstore.TensorStore:
    side = min(512, shape[1])
    chunks = {"chunk_shape": [depth, 64, 64], "codecs": [{"name": "bytes"}, BLOSC]}
    metadata = {
        "shape": shape,
        "data_type": "uint8",
        "chunk_grid": {"name": "regular", "configuration": {"chunk_shape": [depth, side, side]}},
        "codecs": [{"name": "sharding_indexed", "configuration": chunks}],
    }
    spec = {"driver": "zarr3", "kvstore": f"file://{path.resolve()}", "metadata": metadata}
    return tensorstore.open(spec, create=True, delete_existing=True).result()
