"""A model that tells which tiles it was asked for."""

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import tiles_in_box
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.particles import find_particles
from emdiffuse.restoration.inputs.conditions import read_condition
from emdiffuse.stores.grids import whole_box


class AnySampler(ModelDescription):
    """Describes a model that accepts any sampler, and takes two evaluations for a tile."""

    def calls(self, sampler):
        return 2


class WatchedModel:
    """The model `linear`, which recognises the tiles of a plan by their pixels, and lists them as `computed`.

    Its uncertainty is a tenth of the intensity, in the range of `made_up_plans`. A tile with particles, such
    as tissue beside very even resin, is restored a second time without them; that pass is not listed.
    """

    def __init__(self, plan, volume):
        self.linear = RestorationModel.load(model_folder("linear"))
        self.description = AnySampler.model_construct(**dict(self.linear.description))
        self.computed = []
        self.tile_of_pixels = {}
        self.with_particles = set()
        grid = plan.grid
        for tile in tiles_in_box(grid, whole_box(plan.shape)):
            origin = (grid.y.starts[tile.row], grid.x.starts[tile.column])
            pixels = read_condition(volume, grid.z.around(tile.gap), origin, (grid.y.tile, grid.x.tile))
            self.tile_of_pixels[pixels.tobytes()] = tile
            if any(find_particles(image, self.linear.device) for image in pixels):
                self.with_particles.add(tile)

    def __getattr__(self, name):
        return getattr(self.linear, name)

    def restore(self, batch, sampler, noise, mean=None):
        if (tile := self.tile_of_pixels.get(batch.condition.numpy().tobytes())) is not None:
            self.computed.append(tile)
        else:
            assert self.with_particles.intersection(self.computed), "these pixels belong to no tile"
        values, _ = self.linear.restore(batch, sampler.but(uncertainty=False), noise, mean)
        return values, (values + 1.2) / 10
