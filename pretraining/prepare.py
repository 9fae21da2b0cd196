"""Prepare the public data on which the shipped models are trained, and set the held-out data apart.

    python -m pretraining.prepare DATA [raw] [--volumes]

DATA is a folder with the files listed in `config/pretrained/README.md`. The script writes these folders:

* ``tissue`` and ``cells``: clean images, from which training simulates scans. They are included at several
  pixel sizes, because binning removes most of their own grain. Photographs add further textures.
* ``sections``: cortex with all of its own grain, which a denoiser must learn to keep.
* ``organelles``: the cleanest finely sampled images, from which the reverse process learns ultrastructure.
* ``slow_brain``: the slow scan of brain, which has the finest pixels. ``coarse``: strongly binned neuropil.
* ``brain``, ``spheres`` and ``scans``: pairs of real scans. ``grainy``: block faces with their own noise.
* ``validation``: other slices of the training tissue, with noise.
* ``scales``: pairs for super-resolution; see `scales.py`.
* ``held_out`` and ``last_look``: images for measuring, on which no model is trained.

The two scans of a pair are up to 5 pixels apart. In training pairs, the clean image is registered to the
noisy one, so that the noise is never interpolated. Held-out pairs are left unchanged.
"""

import argparse
from pathlib import Path

import numpy as np
import skimage.data
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, map_coordinates, zoom
from skimage.transform import downscale_local_mean
from skimage.util import montage

from emdiffuse.registration.align_stack import StackOptions, align_stack
from emdiffuse.registration.pairs.pair import match_intensity, register_pair
from emdiffuse.registration.pairs.raft import OpticalFlow
from emdiffuse.runtime.files.replacing import overwrite_option
from pretraining.organelles import stained_block
from pretraining.scales import write_scales

MARGIN = 8
"""Pixels cut from the edges of a registered pair, where only one image has data."""
PATCH = 64
"""Side of a training patch, in pixels."""
PHOTOGRAPHS = (
    *("astronaut", "brick", "camera", "chelsea", "coffee", "coins", "grass", "gravel"),
    *("immunohistochemistry", "moon", "rocket"),
)
"""Photographs of scikit-image: textures that the tissue at hand does not have."""


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="The folder of public files.")
    parser.add_argument("raw", type=Path, nargs="?", default=Path("raw"), help="Where to write.")
    parser.add_argument("--volumes", action="store_true", help="Write only what vemdiffuse needs.")
    options = parser.parse_args()
    write_volumes(options.data, options.raw)
    if not options.volumes:
        write_images(options.data, options.raw)


def write_volumes(data: Path, raw: Path) -> None:
    """Write the volumes below `raw`."""
    more = data / "more"
    for name in ("medulla_training1_250", "medulla_training2_250"):
        write(raw / f"{name}.tif", tifffile.imread(data / f"{name}.tif"))
    write(raw / "held_out" / "medulla_far.tif", tifffile.imread(more / "medulla_validation_far_250.tif"))
    write(raw / "held_out" / "cortex_30nm.tif", tifffile.imread(more / "mouse_cortex_atum_30nm_63x204.tif"))
    write(raw / "fibroblast.tif", tifffile.imread(more / "mef_hsv1_fibsem_26x94x302.tif"))

    split(more / "hemibrain_8nm_92x128x128.tif", raw, "hemibrain", 1, 96)
    split(more / "gala_flyem_50x100x200.tif", raw, "gala", 2, 150)
    split(more / "celegans_21x256x188.tif", raw, "celegans", 1, 192)
    write_more_volumes(data, raw)
    write_stained_volume(raw)
    write_serial_sections(data, raw)


