"""Export for other programs: a graph of the one-evaluation mean, and a BioImage Model Zoo package.

A *native* model is one of emdiffuse's own architecture. Its input, the *condition*, is an image, or the
measured ("real") slices around a *gap* in a volume, which the model fills.

Conventions
-----------
* The exported quantity is the *posterior mean in one evaluation* of a native model. Sampling, tiling and the
  choice of real slices are not part of the graph.
* Images are (N, C, H, W) and float32. For a graph they are in [-1, 1], where -1 and 1 are the 0.5 and 99.5
  percentiles of a dataset. A package takes and returns the grey values of the data.
  A gap's channels are the real slices at `CONDITION_OFFSETS`, and its output's the slices of the gap.
* H and W are multiples of the network's stride. For super-resolution, that applies to the enlarged image.
"""

from math import gcd, lcm
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.config.tasks import TASKS
from emdiffuse.core.batch import plain_estimate
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.networks.reverse import ReverseNetwork
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.models.card import CARD_FILE, card_text
from emdiffuse.models.description import model_provenance, read_description
from emdiffuse.models.graphs import ONNX_OPSET, onnx_graph, torch_graph
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.private_data import without_private_parts
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.extras import require_extra
from emdiffuse.runtime.files.atomic import atomic_file, scratch_folder
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.runtime.progress import logger

PACKAGE_HALO = 48
"""Input pixels at each side of a tile that a package tells other programs to discard."""
SIDE_MULTIPLE = 16
"""The height and width of the images of a package are multiples of this, and of the network's stride."""
TEST_IMAGE_SIDE = 2 * PACKAGE_HALO + SIDE_MULTIPLE
"""Height and width of the test image in a package, and minimum image size of a package."""
MAX_GRAPH_SIDE = 8192
"""Maximum height and width of the images of a graph."""
CONTRAST_WINDOW = 49
"""Side of the region from which a package takes the brightness and the contrast at a pixel."""
TISSUE_HALF_RANGE = 3.0
"""Half the intensity range of tissue that a network expects, in mean absolute deviations."""


class PosteriorMean(nn.Module):
    """A native network with everything but the image fixed, which returns the mean in one evaluation.

    `factor` is the anisotropy factor (1 for images), and `scale` the in-plane upsampling.
    """

    positions: Tensor

    def __init__(self, network: NativeNetwork | ReverseNetwork, factor: int = 1, scale: int = 1) -> None:
        super().__init__()
        self.network = network
        self.factor = factor
        self.scale = scale
        # The height and width of an input must be multiples of this.
        self.multiple = network.stride // gcd(network.stride, scale)
        # The positions of the restored slices in a gap, from 0 to 1; an image counts as one slice at 1/2.
        positions = torch.arange(1, factor) / factor if factor > 1 else torch.tensor([0.5])
        self.register_buffer("positions", positions)

    def forward(self, condition: Tensor) -> Tensor:
        """Restore (N, C, H, W) to (N, D, scale * H, scale * W)."""
        if self.scale > 1:  # like `resampling.enlarge`
            condition = F.interpolate(condition, scale_factor=self.scale, mode="bicubic", antialias=True)
        if self.network.mean is not None:  # the model has a separate network for the mean
            restored: Tensor = self.network.mean(condition)
            return restored

        # Otherwise the mean is the plain estimate (the image, or the linear interpolation of the gap),
        # corrected by the flow that the network predicts without any signal.
        assert isinstance(self.network, NativeNetwork)
        zeros = torch.zeros_like(condition[:, 0, 0, 0])  # (N,)
        positions = self.positions.expand(condition.shape[0], -1)
        base = plain_estimate(condition, positions, self.network.blind_spot)
        # The arguments are: noisy residual, signal level, condition, positions, factor, slice thickness.
        flow = self.network(torch.zeros_like(base), zeros, condition, positions, zeros + self.factor, zeros)
        mean: Tensor = base - self.network.residual_scale * flow
        return mean


class GreyValueWrapper(nn.Module):
    """A posterior mean that takes and returns any grey values.

    The Model Zoo cannot undo its own scaling of an input, and a range for each tile would leave seams. Each
    pixel is therefore normalised by the brightness and contrast around it, unless the network is equivariant
    to brightness and contrast.
    """

    def __init__(self, mean: PosteriorMean) -> None:
        super().__init__()
        self.mean = mean

    def forward(self, images: Tensor) -> Tensor:
        """Restore (N, C, H, W) to (N, D, scale * H, scale * W)."""
        if self.mean.network.mean is not None:  # a separate network for the mean is equivariant
            restored: Tensor = self.mean(images)
            return restored
        brightness = _local_mean(images)
        contrast = (
            TISSUE_HALF_RANGE * _local_mean((images - brightness).abs()) + torch.finfo(images.dtype).tiny
        )
        restored = self.mean((images - brightness) / contrast)
        brightness, contrast = (
            F.interpolate(values, scale_factor=self.mean.scale, mode="bilinear")
            for values in (brightness, contrast)
        )
        return brightness + contrast * restored


