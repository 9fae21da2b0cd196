"""How much of the ultrastructure that real sections show is still there in the isotropic volume.

    python -m benchmarks ultrastructure DATA [--models vemdiffuse FOLDER] [--parts resolved real]

DATA is the folder of public files (`config/pretrained/README.md`). No model was trained on these fields.
Each result is averaged over the depth of every section. Fine detail is what a Gaussian of 1.2 pixels removes.

`resolved`: Hollow vesicles and double membranes are found in clean sections of cortex, by their correlation
with templates. Only then is noise added, since it would add to the contrast of whatever was found in it.
A structure is resolved if its lumen or cleft keeps half of its true contrast. The grain is the RMS of the
fine detail in the plainest regions, relative to the input, at the depth within a section where most is left.

`real`: Faint structures are added to real stacks, which are restored with and without them. The table gives
the share of their fine detail that the difference of the two results has, and the grain of the whole field.
The step says how many times as much the fine detail changes across the border of a section as between the
planes beside that border.

`separated`: The gain in dB over a spline when sections are averaged in pairs and separated again, at their
true anisotropy factor and into just two slices.

`rings`: The number of rings in Gaussian noise with the spectrum of the sections, and in solid balls.
"""

from collections.abc import Iterator, Sequence
from fractions import Fraction
from math import ceil
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, get_args

import cv2
import numpy as np
import tifffile
from matplotlib.figure import Figure
from scipy.ndimage import gaussian_filter, maximum_filter

import emdiffuse
from benchmarks.quality.faithfulness import scrambled, white
from benchmarks.support.data import Images, temporary_folder, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.imaging.warping import bin_image
from emdiffuse.registration.align_stack import StackOptions, align_stack

EDGE = 12
"""Pixels at the sides of a stack that the alignment may leave blank."""
HOLLOW = 0.4
"""Least contrast of a lumen or a cleft, relative to the standard deviation of the sections."""
STAMP = 24
"""Side of the square that each added structure has for itself, in pixels."""
CORTEX = {"crisp": "mouse_cortex_atum_sw_63x480.tif", "soft": "mouse_cortex_atum_se_63x480.tif"}
"""Two corners of the field of the SEM sections, which differ in sharpness."""
HELD_OUT = np.s_[20:40, 336:, :]
"""Some of their sections, and the rows that were kept from the training of every model."""
CONTRAST = 35
"""Standard deviation of the sections to which noise is added."""
NOISES = {"noise of TEM": (9.5, 0.6), "white noise": (15, 0)}
"""The sigma of each noise, and that of the Gaussian which makes it grainy, in pixels."""
Part = Literal["resolved", "real", "separated", "rings"]


class Field(NamedTuple):
    """A part of a real stack, with its anisotropy factor and the radius of its vesicles in pixels."""

    file: str
    box: tuple[slice, ...]
    factor: int
    radius: float
    instrument: str = "serial-sections"


FIELDS = {
    "SEM sections": Field("mouse_cortex_atum_se_63x480.tif", np.s_[20:32, 112:368, 112:368], 5, 3.2),
    "TEM sections": Field("vnc_sections_13x512.tif", np.s_[:8, 240:496, 240:496], 10, 3.8),
    "block face": Field("brain_sbfsem_20x640.tif", np.s_[8:18, 320:576, 320:576], 7, 2.4, "sbf-sem"),
}


class Sites(NamedTuple):
    """The centres (N, 3) of structures, and the weights (N, side, side) that measure their contrast."""

    centres: Images
    weights: Images

    def contrasts(self, stack: Images) -> Images:
        reach = self.weights.shape[-1] // 2
        patches = [stack[z, y - reach : y + reach + 1, x - reach : x + reach + 1] for z, y, x in self.centres]
        return np.asarray((np.reshape(patches, self.weights.shape) * self.weights).sum((1, 2)))

    def resolved(self, stack: Images, truth: Images) -> float:
        """Return the share of the structures that keep half of their true contrast."""
        return float(np.mean(self.contrasts(stack) > self.contrasts(truth) / 2))

    def only(self, chosen: Images) -> Sites:
        return Sites(self.centres[chosen], self.weights[chosen])


def main(
    data: Path,
    *,
    models: Annotated[Sequence[str], "shipped models or folders"] = ("vemdiffuse",),
    parts: Sequence[Part] = get_args(Part),
    picture: Annotated[Path | None, "where to draw the real stacks, and what was removed"] = None,
) -> None:
    if "resolved" in parts:
        for name, file in CORTEX.items():
            compare_in_noise(name, tifffile.imread(data / "more" / file)[HELD_OUT], models)
    if "real" in parts:
        compare_real_stacks(data, models, picture)
    if "separated" in parts:
        compare_separation(data, models)
    if "rings" in parts:
        table = Table("rings in a million pixels of", "linear", "spline", *models)
        for name, slices in without_rings(aligned(data, FIELDS["SEM sections"])):
            volumes = restorations(slices, 5, models)
            table.row(name, *(count_rings(volume, slices.std()) for _, volume in volumes))


