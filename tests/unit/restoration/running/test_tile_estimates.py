"""What happens to a tile before and after its networks, which are replaced by simple formulas here."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import simulated
import tifffile
import torch
from made_up_plans import DENOISING, GivenStatistics, plan_for, tissue, volume_of

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Sampler, Tiling
from emdiffuse.core.batch import Batch, cubic_interpolation, plain_estimate
from emdiffuse.core.tiles import Tile
from emdiffuse.decision.steps import FillGaps
from emdiffuse.imaging.mirroring import Annotations
from emdiffuse.restoration.corrections import denoising
from emdiffuse.restoration.corrections.denoising import NoisyStack
from emdiffuse.restoration.corrections.filled_in import interpolation_error
from emdiffuse.restoration.inputs.views import NetworkView, restore_in_views
from emdiffuse.restoration.running import gaps, images
from emdiffuse.restoration.running.inference import TileRunner
from emdiffuse.restoration.running.prepared import SliceCache, SliceSource
from emdiffuse.stores.volume import open_volume

VALUES = tissue(6, 16, 48)
SEEN = torch.from_numpy(VALUES[..., 16:]) / 100 - 1.2
"""The slices of the second column of tiles, in network units."""
MAP = {"uncertainty": True}
CPU = torch.device("cpu")

pytestmark = pytest.mark.usefixtures("without_bound")


def assert_close(actual, expected):
    np.testing.assert_allclose(actual, np.broadcast_to(expected, actual.shape), atol=1e-5)


def between(slices, positions=(0.25, 0.5, 0.75)):
    return torch.stack([torch.lerp(*slices, position) for position in positions])


class Model:
    """Adds 0.1 to the interpolated slices or to the image, with a deviation of 0.03."""

    device = working_device = CPU

    def __init__(self, **description):
        flags = ("sees_removed", "corrects_slices", "prefers_scans_along_rows", "mean_only")
        defaults = {"input_noise": None, "native": False, "keeps_texture": False, "context": 0, "scale": 1}
        self.description = SimpleNamespace(**dict.fromkeys(flags, False) | defaults | description)
        self.description.gives_mean = lambda sampler: False
        self.calls = []

    def restore(self, batch, sampler, noise, mean=None):
        self.calls.append(SimpleNamespace(batch=batch, sampler=sampler, noise=noise, mean=mean))
        values = plain_estimate(batch.condition, batch.positions) + 0.1
        return values, torch.full_like(values, 0.03)


class Denoiser(Model):
    """Halves a slice, with an error of 0.04. Its samples are a quarter of the slice, and spread by 0.12."""

    uncertainty = True

    def restore(self, batch, sampler, noise, mean=None):
        values, deviation = (batch.condition / 4, 0.12) if sampler.draws else (batch.condition / 2, 0.04)
        return values, torch.full_like(values, deviation)


def source(volume=None, model=None, **fields):
    volume = volume or volume_of(VALUES)
    plan = plan_for(volume, **fields)
    made = SliceSource(plan, volume, Model(**model or {}), SliceCache(plan.grid, 1))
    made.denoiser = Denoiser(draws_residuals=True) if plan.denoiser else made.model
    made.typical_cell = lambda *_: None  # without the bound, no probes are needed
    made.denoiser_description = made.model.description
    return made


def estimate(source, gap=1, batch_size=1, column=1):
    restore = images.restore_images if source.plan.images else gaps.restore_gaps
    (result,) = restore(source, [source.read(Tile(gap, 0, column))], batch_size)
    return result


@pytest.mark.parametrize("batch_size", [1, 3])
def test_thick_slices_are_filled_at_the_centres_of_their_parts_in_any_batch(batch_size):
    made = source(volume_of(VALUES, thickness=0.5))
    values, deviation = estimate(made, batch_size=batch_size)
    assert_close(values, between(SEEN[1:3], (1 / 8, 3 / 8, 5 / 8, 7 / 8)) + 0.1)
    assert_close(deviation, 0.03)
    batch = made.model.calls[0].batch
    assert batch.factor.tolist() == [4] * batch_size and batch.thickness.tolist() == [0.5] * batch_size


def test_tiles_share_their_noise_where_they_overlap_but_gaps_and_seeds_do_not():
    def noise(gap=1, column=1, seed=7):
        made = source(sampler={"seed": seed})
        estimate(made, gap, column=column)
        return made.model.calls[0].noise(0, 0)

    assert noise(column=0)[..., 16:].equal(noise()[..., :16])
    assert not noise(gap=2).equal(noise()) and not noise(seed=8).equal(noise())


def test_imported_network_works_in_the_published_range():
    made = source(published_range=True)
    values, deviation = estimate(made, batch_size=2)
    assert_close(made.model.calls[0].batch.condition, VALUES[:4, :, 16:] / 127.5 - 1)
    assert_close(values, between(SEEN[1:3]) + 0.1275)
    assert_close(deviation, 0.03 * 1.275)


@pytest.mark.parametrize(("inverted", "added"), [((0, 1, 0, 0, 0, 0), -0.1), ((1, 0.5, 1, 1, 1, 1), 0.1)])
def test_slice_before_a_gap_decides_whether_it_is_inverted(inverted, added):
    assert_close(estimate(source(inverted=inverted)).values, between(SEEN[1:3]) + added)


@pytest.mark.parametrize(("along_columns", "prefers_rows"), [(True, True), (True, False), (False, True)])
@pytest.mark.parametrize("of_images", [False, True])
def test_scan_along_columns_is_transposed_for_a_model_that_prefers_rows(
    along_columns, prefers_rows, of_images
):
    # The detector smears the noise along a scan line; here all pixels of a column are equal.
    values = VALUES[:, :1].repeat(16, axis=1) if along_columns else VALUES
    made = source(volume_of(values), {"prefers_scans_along_rows": prefers_rows}, images=of_images)
    restored, deviation = estimate(made)
    seen = torch.from_numpy(values[1:3, :, 16:]) / 100 - 1.2
    assert_close(restored, (seen[:1] if of_images else between(seen)) + 0.1)
    assert deviation.shape == restored.shape
    assert made.model.calls[0].batch.shape[2:] == ((32, 16) if along_columns and prefers_rows else (16, 32))


def test_each_tile_of_a_batch_gets_the_result_of_its_view():
    def restore(batch, noise):
        return batch.condition + 1, batch.condition + 10

    batch = Batch.of_images(torch.tensor([2.0, 5.0]).reshape(2, 1, 1, 1))
    results = restore_in_views(restore, batch, None, [NetworkView(), NetworkView(inverted=True)])
    assert [part.ravel().tolist() for part in results] == [[3, 4], [12, 5]]


def test_network_works_in_the_local_range_of_a_tile():
    """The tissue spans 70 to 170, which is half of the range of its slices."""
    statistics = GivenStatistics((6, 1, 1), low=70, high=170, tissue=1)
    volume = replace(volume_of(VALUES), record=statistics)
    made = source(volume, by_cell=True)
    assert_close(estimate(made).values, between(SEEN[1:3]) + 0.1 / 2)
    assert_close(made.model.calls[0].batch.condition, 2 * SEEN[:4])
    assert source(volume, by_cell=True, published_range=True).read(Tile(1, 0, 1)).exposure is None


@pytest.mark.parametrize(
    ("denoised", "batch_size", "input_noise", "channels"),
    [(0, 1, None, 4), (0, 2, None, 8), (1, 1, None, 8), (1, 1, 0.1, 4)],
)
def test_network_also_sees_what_a_shipped_denoiser_removed(denoised, batch_size, input_noise, channels):
    model = {"sees_removed": True, "input_noise": input_noise}
    made = source(model=model, denoiser="n", denoised=(0, 0, denoised, 0, 0, 0))
    estimate(made, batch_size=batch_size)
    removed = SEEN[:4] * torch.tensor([0, 0, denoised / 2, 0])[:, None, None]
    assert_close(made.model.calls[0].batch.condition, torch.cat([SEEN[:4] - removed, removed])[:channels])


@pytest.mark.parametrize(("sees_removed", "errors"), [(False, [0.03, 0.02, 0.01]), (True, [0, 0, 0])])
def test_error_of_denoising_enters_the_map_unless_the_network_knows_it(sees_removed, errors):
    made = source(
        model={"sees_removed": sees_removed}, sampler=MAP, denoiser="n", denoised=(0, 1, 0, 0, 0, 0)
    )
    assert_close(estimate(made).deviation, np.hypot(0.03, errors)[:, None, None])


@pytest.mark.parametrize(
    ("keys", "weight", "calls"),
    [
        ({}, 0, 0),
        ({"blended": True}, gaps.NETWORK_WEIGHT, 1),
        ({"sampler": MAP}, 0, 1),
        ({"sampler": {"steps": 2}}, 0, 1),
    ],
)
def test_narrow_gap_is_interpolated_by_cubics(keys, weight, calls):
    made = source(volume_of(VALUES, spacing=15), filling=FillGaps(narrow_gaps=True), **keys)
    cubic = cubic_interpolation(Batch.of_gaps(SEEN[None, :4], torch.tensor([1 / 3]), 1.5))[0]
    assert_close(estimate(made).values, torch.lerp(cubic, between(SEEN[1:3], [1 / 3]) + 0.1, weight))
    assert len(made.model.calls) == calls


@pytest.mark.parametrize(
    ("replaced", "sampler", "mean_only", "factor", "error"),
    [
        (1, MAP, False, 0.5, 0.04),
        (0, MAP, False, 0.5, 0),
        (0.75, MAP, False, 0.625, np.hypot(0.04, SEEN[4:].numpy() / 8)),
        (0.5, {"steps": 4, "samples": 2}, False, 0.625, 0.06),
        (1, {"steps": 4, "samples": 2}, True, 0.5, 0),
        (1, {}, False, 0.5, 0),
    ],
)
def test_last_gap_holds_both_of_its_denoised_slices(replaced, sampler, mean_only, factor, error):
    made = source(model={"mean_only": mean_only}, sampler=sampler, replaced=replaced, **DENOISING)
    values, deviation = estimate(made, gap=4)
    assert_close(values[::4], factor * SEEN[4:])
    assert_close(values[1:4], between(SEEN[4:] / 2) + 0.1)
    assert_close(deviation[::4], error)


def test_clean_part_of_a_denoised_slice_has_no_error():
    noise = [5, 0.4, 0.4, 0.4]
    statistics = GivenStatistics((3, 1, 4), tissue=1, contrast=10, noise=noise, grain=noise)
    volume = replace(volume_of(tissue(3, 16, 1024)), record=statistics)
    made = source(volume, sampler=MAP, by_cell=True, replaced=0.25, tiling=Tiling(tile=1024), **DENOISING)
    deviation = estimate(made, column=0).deviation[0]
    assert_close(deviation[:, :256], 0.04)
    assert_close(deviation[:, 768:], 0)


def test_gap_without_generated_slices_needs_no_network():
    made = source(volume_of(VALUES, spacing=10), replaced=1.0, **DENOISING)
    assert_close(estimate(made).values, SEEN[1:2] / 2)
    assert not made.model.calls


def test_local_flicker_is_hidden_from_the_network_and_put_back(tmp_path):
    """All slices show the same tissue, but the last quarter of slice 3 is brighter."""
    values = simulated.with_noise(np.tile(simulated.tissue()[30, :16, :128], (7, 1, 8)), 2).astype(np.float32)
    values[3, :, -256:] += 25
    tifffile.imwrite(tmp_path / "a.tif", values, photometric="minisblack")
    acquire(tmp_path / "a.tif", (40, 10, 10), tmp_path / "a.ome.zarr", "a")
    volume = open_volume(tmp_path / "a.ome.zarr")

    def result(**keys):
        """Return the brightness of slice 3 and of the gap after it, and how slice 3 jumps for the network."""
        made = source(volume, denoised=0.0, **DENOISING | keys)
        brightness = estimate(made, gap=3, column=60).values.mean((1, 2))
        seen = made.model.calls[0].batch.condition[0].mean((1, 2))
        return brightness, seen[1] - seen[2]

    measured, jump = result()
    kept, seen_jump = result(by_cell=True)
    steady, _ = result(by_cell=True, trust=0.0)
    weakened, _ = result(by_cell=True, trust=0.0, filling=FillGaps(removed_flicker=0.25))
    assert abs(seen_jump) < 0.2 * jump
    assert_close(kept[0], measured[0])
    assert_close(weakened, torch.lerp(kept, steady, 0.25))
    np.testing.assert_allclose((kept - steady) / jump, [1, 0.75, 0.5, 0.25], atol=0.1)


def test_unmeasured_pixels_are_filled_from_the_adjacent_slices():
    values = tissue(6, 32, 48)
    values[1, :, -8:] = 0  # padding
    volume = volume_of(values)
    made = source(replace(volume, annotations=Annotations(values, volume.valid)))
    estimate(made)
    expected = values[:4, :, 16:] / 100 - 1.2
    expected[1, :, -8:] = expected[[0, 2], :, -8:].mean(0)
    assert_close(made.model.calls[0].batch.condition, expected)


@pytest.mark.parametrize("sampler", [{}, MAP])
def test_missing_image_is_interpolated_between_the_restored_ones(sampler):
    made = source(volume_of(VALUES, missing=(2, 3, 5)), images=True, sampler=sampler)
    values, deviation = estimate(made, gap=2)
    assert_close(values, between(SEEN[[1, 4]], [1 / 3]) + 0.1)
    assert_close(deviation, np.hypot(0.03, interpolation_error(SEEN[1], SEEN[4]).numpy()) if sampler else 0)
    assert_close(estimate(made, gap=5).values, SEEN[4] + 0.1)


NOISY = NoisyStack(SEEN[:1], None, None)


def denoised_by(model, **sampler):
    return denoising.restore_with_neighbours(model, NOISY, Sampler(**sampler), None)


class SamplingModel(Model):
    """Its samples, which take several steps, lie 0.05 above its mean."""

    def restore(self, batch, sampler, noise, mean=None):
        values, deviation = super().restore(batch, sampler, noise, mean)
        return values + 0.05 * (sampler.steps > 1), deviation


@pytest.mark.parametrize(
    ("draws_residuals", "sampler", "detail", "error"),
    [
        (False, {"steps": 1}, 0, 0),
        (False, {"steps": 4, "samples": 2}, 0, 0.03),
        (False, {"steps": 4, "texture": 0.5}, 0.05, 0.03),
        (False, {"steps": 4, "sharpen": 0.5}, 0.05, 0.03),
        (True, {"steps": 4}, 0.05, 0.03),
    ],
)
def test_sampler_adds_its_detail_to_the_denoised_slice(draws_residuals, sampler, detail, error):
    values, deviation = denoised_by(SamplingModel(draws_residuals=draws_residuals), **sampler)
    assert_close(values, SEEN[0] + 0.1 + detail)
    assert_close(deviation, error)


def test_partly_denoised_slice_counts_its_remaining_noise_as_error():
    """Of the 0.1 that the network removes, 0.04 is left; independent errors add up in their squares."""
    model = Model(draws_residuals=True)
    model.uncertainty = True
    image, error, _ = denoising.denoise_partially(model, NOISY, torch.tensor(0.6), uncertainty=True)
    assert_close(image, SEEN[0] + 0.06)
    assert_close(error, np.hypot(0.03, 0.04))


@pytest.mark.parametrize(("asked", "has_head"), [(True, False), (False, True)])
def test_error_of_denoising_needs_a_request_and_a_network_that_predicts_it(asked, has_head):
    model = Model()
    model.uncertainty = has_head
    _, error, _ = denoising.denoise_partially(model, NOISY, torch.tensor(0.6), asked)
    assert not error.any()


def test_single_slice_is_denoised_alone():
    model = Model()
    denoised, average, fraction = denoising.fuse_tensors(model, SEEN[:1])
    assert_close(torch.stack([denoised - 0.1, average]), SEEN[0])
    assert fraction == 0 and model.calls[0].sampler == Sampler(steps=1)


def test_tile_is_cropped_to_its_support_and_weighted_by_its_window():
    made = source(sampler=MAP)
    ((box, values),) = TileRunner(made, 1).restore([made.read(Tile(1, 0, 1))])
    window = torch.from_numpy(made.grid.x.window(1))
    assert box == np.s_[5:8, 0:16, 20:48]
    assert_close(values[0], (between(SEEN[1:3])[..., 4:] + 0.1) * window)
    assert_close(values[1], 0.03 * window)