def _local_mean(images: Tensor) -> Tensor:
    """Return the mean (N, 1, H, W) of all channels in the `CONTRAST_WINDOW` around each pixel."""
    padded = F.pad(images.mean(1, keepdim=True), (CONTRAST_WINDOW // 2,) * 4, mode="reflect")
    along_y = F.avg_pool2d(padded, (CONTRAST_WINDOW, 1), stride=1)
    return F.avg_pool2d(along_y, (1, CONTRAST_WINDOW), stride=1)


def load_posterior_mean(model: Path, factor: int | None = None) -> PosteriorMean:
    """Load a native model as its one-evaluation mean; `factor` is required if it supports several."""
    description = read_description(model)
    network = load_network(model)
    if not isinstance(network, NativeNetwork | ReverseNetwork):
        raise ConfigError(
            f"{model}: only native models can be exported, not U-Nets or the networks of plug-ins"
        )
    task = TASKS[description.task]
    if not task.volumetric:
        if factor is not None:
            raise ConfigError(f"--factor: {model} restores images; omit it")
        return PosteriorMean(network, 1, description.scale).eval()
    factors = list(description.factors)
    if factor is None and len(factors) > 1:
        raise ConfigError(f"--factor: {model} was trained for {factors}; choose the one to export")
    factor = factors[0] if factor is None else factor
    if not min(factors) <= factor <= max(factors):
        raise ConfigError(f"--factor: {model} was trained for {factors}, not {factor}")
    return PosteriorMean(network, factor).eval()


def export_torch(model: Path, out: Path, factor: int | None = None, side: int = 256) -> None:
    """Write the one-evaluation mean as a `torch.export` graph (.pt2), for square images of a fixed side."""
    require_replaceable_file(out, [model])
    mean = load_posterior_mean(model, factor)
    if not 1 <= side <= MAX_GRAPH_SIDE or side % mean.multiple:
        raise ConfigError(f"--side: {side} is not a multiple of {mean.multiple} up to {MAX_GRAPH_SIDE}")
    graph = torch_graph(mean, example_input(mean, side))
    with atomic_file(out) as partial:
        partial.write_bytes(graph)
        _stamp_archive(partial, model, out)


def _stamp_archive(zip_file: Path, model: Path, out: Path) -> None:
    """Write the model's hash into the comment of a new ZIP file, which is to become `out`.

    If `out` exists and holds the export of another model, it is kept under another name.
    """
    with ZipFile(zip_file, "a") as archive:
        archive.comment = signature = f"{PROGRAM} {model_provenance(model).hash}".encode()

    def has_same_model(earlier: Path) -> bool:
        with ZipFile(earlier) as archive:
            return archive.comment == signature

    prepare_replacement(out, Replacement(has_input_of=has_same_model))


def example_input(mean: PosteriorMean, side: int = TEST_IMAGE_SIDE) -> Tensor:
    """Return an example condition (1, C, side, side): smooth noise in [-1, 1]."""
    channels = len(CONDITION_OFFSETS) if mean.factor > 1 else 1
    coarse = torch.rand((1, channels, 8, 8), generator=torch.Generator().manual_seed(0)) * 2 - 1
    return F.interpolate(coarse, (side, side), mode="bilinear")


def export_bioimageio(model: Path, out: Path, factor: int | None = None, license_id: str = "MIT") -> None:
    """Write the one-evaluation mean as a BioImage Model Zoo package (a ZIP with ONNX weights)."""
    require_replaceable_file(out, [model])
    require_extra("bioimageio", "--format bioimageio")
    from bioimageio.spec import save_bioimageio_package
    from pydantic import ValidationError

    mean = load_posterior_mean(model, factor)
    in_grey_values = GreyValueWrapper(mean).eval()
    condition = (example_input(mean) + 1) / 2  # grey values from 0 to 1
    with torch.no_grad():
        restored = in_grey_values(condition)
    logger.info("%s: converting the network to ONNX, which can take a minute", out)
    graph = onnx_graph(in_grey_values, condition)

    # Write the files of the package into a temporary folder, then describe and zip them.
    with scratch_folder(out.absolute()) as folder:
        (folder / "weights.onnx").write_bytes(graph)
        np.save(folder / "test_input.npy", condition.numpy())
        np.save(folder / "test_output.npy", restored.numpy())
        _draw_cover(folder / "cover.png", condition, restored)
        card = model / CARD_FILE
        text = card.read_bytes() if card.exists() else card_text(model, None).encode()
        (folder / CARD_FILE).write_bytes(without_private_parts(text))
        try:
            package = _describe(model, mean, folder, license_id)
        except ValidationError as error:
            first_error = error.errors()[0]
            if first_error["loc"][:1] == ("license",):
                raise ConfigError(
                    f"--license: {license_id!r} is not an SPDX identifier such as MIT or CC-BY-4.0"
                ) from None
            field = ".".join(str(part) for part in first_error["loc"])
            raise ConfigError(
                f"{out}: bioimageio.spec refused the package: {field}: {first_error['msg']}"
            ) from None
        with atomic_file(out) as partial:
            save_bioimageio_package(package, output_path=partial)
            _stamp_archive(partial, model, out)


def _describe(model: Path, mean: PosteriorMean, folder: Path, license_id: str) -> Any:
    """Return the bioimageio.spec description of the package in `folder`."""
    from bioimageio.spec.common import FileDescr
    from bioimageio.spec.model import v0_5

    description = read_description(model)
    task = TASKS[description.task]
    inputs = [f"slice {offset:+d}" for offset in CONDITION_OFFSETS] if task.volumetric else ["image"]
    outputs = [f"slice {i} of the gap" for i in range(1, mean.factor)] if task.volumetric else ["restored"]

    return v0_5.ModelDescr(
        name=f"emdiffuse {description.name or description.task}",
        description=f"EMDiffuse, {task.title}: the posterior mean in one network evaluation.",
        authors=[v0_5.Author(name="made with emdiffuse")],
        cite=[v0_5.CiteEntry(text="Lu et al., Nature Communications 2024", doi="10.1038/s41467-024-49125-z")],
        license=license_id,
        documentation=FileDescr(source=folder / CARD_FILE),
        covers=[FileDescr(source=folder / "cover.png")],
        tags=["electron-microscopy", "image-restoration", "diffusion", description.task],
        inputs=[_describe_input(mean, inputs, FileDescr(source=folder / "test_input.npy"))],
        outputs=[_describe_output(mean, outputs, FileDescr(source=folder / "test_output.npy"))],
        weights=v0_5.WeightsDescr(
            onnx=v0_5.OnnxWeightsDescr(source=folder / "weights.onnx", opset_version=ONNX_OPSET)
        ),
    )


def _describe_input(mean: PosteriorMean, channels: list[str], example: Any) -> Any:
    """Return the description of the input tensor, whose tiles lie on the grids that the network uses."""
    from bioimageio.spec.model import v0_5

    size = v0_5.ParameterizedSize(min=TEST_IMAGE_SIDE, step=lcm(mean.multiple, SIDE_MULTIPLE))
    # The default would promise that tiles give exactly the result of the whole image.
    space = [v0_5.SpaceInputAxis(id=axis, size=size, concatenable=True) for axis in "yx"]
    return v0_5.InputTensorDescr(
        id="input",
        axes=[v0_5.BatchAxis(), v0_5.ChannelAxis(channel_names=channels), *space],
        test_tensor=example,
    )


def _describe_output(mean: PosteriorMean, channels: list[str], example: Any) -> Any:
    """Return the description of the output tensor."""
    from bioimageio.spec.model import v0_5

    sizes = {axis: v0_5.SizeReference(tensor_id="input", axis_id=axis) for axis in "yx"}
    space = [
        v0_5.SpaceOutputAxisWithHalo(id=axis, size=size, scale=1 / mean.scale, halo=PACKAGE_HALO * mean.scale)
        for axis, size in sizes.items()
    ]
    return v0_5.OutputTensorDescr(
        id="output",
        description="In the grey values of the input.",
        axes=[v0_5.BatchAxis(), v0_5.ChannelAxis(channel_names=channels), *space],
        test_tensor=example,
    )


def _draw_cover(path: Path, condition: Tensor, restored: Tensor) -> None:
    """Draw the test image and its restoration as a PNG with the zoo's 2:1 aspect ratio."""
    from matplotlib import image

    pictures = [F.interpolate(values[:, :1], (256, 256), mode="nearest") for values in (condition, restored)]
    pixels = torch.cat(pictures, dim=3)[0, 0].clamp(0, 1).numpy()
    image.imsave(path, pixels, cmap="gray", vmin=0, vmax=1)
