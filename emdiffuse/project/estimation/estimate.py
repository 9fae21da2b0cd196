"""Count the work of a configuration for `emdiffuse estimate`.

Voxels, tiles, shards and files are counted exactly, by the code that restores them, and skipped tiles are
estimated. `stage_costs` turns the counts into time and disk space.

* gap: the space between two real slices, which a model fills with generated ones.
* tile: the part of a gap or an image that the network restores at once. It is skipped if it is blank (of one
  constant value), or far from the tissue of a mask.
* shard: one file of a Zarr array.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from math import ceil, prod
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.sources import open_dataset, open_pair_image
from emdiffuse.acquisition.pairs.layouts import dataset_pairs
from emdiffuse.config import Config, Dataset, Restoration, anisotropy_factor
from emdiffuse.config.paths import converted_store
from emdiffuse.config.registry import import_plugins
from emdiffuse.config.shipped import model_folder, name_or_successor
from emdiffuse.config.sources import parse_source
from emdiffuse.config.tasks import TASKS
from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import BlockGrid
from emdiffuse.imaging.uniform import uniform_value
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.specs import UnetSpec
from emdiffuse.project.completion import Project, complete_config
from emdiffuse.project.estimation.costs import WorkSize
from emdiffuse.project.estimation.workload import MAX_OPENED_DATASETS, known_description, likely_restorations
from emdiffuse.readers import open_source
from emdiffuse.readers.arrivals import LAST_COMPLETE, stacks_ending_at
from emdiffuse.readers.base import Source
from emdiffuse.readers.tissue import read_tissue_mask
from emdiffuse.restoration.corrections.tissue_border import FADING_SLICES
from emdiffuse.restoration.planning.footprint import memory_mb
from emdiffuse.restoration.planning.grids import tile_axes
from emdiffuse.restoration.planning.tile_size import fit_tiling
from emdiffuse.restoration.running.skipping import occupied_tiles, tiles_near_tissue
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.array import Array, shard_shape
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.stores.volume import open_volume

MIN_SAMPLED_ROWS = 6
"""Rows of tiles that are read if none holds a blank tile."""
MAX_SAMPLED_ROWS = 48
"""Most rows that are read otherwise."""
MAX_SAMPLED_PIXELS = 2**28
"""Most pixels that these rows may hold."""
BLANK_SHARD_COST = 0.15
"""Time to write and average blank shards, relative to others."""
GOLDEN_RATIO_STEP = (5**0.5 - 1) / 2
"""Irrational step that spreads any number of samples evenly over the rows."""
SILVER_RATIO_STEP = 2**0.5 - 1
"""The same for the slices; it differs so that the samples cover both axes."""


@dataclass(frozen=True)
class DatasetExtent:
    """The size of a dataset.

    * shape: (z, y, x).
    * source: holds its pixels, or those from which it is derived.
    * size: voxel size (z, y, x) in nanometers, if known.
    * thickness: that of a slice, in slice spacings.
    """

    shape: tuple[int, int, int]
    source: Source
    size: tuple[float, float, float] | None
    thickness: float = 0.0

    @property
    def work(self) -> WorkSize:
        """The size of the work on the dataset."""
        return WorkSize(self.shape[0], prod(self.shape))


@dataclass(frozen=True)
class RestorationCost:
    """The work of a restoration.

    * computed: fraction of the tiles that are not skipped.
    * masked: whether there is a tissue mask.
    """

    item: Restoration
    description: ModelDescription
    extent: DatasetExtent
    grid: BlockGrid
    computed: float
    masked: bool

    @property
    def slices(self) -> int:
        """Most slices that one network evaluation generates, judging by the first 64 gaps."""
        return max((len(self.grid.z.generated(gap)) for gap in range(min(self.grid.z.gaps, 64))), default=1)

    @property
    def tiles(self) -> int:
        """Number of the tiles of all gaps or images that are computed."""
        return max(round(self.computed * self.grid.z.gaps * self.grid.y.count * self.grid.x.count), 1)

    @property
    def evaluations(self) -> int:
        """Number of network evaluations, each of one tile; using neighbouring slices takes one more."""
        sampler = self.item.sampler
        return self.tiles * (self.description.calls(sampler) + bool(sampler.neighbours))

    @property
    def pixels(self) -> int:
        """Pixels of all tiles, including margins."""
        return self.tiles * self.grid.y.tile * self.grid.x.tile

    @property
    def voxels(self) -> int:
        """Number of voxels of the restored volume."""
        return prod(self.grid.volume)

    @property
    def nonblank_fraction(self) -> float:
        """Fraction of the voxels that are not blank canvas; around a mask there may be resin."""
        return 1.0 if self.masked else self.computed

    def work(self, network: float = 0) -> WorkSize:
        """Return the size of the work; `network` is the seconds that the networks take per tile pixel."""
        effort = max(self.nonblank_fraction, BLANK_SHARD_COST)
        return WorkSize(
            items=0,
            voxels=effort * prod(self.extent.shape),
            restored=effort * self.voxels,
            network=network * self.pixels,
        )

    @property
    def outputs(self) -> tuple[int, int]:
        """The numbers of output arrays in the data type of the input, and in float32.

        The first are the restored volume and, if it is calibrated, the lower and upper bounds of its
        intervals. The second is the uncertainty map, if any.
        """
        return 1 + 2 * (self.item.calibration is not None), int(self.item.sampler.has_map)

    @property
    def shards(self) -> int:
        """Number of shards of the finest level."""
        shape = self.grid.volume
        return prod(ceil(length / side) for length, side in zip(shape, shard_shape(shape), strict=True))

    @property
    def pyramid(self) -> float:
        """Size of all levels relative to the finest; images and thick slices are only halved laterally."""
        # The geometric series 1 + 1/8 + 1/64 + ... for three halved axes, and 1 + 1/4 + 1/16 + ... for two.
        return 8 / 7 if self.description.fills_gaps else 4 / 3

    @property
    def memory(self) -> dict[str, int]:
        """Memory of a worker in MB, by stage."""
        return memory_mb(self.grid, 1 + self.item.sampler.has_map, self.description)


@dataclass(frozen=True)
class Estimate:
    """The work of a configuration; `training_runs` describes the models that are to be trained."""

    config: Project
    extents: dict[str, DatasetExtent]
    restorations: tuple[RestorationCost, ...]
    training_runs: dict[str, ModelDescription]


@stacks_ending_at(LAST_COMPLETE)
def estimate(config: Config, folders: Sequence[Path] = ()) -> Estimate:
    """Count the work of a configuration.

    For archived raw data, the converted store in the working directory or in `folders` is used.
    """
    config = complete_config(config)
    import_plugins(file for model in config.models.values() for file in model.plugins)
    extents = {name: _dataset_extent(config, name, folders) for name in config.datasets}
    descriptions = {name: _model_description(config, name) for name in config.models}
    restorations = tuple(
        _restoration_cost(config, item, descriptions[item.model], extents[item.dataset], folders)
        for item in likely_restorations(config)
    )
    training_runs = {name: descriptions[name] for name, model in config.models.items() if not model.weights}
    return Estimate(config, extents, restorations, training_runs)


def _model_description(config: Config, name: str) -> ModelDescription:
    """Return the description of a model: as it will be trained, of its folder, or as it was published."""
    from emdiffuse.training.state import network_spec

    model = config.models[name]
    if not model.weights:
        start = known_description(config, name)
        network = network_spec(model, residual_scale=1.0, initial=start.network if start else None)
        return ModelDescription(
            task=model.task, factors=model.factors, network=network, zoom=config.zoom(model)
        )
    folder = model_folder(name_or_successor(model.weights))
    if folder.is_dir():
        return read_description(folder)
    task = TASKS[model.task]
    spec = UnetSpec(in_channels=task.published_channels, slice_index=task.volumetric)
    return ModelDescription(task=model.task, network=spec)


def _dataset_extent(config: Config, name: str, folders: Sequence[Path]) -> DatasetExtent:
    """Return the size of a dataset, from its files or derived from another dataset."""
    dataset = config.datasets[name]
    if dataset.pairs:
        return _extent_of_pairs(dataset, converted_store(name, folders))
    origin = config.datasets[config.origin(name)]
    assert origin.source is not None
    store = None if parse_source(origin.source).exists else converted_store(config.origin(name), folders)
    if store is not None:
        logger.warning("%s is missing; using the size of %s", origin.source, store)
        source = open_source(str(store))
    else:
        source = open_dataset(origin)
    z, y, x = source.shape
    size = config.voxel_size(name)
    factor = dataset.keep_every.factor if dataset.keep_every else 1
    given = origin.voxel_size.nanometers if origin.voxel_size else None
    spacing, height, width = complete_voxel_size(given, source.voxel_size)
    if size is None and spacing and height and width:
        size = (spacing * factor, height, width)
    z = ceil(z / factor)
    if dataset.degrade:
        z = ceil(z / dataset.degrade.every)
        y = y // dataset.degrade.bin
        x = x // dataset.degrade.bin
    thickness = dataset.keep_every.thickness if dataset.keep_every else origin.slice_thickness
    return DatasetExtent((z, y, x), source, size, thickness)


def _extent_of_pairs(dataset: Dataset, store: Path | None) -> DatasetExtent:
    """Return the number and size of the inputs of pairs, from their store if they are archived."""
    if store is not None and dataset.pairs and not Path(dataset.pairs.folder).exists():
        fields = open_pairs(store).fields
        count = len(fields)
        image = open_source(store / fields[0].group / "moving")
    else:
        selected = dataset_pairs(dataset).pairs
        count = len(selected)
        image = open_pair_image(selected[0].moving, dataset.reading)
    return DatasetExtent((count, image.shape[1], image.shape[2]), image, None)


def _restoration_cost(
    config: Config,
    item: Restoration,
    description: ModelDescription,
    extent: DatasetExtent,
    folders: Sequence[Path],
) -> RestorationCost:
    """Return the work of a restoration, with the tiles that `restoration.planning.planner` will choose."""
    slices, height, width = extent.shape
    sides = (height * description.scale, width * description.scale)
    tiling = fit_tiling(item.tiling, sides, description.network)
    z: SliceGrid | ImageStack = ImageStack(slices)
    if description.fills_gaps:
        if extent.size is None:
            raise ConfigError(
                f"datasets.{item.dataset}: neither the configuration nor the data state the voxel size; add "
                "`voxel_size`"
            )
        factor = anisotropy_factor(extent.size, item.dataset, isotropic=True)
        thickness = Fraction(extent.thickness).limit_denominator(1000)
        z = SliceGrid(slices, factor, thickness=thickness, restores_real=bool(item.denoiser))
    grid = BlockGrid(z, *tile_axes(tiling, sides), tiling.block)
    mask = config.restoration_mask(item)
    computed = 1.0
    is_worth_reading = mask or len(config.datasets) <= MAX_OPENED_DATASETS
    if not config.datasets[item.dataset].holds_pairs and is_worth_reading:
        computed = computed_fraction(
            grid, description.scale, extent.source, converted_store(item.dataset, folders), mask, extent.size
        )
    return RestorationCost(item, description, extent, grid, computed, bool(mask))


def computed_fraction(
    grid: BlockGrid,
    scale: int,
    source: Source,
    store: Path | None,
    mask: str | None,
    size: Sequence[float] | None = None,
) -> float:
    """Return the fraction of the tiles that are neither blank nor outside a tissue mask.

    * scale: factor by which the model enlarges the pixel grid.
    * source: the pixels from which the dataset is made.
    * store: the converted dataset, if it exists.
    * mask: path of the tissue mask, if any.
    * size: the dataset's voxel size, if known.
    """
    shape = (grid.z.slices, grid.y.length // scale, grid.x.length // scale)
    near_tissue = np.broadcast_to(True, (grid.z.gaps, grid.y.count, grid.x.count))
    if mask:
        fading = ceil(FADING_SLICES / grid.z.factor)
        tissue = read_tissue_mask(mask, _placement(source, shape, size, store))
        near_tissue = tiles_near_tissue(grid, scale, tissue, fading)
    if near_tissue[0].size == 1:  # a single tile per slice
        return float(near_tissue.mean())

    # Count the blank tiles in the converted store, or else estimate them from a sample of rows.
    if store and (store / "0" / "zarr.json").exists():
        array = Array(store / "0")
        if array.shape == shape:
            return float((near_tissue & occupied_tiles(grid, scale, array)).mean())
    occupied: list[bool] = []
    for number, row in enumerate(_sampled_rows(grid, source, near_tissue), 1):
        occupied += row
        if number >= MIN_SAMPLED_ROWS and all(occupied):
            break
    return float(near_tissue.mean()) * max(sum(occupied), 1) / max(len(occupied), 1)


def _placement(
    source: Source, shape: tuple[int, int, int], size: Sequence[float] | None, store: Path | None
) -> Placement:
    """Return where a dataset's voxels lie in the raw data.

    Before its conversion, the dataset is assumed to cover the same region as its `source`.
    """
    if store and (store / "zarr.json").exists():
        volume = open_volume(store)
        if volume.array.shape == shape:
            return volume.placement
    placement = source.placement.then(GridStep.resampling(shape, np.divide(source.shape, shape).tolist()))
    return placement.with_voxel_size(size) if size and not placement.raw.has_pixel_size else placement


def _sampled_rows(grid: BlockGrid, source: Source, near_tissue: NDArray[np.bool_]) -> Iterator[list[bool]]:
    """Yield, for rows of tiles throughout a volume, whether each tile near tissue has any content."""
    depth, height, width = source.shape
    # The (begin, end) of each tile, scaled from the restored grid to the pixels of the source.
    rows = grid.y.supports * height // grid.y.length
    columns = grid.x.supports * width // grid.x.length
    affordable_rows = ceil(MAX_SAMPLED_PIXELS * grid.y.count / (height * width))
    for number in range(min(MAX_SAMPLED_ROWS, affordable_rows)):
        # A low-discrepancy sequence over (z, y), which starts at the centre.
        position = (0.5 + number * SILVER_RATIO_STEP) % 1  # along z, as a fraction of the depth
        row = int((0.5 + number * GOLDEN_RATIO_STEP) % 1 * grid.y.count)
        z = int(position * depth)
        selected = near_tissue[int(position * grid.z.gaps), row]
        if selected.any() and z not in source.missing:
            pixels = source.read(z, z + 1, slice(*rows[row].tolist()), slice(0, width))
            yield [uniform_value(pixels[..., begin:end]) is None for begin, end in columns[selected]]