def write_images(data: Path, raw: Path) -> None:
    """Write the images and pairs below `raw`."""
    more = data / "more"
    write_scales(data, raw / "scales")
    cells = tifffile.imread(more / "cem_patches_10x224.tif")
    write(raw / "last_look" / "cells.tif", binned(cells))
    write(raw / "held_out" / "fast_scan.tif", tifffile.imread(more / "mouse_brain_fast_scans_3x256.tif")[0])

    flow = OpticalFlow()
    noisy, clean = (tifffile.imread(data / f"brain22_level07_{role}.tif") for role in ("input", "gt"))
    brain = registered(noisy[:512], clean[:512], flow)
    tissues = tissues_of(data, raw)
    write_tissues(tissues, raw)
    write_coarse(tissues, raw)
    pair(raw / "slow_brain", "0", clean[:512], clean[:512])
    write_cells(more, raw)
    write_organelles(data, raw)
    write_validation(data, raw)
    write_scans(data, raw, flow)
    pair(raw / "brain", "0", *brain)
    pair(raw / "held_out" / "brain", "0", noisy[528:], clean[528:])
    for series, trained in (("dwell", 9), ("line", 4)):
        stacks = [tifffile.imread(more / f"kriss_sem_{series}_{role}.tif") for role in ("noisy", "clean")]
        for number, (noisy, clean) in enumerate(zip(*stacks, strict=True)):
            if number < trained:
                pair(raw / "spheres", f"{series}{number}", *registered(noisy, clean, flow))
            else:
                pair(raw / "held_out" / "spheres", f"{series}{number}", noisy, clean)


def write_more_volumes(data: Path, raw: Path) -> None:
    """Write tissue with larger voxels, whose finest detail is not noise, and volumes of mammalian cells."""
    for n in (1, 2):
        medulla = tifffile.imread(data / f"medulla_training{n}_250.tif")
        coarse = downscale_local_mean(medulla, 2)
        write(raw / f"medulla_{n}_coarse.tif", np.rint(coarse).astype(np.uint8))
    for name, step in (("medulla_training1_250", 6), ("gala", 3), ("hemibrain", 4)):
        volume = tifffile.imread(raw / f"{name}.tif")
        mirrored = np.pad(volume, [(0, 128 * step - n) for n in volume.shape], "reflect")
        write(raw / f"{name.partition('_')[0]}_sharp.tif", mirrored[::step, ::step, ::step])
    random, more = np.random.default_rng(0), data / "more"
    hela = binned(tifffile.imread(more / "hela_sbfsem_a_5x2000.tif")[[0, 1, 3]], 3)
    islet = binned(tifffile.imread(more / "mouse_islet_sem_1024.tif")[None, :704], 2)
    for name, images in (("hela", hela), ("islet", islet)):
        write(raw / f"{name}_swept.tif", np.concatenate([swept(images, random) for _ in range(4)]))


def write_stained_volume(raw: Path) -> None:
    """Write blocks of tissue with simulated organelles, one below the other."""
    random = np.random.default_rng(0)
    names = ("medulla_training1_250", "hemibrain", "medulla_training1_250", "gala", "fibroblast", "celegans")
    blocks = [stained_block(tifffile.imread(raw / f"{name}.tif"), random) for name in names]
    write(raw / "stained.tif", np.concatenate(blocks))


def write_serial_sections(data: Path, raw: Path) -> None:
    """Write real sections of cortex, aligned."""
    for corner in ("nw", "ne"):
        file = raw / "serial" / f"{corner}.tif"
        write(file, tifffile.imread(data / "more" / f"mouse_cortex_atum_{corner}_63x480.tif")[:, :320])
        aligned = file.with_stem(f"{corner}_aligned")
        with overwrite_option(is_allowed=True):
            align_stack(str(file), aligned, StackOptions(voxel_size=(30, 6, 6)))
        sections = tifffile.imread(aligned)[:, 2 * MARGIN : -2 * MARGIN, 2 * MARGIN : -2 * MARGIN]
        write(file, sections)


def swept(images: NDArray[np.uint8], random: np.random.Generator, side: int = 192) -> NDArray[np.uint8]:
    """Return a volume whose planes (z, x) are those of an image, and bend smoothly along y."""
    image = images[random.integers(len(images))]
    z, _, x = np.ogrid[:side, :side, :side]
    places = []
    for along, length in zip((z, x), image.shape, strict=True):
        bend = gaussian_filter(random.standard_normal((side,) * 3, np.float32), (24, 8, 24), mode="wrap")
        places.append(along + random.integers(length - side) + 8 * bend / bend.std())
    return np.rint(map_coordinates(image, places, np.float32, mode="mirror")).clip(0, 255).astype(np.uint8)