def compare_in_noise(title: str, cortex: Images, models: Sequence[str]) -> None:
    """Print the percentage of the true structures that are resolved in sections to which noise was added."""
    field = FIELDS["SEM sections"]
    truth = np.asarray(128 + CONTRAST * (cortex - cortex.mean()) / cortex.std(), np.float32)
    vesicles, _ = find_vesicles(truth, field.radius, CONTRAST)
    structures = (find_double_membranes(truth), vesicles)
    is_plain = plainest_regions(truth)
    table = Table(f"{title} sections with", "method", "double membranes", "vesicles", "grain", "PSNR")
    table.row("no added noise", "number found", *(len(sites.centres) for sites in structures))
    for name, (sigma, grain_size) in NOISES.items():
        noise = gaussian_filter(white(truth.shape), (0, grain_size, grain_size))
        sections = to_uint8(truth + sigma * noise / noise.std()).astype(np.float32)
        for method, volume in restorations(sections, field.factor, models):
            averages = section_averages(volume, len(truth))
            resolved = [sites.resolved(averages, truth) for sites in structures]
            shares = percent([*resolved, grain_left(volume, sections, is_plain)])
            table.row(name, method, *shares, psnr(averages[1:-1], truth[1:-1], 255))


def compare_real_stacks(data: Path, models: Sequence[str], picture: Path | None) -> None:
    """Print what real stacks keep of structures that are added to them, and of their grain."""
    stacks = {name: aligned(data, field) for name, field in FIELDS.items()}
    table = Table("stack", "method", "added vesicles", "double membranes", "particles", "grain", "step")
    volumes = {}
    for name, sections in stacks.items():
        field = FIELDS[name]
        structures = known_structures(sections, field.radius)
        marked = to_uint8(sections + sum(structures)).astype(np.float32)
        marked_volumes = dict(restorations(marked, field.factor, models, field.instrument))
        for method, volume in restorations(sections, field.factor, models, field.instrument):
            volumes[name, method] = volume
            change = section_averages(marked_volumes[method] - volume, len(sections))
            shares = [share_of(change, (marked - sections) * (each != 0)) for each in structures]
            grain = grain_left(volume, sections, np.ones(sections.shape, bool))
            table.row(name, method, *percent([*shares, grain]), border_step(volume, field.factor))
    if picture:
        draw(stacks, volumes, models, picture)


def compare_separation(data: Path, models: Sequence[str]) -> None:
    """Print the gains over a spline when pairs of sections are averaged, and separated again."""
    table = Table("pairs of sections, separated", "factor", *models)
    for name, field in FIELDS.items():
        bins = ceil(field.factor / 6)  # keeps the doubled factor within the range of the training
        sections = np.stack([bin_image(section, bins) for section in aligned(data, field)])
        for factor in (2 * round(field.factor / bins), 2):
            gains = separation_gains(sections, factor, models)
            table.row(name, factor, *(f"{gain:+.2f}" for gain in gains))


def aligned(data: Path, field: Field) -> Images:
    with temporary_folder() as folder:
        raw = tifffile.imread(data / "more" / field.file)[field.box]
        tifffile.imwrite(folder / "raw.tif", raw, photometric="minisblack")
        options = StackOptions(voxel_size=(10 * field.factor, 10, 10))
        align_stack(str(folder / "raw.tif"), folder / "aligned.tif", options)
        inner = tifffile.imread(folder / "aligned.tif")[:, EDGE:-EDGE, EDGE:-EDGE]
        return np.asarray(inner, np.float32)


def restorations(
    sections: Images, factor: int, models: Sequence[str], instrument: str = "serial-sections"
) -> Iterator[tuple[str, Images]]:
    grid = SliceGrid(len(sections), Fraction(factor), thickness=Fraction(1))
    for kind in ("linear", "spline"):
        yield kind, interpolate(sections, grid, range(grid.length), kind)
    for model in models:
        result = emdiffuse.restore(
            to_uint8(sections), model, instrument=instrument, factor=factor, align=False
        )
        yield model, np.asarray(result, np.float32)


def section_averages(volume: Images, count: int) -> Images:
    return np.asarray(volume.reshape(count, -1, *volume.shape[1:]).mean(1))


