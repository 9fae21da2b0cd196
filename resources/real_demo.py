"""Write the real data of `make demo-real` to resources/demo; README.md beside this file credits them.

    python resources/real_demo.py

The originals are read from the folder in the variable EMDIFFUSE_DATA. Without it, they are downloaded from
their publishers into resources/downloads. Either way, their pixels must have the recorded checksums.
"""

import functools
import hashlib
import os
import sys
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path

import imagecodecs
import numpy as np
import tifffile
from numpy.typing import NDArray
from skimage.transform import integral_image
from tqdm import tqdm

from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.files.atomic import atomic_file

HERE = Path(__file__).parent
GITHUB = "https://raw.githubusercontent.com"
FLYEM = f"{GITHUB}/janelia-flyem/neuroproof_examples/cb73e01d520da0bf11f6100abd0b4465e2da9479"
BRAIN = (
    f"{GITHUB}/Luchixiang/EMDiffuse/b9facc4a865a29c0e23e77ff9014587036a0955c"
    "/experiments/test_EMDiffuse-n_240129_141721/results/test/0"
)
Pixels = NDArray[np.uint8]


@dataclass(frozen=True)
class Original:
    """A box (z, y, x) of published slices, known by the checksum of its pixels.

    `file` is its file in EMDIFFUSE_DATA, and `addresses` are those of the published slices. The box is found
    in either by `first_sum`, the sum of the pixels of its first slice.
    """

    file: str
    addresses: tuple[str, ...]
    shape: tuple[int, int, int]
    first_sum: int
    sha256: str


MEDULLA = Original(
    "more/medulla_validation_far_250.tif",
    tuple(f"{FLYEM}/validation_sample/grayscale_maps/iso.{number:05d}.png" for number in range(3490, 4010)),
    (61, 184, 184),
    4278938,
    "5cd10addaee458380ae18ef1cf1eed2aaf1d7318b3d2ea5ea705c2b7c8f854f6",
)
NOISY = Original(
    "brain22_level07_input.tif",
    (f"{BRAIN}/Input_22_Brain__4w_07_1.tif",),
    (1, 768, 768),
    76920913,
    "167eb0a49021d920cabd416c3d11ab7c417c616beb21ac470e8ca0daf4547e70",
)
CLEAN = Original(
    "brain22_level07_gt.tif",
    (f"{BRAIN}/GT_22_Brain__4w_07_1.tif",),
    (1, 768, 768),
    75006939,
    "59cab6e8661e58c237f656e7f7d3948e3143fcdde6c3b59ee768d2e958678d2e",
)


def fetch(original: Original, cache: Path) -> Pixels:
    """Return the verified pixels of an original, from EMDIFFUSE_DATA or else from its publisher."""
    if folder := os.environ.get("EMDIFFUSE_DATA"):
        file = Path(folder, original.file)
        if not file.is_file():
            raise DataError(f"{file}: this file is missing; unset EMDIFFUSE_DATA to download the data")
        values = _read(file)
        slices = values.reshape(-1, *values.shape[-2:])
        box = _find(original, slices.__getitem__, len(slices))
        problem = f"{file}: its pixels have another checksum; unset EMDIFFUSE_DATA to download the data"
    else:
        read = functools.cache(lambda z: _read(_download(original.addresses[z], cache)))
        box = _find(original, read, len(original.addresses))
        problem = f"{original.addresses[0]}: the pixels have another checksum; delete {cache} and try again"
    if box is None:
        raise DataError(problem)
    return box


def _find(original: Original, read: Callable[[int], Pixels], count: int) -> Pixels | None:
    """Search `count` slices for the box, from the last ones, and read no more of them than necessary."""
    depth, height, width = original.shape
    for z in tqdm(range(count - depth, -1, -1), original.file, unit="slice", leave=False, disable=None):
        table = np.pad(integral_image(read(z), dtype=np.int64), (1, 0))
        rows = table[height:] - table[:-height]
        for y, x in np.argwhere(rows[:, width:] - rows[:, :-width] == original.first_sum):
            box = np.stack([read(z + n)[y : y + height, x : x + width] for n in range(depth)])
            if hashlib.sha256(box.tobytes()).hexdigest() == original.sha256:
                return box
    return None


def _download(address: str, cache: Path) -> Path:
    """Return the file of an address in the cache, downloading it if it is not there yet."""
    file = cache / address.rpartition("/")[2]
    if not file.exists():
        try:
            with urllib.request.urlopen(address, timeout=60) as response:
                content = response.read()
        except (OSError, HTTPException) as error:
            raise DataError(
                f"{address}: the download failed ({error}); try again, or set EMDIFFUSE_DATA to a folder "
                "with the files that resources/README.md lists"
            ) from None
        with atomic_file(file) as temporary:
            temporary.write_bytes(content)
    return file


def _read(file: Path) -> Pixels:
    """Read grey values; publishers may store them in three equal channels, or as another type."""
    try:
        values = np.squeeze(imagecodecs.imread(file) if file.suffix == ".png" else tifffile.imread(file))
    except ValueError, RuntimeError:
        raise DataError(f"{file}: this is not a readable image; delete or replace it") from None
    return np.asarray(values[..., 0] if values.shape[-1] in (3, 4) else values, np.uint8)


def write_demo(folder: Path, cache: Path) -> None:
    """Write the parts that config/demo-real.yaml and the figures of the manual use."""
    medulla, noisy, clean = (fetch(original, cache) for original in (MEDULLA, NOISY, CLEAN))
    parts = {}
    for role, prefix, (image,) in (("noisy", "wf", noisy), ("clean", "gt", clean)):
        parts[f"brain/cell_1/noise_level_1/{prefix}_image1.tif"] = image[:480]
        for name, part in (("held", image[512:, :384]), ("test", image[512:, 384:])):
            parts[f"brain_{name}_{role}.tif"] = part
            fields = part.reshape(2, 128, 3, 128).swapaxes(1, 2)
            parts[f"brain_fields/{name}_{role}.tif"] = fields.reshape(6, 128, 128)
    parts["medulla_far.tif"] = medulla  # last, as the Makefile takes it for a sign that all are written
    for name, values in parts.items():
        with atomic_file(folder / name) as temporary:
            axes = {"axes": "ZYX"[-values.ndim :]}
            tifffile.imwrite(temporary, values, photometric="minisblack", metadata=axes)


if __name__ == "__main__":
    try:
        write_demo(HERE / "demo", HERE / "downloads")
    except EmdiffuseError as error:
        sys.exit(f"error: {error}")