def tissues_of(data: Path, raw: Path) -> dict[str, NDArray[np.uint8]]:
    """Return the images (z, y, x) to which noise is added, and write the held-out cortex."""
    more = data / "more"
    tissues = {f"medulla_{n}": tifffile.imread(data / f"medulla_training{n}_250.tif")[::8] for n in (1, 2)}
    tissues["liver"] = tifffile.imread(more / "mouse_liver_2x256.tif")
    tissues["worm"] = tifffile.imread(more / "celegans_21x256x188.tif")[:, :192]
    tissues["neuropil"] = tifffile.imread(more / "gala_flyem_50x100x200.tif")[::2, :, :150]
    tissues["hemibrain"] = tifffile.imread(more / "hemibrain_8nm_92x128x128.tif")[::4, :96]
    tissues["axons"] = tifffile.imread(more / "axon_sem_rat7_1024.tif")[None]
    tissues["brain"] = tifffile.imread(data / "brain22_level07_gt.tif")[None, :512]
    held_out = []
    for corner in ("nw", "ne", "sw", "se"):
        trained, rest = np.split(tifffile.imread(more / f"mouse_cortex_atum_{corner}_63x480.tif"), [320], 1)
        tissues[f"cortex_{corner}"] = trained[::4]
        held_out.append(rest[::21, 16:])
    write(raw / "held_out" / "cortex_atum.tif", np.concatenate(held_out))
    for name in PHOTOGRAPHS:
        photograph = getattr(skimage.data, name)()
        gray = photograph.mean(-1) if photograph.ndim == 3 else photograph
        tissues[name] = np.rint(gray).astype(np.uint8)[None]
    return tissues


def write_tissues(tissues: dict[str, NDArray[np.uint8]], raw: Path) -> None:
    """Write images that are their own target, as they are and with smaller and larger pixels."""
    for name, images in tissues.items():
        half = binned(images)
        kinds = {"": images, "_binned": half, "_coarse": binned(images, 3)}
        kinds["_smooth"] = zoom(half[::3], (1, 1.5, 1.5), order=3)
        if name.startswith("cortex"):
            for number, section in enumerate(kinds.pop("")):
                pair(raw / "sections", f"{name}_{number}", section, section)
        for kind, stack in kinds.items():
            for number, image in enumerate(stack if min(stack.shape[1:]) >= PATCH else ()):
                pair(raw / "tissue", f"{name}{kind}_{number}", image, image)


def write_coarse(tissues: dict[str, NDArray[np.uint8]], raw: Path) -> None:
    """Write neuropil with thin membranes, under correlated noise; four slices together fill a patch."""
    random = np.random.default_rng(0)
    for name, size in (
        ("cortex_nw", 5),
        ("cortex_se", 4),
        ("medulla_1", 3),
        ("medulla_2", 3),
        ("cortex_ne", 3),
    ):
        slices = binned(tissues[name], size)
        for first in range(0, len(slices), 4):
            image = montage(slices[first : first + 4])
            noise = gaussian_filter(random.standard_normal(image.shape), random.uniform(0.4, 0.5))
            noisy = image + random.uniform(0.18, 0.45) * image.std() * noise / noise.std()
            pair(raw / "coarse", f"{name}_{first}", np.rint(noisy).clip(0, 255).astype(np.uint8), image)


def write_cells(more: Path, raw: Path) -> None:
    """Write granular cytoplasm and nuclei."""
    hela = tifffile.imread(more / "hela_sbfsem_a_5x2000.tif")
    islet = tifffile.imread(more / "mouse_islet_sem_1024.tif")
    liver = tifffile.imread(more / "mouse_liver_2x256.tif")
    cell = tifffile.imread(more / "neubias_fibsem_slice_517x360.tif")
    fibroblast = tifffile.imread(more / "mef_hsv1_fibsem_26x94x302.tif")
    write(raw / "held_out" / "hela.tif", hela[[2, 4]])
    write(raw / "held_out" / "islet.tif", islet[None, 704:])
    stacks = {f"hela_{size}": binned(hela[[0, 1, 3]], size) for size in (2, 3, 4)}
    stacks |= {f"islet_{size}": binned(islet[None, :704], size) for size in (1, 2, 3)}
    stacks |= {"liver": liver, "cell": binned(cell[None]), "fibroblast": fibroblast[::6]}
    for name, stack in stacks.items():
        for number, image in enumerate(stack):
            pair(raw / "cells", f"{name}_{number}", image, image)
    for number, image in enumerate(hela[[0, 1, 3]]):
        write(raw / "grainy" / f"noisy_{number}.tif", image)