def matches(stack: Images, templates: Sequence[Images], least: float) -> tuple[Images, Images]:
    """Return the centres where one of some templates correlates by more than `least`, and its number."""
    reach = len(templates[0]) // 2
    scores = np.array(
        [
            [
                np.pad(cv2.matchTemplate(image, each.astype(np.float32), cv2.TM_CCOEFF_NORMED), reach)
                for image in stack
            ]
            for each in templates
        ]
    )
    best = scores.max(0)
    if len(stack) > 2:  # the outer sections have only one neighbour
        best[[0, -1]] = 0
    is_peak = (best > least) & (best == maximum_filter(best, (1, 7, 7)))
    return np.argwhere(is_peak), scores.argmax(0)[is_peak]


def difference(bright: Images, dark: Images) -> Images:
    """Return the weights that subtract the mean under one mask from that under another."""
    return np.asarray(bright / bright.sum() - dark / dark.sum())


def find_vesicles(stack: Images, radius: float, contrast: float) -> tuple[Sites, Sites]:
    """Return the lumen and the wall of the clearly hollow rings."""
    reach = round(radius) + 3
    distance = np.hypot(*np.mgrid[-reach : reach + 1, -reach : reach + 1])
    centres, _ = matches(stack, [-np.exp(-0.5 * (distance - radius) ** 2)], 0.55)
    is_wall = abs(distance - radius) < 0.7
    lumen, wall = (
        Sites(centres, np.tile(difference(bright, is_wall), (len(centres), 1, 1)))
        for bright in (distance < 1.1, distance > radius + 2.3)
    )
    is_hollow = lumen.contrasts(stack) > HOLLOW * contrast
    return lumen.only(is_hollow), wall.only(is_hollow)


def find_double_membranes(stack: Images) -> Sites:
    """Return the clefts between two dark lines that are four pixels apart."""
    y, x = np.mgrid[-5:6, -5:6]
    distances = [abs(y * np.cos(angle) + x * np.sin(angle)) for angle in np.arange(12) * np.pi / 12]
    centres, numbers = matches(stack, [-np.exp(-0.5 * (each - 2) ** 2) for each in distances], 0.6)
    weights = np.array([difference(each < 0.6, abs(each - 2) < 0.6) for each in distances])
    clefts = Sites(centres, weights[numbers])
    return clefts.only(clefts.contrasts(stack) > HOLLOW / 2 * stack.std())


def find_particles(stack: Images) -> Sites:
    """Return dark spots that are about four pixels wide."""
    distance = np.hypot(*np.mgrid[-4:5, -4:5])
    centres, _ = matches(stack, [-np.exp(-0.5 * (distance / 1.5) ** 2)], 0.75)
    spots = Sites(centres, np.tile(difference(distance > 3.5, distance < 1.1), (len(centres), 1, 1)))
    return spots.only(spots.contrasts(stack) > stack.std())


def find_sites(sections: Images, radius: float) -> dict[str, Sites]:
    lumen, wall = find_vesicles(sections, radius, sections.std())
    membranes = find_double_membranes(sections)
    return {
        "lumen": lumen,
        "wall": wall,
        "double membranes": membranes,
        "particles": find_particles(sections),
    }


def kept(sites: dict[str, Sites], sections: Images, averages: Images) -> list[float]:
    """Return the share of its contrast that each kind of structure keeps; NaN if none was found."""
    shares = []
    for each in sites.values():
        measured = each.contrasts(sections).sum()
        shares.append(each.contrasts(averages).sum() / measured if measured else np.nan)
    return shares


def percent(shares: Sequence[float]) -> list[str]:
    return ["" if np.isnan(share) else f"{100 * share:.0f} %" for share in shares]


def fine_detail(stack: Images) -> Images:
    return np.asarray(stack - gaussian_filter(stack, (0, 1.2, 1.2)))


def plainest_regions(sections: Images) -> Images:
    """Return a mask of the 15 % of the pixels around which there is the least structure."""
    structure = gaussian_filter(sections, (0, 1.2, 1.2)) - gaussian_filter(sections, (0, 4, 4))
    power = gaussian_filter(structure**2, (0, 4, 4))
    return np.asarray(power < np.quantile(power, 0.15))


def grain_left(volume: Images, sections: Images, mask: Images) -> float:
    """Return the share of the fine detail under a mask that a volume has, at the depth where most is left."""
    inner = np.s_[1:-1, 16:-16, 16:-16]

    def grain(stack: Images) -> float:
        return float(fine_detail(stack)[inner][mask[inner]].std())

    factor = len(volume) // len(sections)
    return max(grain(volume[depth::factor]) for depth in range(factor)) / grain(sections)


def border_step(volume: Images, factor: int) -> float:
    """Return the change of the fine detail at the borders of the sections, relative to that beside them."""
    changes = np.diff(fine_detail(volume)[factor : 1 - factor], axis=0)
    by_depth = changes.reshape(-1, factor, *volume.shape[1:]).std((0, 2, 3))
    return float(by_depth[-1] / by_depth[[0, -2]].mean())


