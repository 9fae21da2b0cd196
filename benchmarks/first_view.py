"""Time until a restored region of a large volume is there: first view, next slice, next view, another place.

    python benchmarks/first_view.py

The volume has 10,000 slices of 4096 x 4096 pixels, and is made up from the demo's as it is read: no disk is
measured.
"""

import argparse
import time
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
import torch
from numpy.typing import NDArray

import emdiffuse
from emdiffuse.runtime.allocator import keep_freed_memory

DEMO = Path(__file__).parents[1] / "resources" / "demo" / "medulla_test.tif"


class Repeated:
    """An array (z, y, x) of any size that repeats a smaller one."""

    def __init__(self, values: NDArray[np.uint8], shape: tuple[int, int, int]) -> None:
        self.shape, self.dtype, self.read = shape, values.dtype, 0
        # whole slices in memory, since repeating voxel by voxel would be a quarter of what is measured
        rows, columns = np.subtract(shape[1:], values.shape[1:])
        self.slices = np.pad(values, ((0, 0), (0, rows), (0, columns)), mode="wrap")

    def __getitem__(self, box: tuple[slice, ...]) -> NDArray[np.uint8]:
        part = np.stack([self.slices[z % len(self.slices)][box[1:]] for z in range(self.shape[0])[box[0]]])
        self.read += part.size
        return part


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--side", type=int, default=512, help="of the view")
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--fitted", action="store_true", help="the tiles of `restore`, not those of `view`")
    options = parser.parse_args()
    keep_freed_memory()  # like `emdiffuse view`
    torch.set_num_threads(options.threads)
    array = Repeated(tifffile.imread(DEMO)[::6], (10_000, 4096, 4096))
    restored = emdiffuse.restore(array, "vemdiffuse", factor=6)
    restored = restored if options.fitted else restored.for_viewing()
    count = [0]
    _ = restored.volume.model  # loaded once

    def view(name: str, z: int, y: int, x: int) -> None:
        before, read, begin = count[0], array.read, (time.perf_counter(), time.process_time())
        box: Any = (slice(z, z + 1), slice(y, y + options.side), slice(x, x + options.side))
        restored.volume.read("restored", box, lambda tiles: count.__setitem__(0, count[0] + tiles))
        took, cpu = time.perf_counter() - begin[0], time.process_time() - begin[1]
        computed = count[0] - before
        print(f"| {name} | {took:.2f} | {cpu:.2f} | {computed} | {(array.read - read) / 1e6:.0f} |")

    print("| view | seconds | CPU seconds | tiles | million voxels read |\n| --- | --- | --- | --- | --- |")
    view("first", 30_003, 1000, 1000)
    view("next slice", 30_004, 1000, 1000)
    view("half a view further", 30_004, 1000, 1000 + options.side // 2)
    view("another place", 12_345, 2000, 300)


if __name__ == "__main__":
    main()