def write_organelles(data: Path, raw: Path) -> None:
    """Write images that resolve vesicles, cristae and double membranes, each as its own target."""
    more = data / "more"
    stacks = {
        "liver": tifffile.imread(more / "mouse_liver_2x256.tif"),
        "cell": tifffile.imread(more / "neubias_fibsem_slice_517x360.tif")[None],
        "islet": binned(tifffile.imread(more / "mouse_islet_sem_1024.tif")[None, :704]),
        "fibroblast": tifffile.imread(more / "mef_hsv1_fibsem_26x94x302.tif")[::6],
    }
    for name, stack in stacks.items():
        for number, image in enumerate(stack):
            pair(raw / "organelles", f"{name}_{number}", image, image)


def write_scans(data: Path, raw: Path, flow: OpticalFlow) -> None:
    """Write pairs of scans of one field."""
    first, _, second = tifffile.imread(data / "more" / "mouse_cortex_scanned_twice_1008x664.tif")
    for name, scan in (("first", first), ("second", second)):
        write(raw / "held_out" / "cortex_scans" / f"{name}.tif", scan[688:])
    pair(raw / "scans", "first", first[:672], matched(second[:672], first[:672]))
    pair(raw / "scans", "second", second[:672], matched(first[:672], second[:672]))
    mussels = np.load(data / "mussel_overlaps_1_3.npz")
    for name in sorted({key[:-2] for key in mussels}):
        for source_scan, target_scan in ("ab", "ba"):
            scans = registered(mussels[f"{name}_{source_scan}"], mussels[f"{name}_{target_scan}"], flow)
            pair(raw / "scans", f"mussel_{name}_{source_scan}", *scans)


def write_validation(data: Path, raw: Path) -> None:
    """Write noisy pairs of slices that lie halfway between those in ``tissue``."""
    medulla = tifffile.imread(data / "medulla_training2_250.tif")[4::64]
    cortex = tifffile.imread(data / "more" / "mouse_cortex_atum_se_63x480.tif")[2::16, :320]
    random = np.random.default_rng(0)
    for name, images in (("medulla", medulla), ("cortex", cortex)):
        for number, (image, level) in enumerate(zip(images, (8, 14, 27, 54), strict=True)):
            noisy = np.clip(np.rint(image + level * random.standard_normal(image.shape)), 0, 255)
            pair(raw / "validation", f"{number}_{name}", noisy.astype(np.uint8), image)


def binned(images: NDArray[np.uint8], size: int = 2) -> NDArray[np.uint8]:
    """Return the means of `size` x `size` pixels of a stack (z, y, x) of uint8."""
    depth, height, width = (n // step * step for n, step in zip(images.shape, (1, size, size), strict=True))
    parts = images[:, :height, :width].reshape(depth, height // size, size, width // size, size)
    return np.rint(parts.mean((2, 4))).astype(np.uint8)


def split(source: Path, raw: Path, name: str, axis: int, begin: int) -> None:
    """Write a volume up to `begin` along an axis for training, and the rest as held out."""
    trained, held_out = np.split(tifffile.imread(source), [begin], axis)
    write(raw / f"{name}.tif", trained)
    write(raw / "held_out" / f"{name}.tif", held_out)


def registered(
    noisy: NDArray[np.generic], clean: NDArray[np.generic], flow: OpticalFlow
) -> tuple[NDArray[np.generic], NDArray[np.generic]]:
    """Return a cropped pair with the clean image registered to the noisy one."""
    inner = (slice(MARGIN, -MARGIN),) * 2
    return noisy[inner], matched(register_pair(noisy, clean, flow).moving[inner], noisy[inner])


def matched(clean: NDArray[np.generic], noisy: NDArray[np.generic]) -> NDArray[np.uint8]:
    """Return a clean image with the brightness and contrast of the noisy one, which a denoiser must keep."""
    return np.clip(np.rint(match_intensity(clean, noisy)), 0, 255).astype(np.uint8)


def pair(folder: Path, field: str, noisy: NDArray[np.generic], clean: NDArray[np.generic]) -> None:
    """Write the two images of a field."""
    write(folder / f"noisy_{field}.tif", noisy)
    write(folder / f"clean_{field}.tif", clean)


def write(path: Path, values: NDArray[np.generic]) -> None:
    """Write an image or a volume."""
    path.parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(path, np.ascontiguousarray(values), photometric="minisblack")


if __name__ == "__main__":
    main()