def known_structures(sections: Images, radius: float) -> list[Images]:
    """Return dark vesicles, double membranes and particles to add to some sections, each in its own places.

    Their contrast is the standard deviation of the sections. A membrane runs through three of them.
    """
    random = np.random.default_rng(0)
    y, x = np.indices((STAMP, STAMP)) - STAMP // 2
    distance = np.hypot(y, x)
    structures = np.zeros((3, *sections.shape), np.float32)
    for number, (row, column) in enumerate(np.ndindex(*(side // STAMP for side in sections.shape[1:]))):
        angle = random.uniform(0, np.pi)
        across = abs(y * np.cos(angle) + x * np.sin(angle))
        vesicle = np.exp(-0.5 * (distance - radius) ** 2)
        membranes = np.exp(-0.5 * (across - 2) ** 2) * np.clip(STAMP / 2 - 1 - distance, 0, 3) / 3
        particle = np.exp(-0.5 * (distance / 1.5) ** 2)
        kind = number % 3
        stamp, depth = ((vesicle, 1), (membranes, 3), (particle, 1))[kind]
        z = random.integers(1, len(sections) - depth)
        place = structures[kind, z : z + depth, row * STAMP :, column * STAMP :]
        place[:, :STAMP, :STAMP] = -sections.std() * stamp
    return list(structures)


def share_of(change: Images, added: Images) -> float:
    """Return how much of the fine detail of what was `added` a `change` has."""
    detail = fine_detail(added)
    return float(np.sum(fine_detail(change) * detail) / np.sum(detail**2))


def separation_gains(sections: Images, factor: int, models: Sequence[str]) -> list[float]:
    """Return the gain of each model over the spline, in the sections between the outer pairs' centres."""
    pairs = section_averages(sections, len(sections) // 2)
    scores = {}
    for method, volume in restorations(pairs, factor, models):
        scores[method] = psnr(section_averages(volume, len(sections))[1:-1], sections[1:-1], 255)
    return [scores[model] - scores["spline"] for model in models]


def without_rings(sections: Images) -> Iterator[tuple[str, Images]]:
    """Yield slices at a factor of 5 whose specimen has no hollow structure."""
    yield "noise with the spectrum of tissue", scrambled(sections[:6]).astype(np.float32)
    centres = np.random.default_rng(0).random((30, 160, 160)) < 3e-4
    balls = gaussian_filter(centres.astype(np.float32), 2.5) > 0.0018  # their radius is that of a vesicle
    specimen = 190 - 110 * gaussian_filter(balls.astype(np.float32), 0.8)
    yield (
        "solid balls in resin",
        np.asarray(section_averages(specimen, 6) + 8 * white((6, 160, 160)), np.float32),
    )


def count_rings(volume: Images, contrast: float) -> int:
    lumen, _ = find_vesicles(volume.astype(np.float32), FIELDS["SEM sections"].radius, contrast)
    return round(1e6 * len(lumen.centres) / volume.size)


def draw(
    stacks: dict[str, Images], volumes: dict[tuple[str, str], Images], models: Sequence[str], file: Path
) -> None:
    """Draw a section and both side views of each stack: as measured, restored, and their difference."""
    columns = 1 + 2 * len(models)
    figure = Figure(figsize=(3.2 * columns, 6 * len(stacks)), layout="constrained")
    for row, (name, sections) in zip(figure.subplots(len(stacks), columns), stacks.items(), strict=True):
        factor = FIELDS[name].factor
        low, high = np.percentile(sections, (0.5, 99.5))
        panels = {name: sections.repeat(factor, 0)}
        for model in models:
            panels[model] = volumes[name, model]
            removed = sections - section_averages(panels[model], len(sections))
            panels[f"removed by {model}, doubled"] = 2 * removed.repeat(factor, 0) + (low + high) / 2
        for axes, (title, volume) in zip(row, panels.items(), strict=True):
            planes = three_planes(volume[:, :160, :160], len(sections))
            axes.imshow(planes, cmap="gray", vmin=low, vmax=high, interpolation="nearest")
            axes.set(title=title, ylabel="yz, xz and xy", xticks=[], yticks=[])
    figure.savefig(file)


def three_planes(volume: Images, count: int) -> Images:
    """Return the middle one of `count` sections of a square field, above its views in xz and yz."""
    side = volume.shape[1]
    section = section_averages(volume, count)[count // 2]
    gap = np.full((3, side), np.nan)
    return np.concatenate([section, gap, volume[:, side // 2], gap, volume[:, :, side // 2]])
