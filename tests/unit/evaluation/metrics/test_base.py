"""The scores that metrics sum over many small blocks, against each plane or tile measured at once."""

from fractions import Fraction
from itertools import product

import numpy as np
import pytest
from evaluating import score_planes, tissue
from numpy.testing import assert_allclose
from scipy.ndimage import gaussian_filter
from skimage.metrics import normalized_root_mse, peak_signal_noise_ratio, structural_similarity

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import blocks, metrics
from emdiffuse.evaluation.blocks import BlockLayout
from emdiffuse.evaluation.metrics import MEASURES, METRICS, Piece, Setting
from emdiffuse.evaluation.metrics.continuity import SliceContinuity
from emdiffuse.evaluation.metrics.features import FeatureSimilarity
from emdiffuse.evaluation.metrics.fidelity import Fidelity
from emdiffuse.evaluation.metrics.similarity import StructuralSimilarity
from emdiffuse.evaluation.metrics.spectral import FourierResolution
from emdiffuse.evaluation.metrics.structures import StructureOverlap, segment_structures

WANG = {"gaussian_weights": True, "sigma": 1.5, "use_sample_covariance": False}
GRIDS = {
    "thin": (SliceGrid(5, Fraction(3)), [1, 2, 4, 5, 7, 8, 10, 11]),
    "thick": (SliceGrid(4, Fraction(3), thickness=Fraction(1)), list(range(12))),
    "fractional": (SliceGrid(6, Fraction(5, 2)), [1, 2, 3, 4, 6, 7, 8, 9, 11, 12]),
    "missing": (SliceGrid(7, Fraction(2), missing=(2,)), [1, 3, 4, 5, 7, 9, 11]),
    "images": (ImageStack(7), list(range(7))),
}
"""Grids that span several blocks, each with its generated slices."""
INTENSITIES = [
    (np.uint8, 0, 255),
    (np.int16, -30_000, 801),
    (np.uint32, 2**30 + 1, 1001),
    (np.float64, 1000.3, 0.01),
]
"""Data types, each with the lowest intensity and the range; all but the first lie far from zero."""
TILES = list(product([slice(0, 23), slice(23, 47)], [slice(0, 26), slice(26, 53)]))
"""The tiles of a plane of 47 x 53 pixels in blocks of up to 27 pixels a side."""


@pytest.fixture(autouse=True)
def _small_blocks(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 27)
    monkeypatch.setattr(blocks, "MAX_BLOCK_DEPTH", 6)


def pair(shape, dtype=np.uint8, low=0, data_range=255):
    """Return a darker, noisy copy of some tissue, and that tissue."""
    truth = tissue(shape)
    image = 0.7 * truth + 0.2 * tissue(shape, seed=1)
    return [(low + values / 255 * data_range).astype(dtype) for values in (image, truth)]


def at(slices, length, score):
    """Return the score of each of the given slices, and NaN for the others."""
    return [score(z) if z in slices else np.nan for z in range(length)]


def planes(axis, *volumes):
    return zip(*(np.moveaxis(volume, axis, 0) for volume in volumes), strict=True)


@pytest.mark.parametrize(("dtype", "centre"), [(np.uint16, 151), (np.float32, 150.75)])
def test_pieces_give_custom_metrics_the_counted_planes(dtype, centre):
    layout = BlockLayout(SliceGrid(5, Fraction(3)), (13, 47, 53))
    volume = tissue(layout.shape).astype(dtype)
    setting = Setting(data_range=101.5, low=100, whole=dtype == np.uint16, voxel=10, lengths=layout.lengths)
    *_, block = layout.blocks()
    piece = Piece(volume[block.box], block, setting)
    assert setting.centre == centre
    assert_allclose(piece.planes, volume[[7, 8, 10, 11], 23:, 26:].astype(np.float32) - centre, strict=True)
    assert_allclose(piece.plane(2), volume[10, 23:, 26:], strict=True)
    assert piece.planes is piece.planes, "derived values are computed once"


@pytest.mark.each_value_once
@pytest.mark.parametrize("kind", GRIDS)
@pytest.mark.parametrize(("dtype", "low", "data_range"), INTENSITIES)
def test_psnr_and_nrmse_agree_with_scikit_image(kind, dtype, low, data_range):
    grid, generated = GRIDS[kind]
    image, truth = pair((grid.length, 29, 56), dtype, low, data_range)
    scores = score_planes([Fidelity], image, truth, grid, low=low, data_range=data_range)
    image, truth = image.astype(float), truth.astype(float)

    def psnr(a, b):
        return peak_signal_noise_ratio(b, a, data_range=data_range)

    expected = at(generated, grid.length, lambda z: normalized_root_mse(truth[z], image[z]))
    assert_allclose(scores["xy"]["nrmse"], expected, rtol=1e-6)
    expected = at(generated, grid.length, lambda z: psnr(image[z], truth[z]))
    assert_allclose(scores.pop("xy")["psnr"], expected, rtol=1e-6)
    if kind != "images":
        for name, axis in (("xz", 1), ("yz", 2)):
            expected = [psnr(a, b) for a, b in planes(axis, image[generated], truth[generated])]
            assert_allclose(scores.pop(name)["psnr"], expected, rtol=1e-6)
    assert not scores


def test_fitted_psnr_is_that_of_the_best_straight_line():
    image, truth = pair((3, 29, 31))
    image[1] = 255 - image[1]
    image[2] = 40
    expected = []
    for a, b in planes(0, image, truth):
        design = np.column_stack([a.ravel(), np.ones(a.size)])
        fitted = design @ np.linalg.lstsq(design, b.ravel(), rcond=None)[0]
        expected.append(peak_signal_noise_ratio(b.ravel().astype(float), fitted, data_range=255))
    scores = score_planes([Fidelity], image, truth, ImageStack(3))
    assert_allclose(scores["xy"]["psnr_fitted"], expected, rtol=1e-9)


@pytest.mark.filterwarnings("error")
def test_images_without_error_have_an_infinite_psnr():
    truth = tissue((6, 9, 11)) // 4
    same = score_planes([Fidelity], truth, truth, ImageStack(6))["xy"]
    assert same["psnr"].tolist() == [np.inf] * 6
    assert same["nrmse"].tolist() == [0] * 6
    stretched = score_planes([Fidelity], 3 * truth + 7, truth, ImageStack(6))["xy"]
    assert (stretched["psnr_fitted"] > 120).all(), "rounding must not make the error negative"


@pytest.mark.filterwarnings("error")
def test_nrmse_of_a_black_truth_is_undefined():
    """An infinite score would be reported as identical to the truth."""
    truth = np.zeros((2, 4, 5), np.uint8)
    image = truth.copy()
    image[1] = 9
    assert np.isnan(score_planes([Fidelity], image, truth, ImageStack(2))["xy"]["nrmse"]).all()


@pytest.mark.each_value_once
@pytest.mark.parametrize("kind", GRIDS)
@pytest.mark.parametrize(("dtype", "low", "data_range"), [(np.uint8, 0, 255), (np.float32, -0.4, 1.5)])
def test_ssim_agrees_with_scikit_image(monkeypatch, kind, dtype, low, data_range):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 13)
    grid, generated = GRIDS[kind]
    image, truth = pair((grid.length, 14, 27), dtype, low, data_range)
    image = np.asfortranarray(image)  # as a transposed volume has it
    scores = score_planes([StructuralSimilarity], image, truth, grid, low=low, data_range=data_range)

    def similarity(a, b):
        return structural_similarity(a, b, data_range=data_range, full=True, **WANG)[1]

    expected = at(generated, grid.length, lambda z: similarity(image[z], truth[z])[5:-5, 5:-5].mean())
    assert_allclose(scores.pop("xy")["ssim"], expected, atol=1e-5)
    if kind != "images":
        for name, axis in (("xz", 1), ("yz", 2)):
            expected = [similarity(a, b)[generated, 5:-5].mean() for a, b in planes(axis, image, truth)]
            assert_allclose(scores.pop(name)["ssim"], expected, atol=1e-5)
    assert not scores


def test_ssim_leaves_out_blocks_that_hold_no_whole_window(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 4)
    image, truth = pair((1, 12, 15))
    scores = score_planes([StructuralSimilarity], image, truth, ImageStack(1))
    expected = structural_similarity(image[0], truth[0], data_range=255, **WANG)
    assert_allclose(scores["xy"]["ssim"], [expected], atol=1e-5)


def test_ms_ssim_is_the_mean_of_the_tiles_by_area():
    grid, generated = GRIDS["thin"]
    image, truth = pair((grid.length, 47, 53))

    def mean_of_tiles(z):
        values = [metrics.ms_ssim(image[z][tile], truth[z][tile], 255) for tile in TILES]
        return np.average(values, weights=[truth[z][tile].size for tile in TILES])

    scores = score_planes([StructuralSimilarity], image, truth, grid)
    assert_allclose(scores["xy"]["ms_ssim"], at(generated, grid.length, mean_of_tiles), atol=1e-6)


def test_costly_metrics_pool_the_tiles_of_one_slice_per_gap(monkeypatch):
    monkeypatch.setattr(blocks, "MIN_COSTLY_VOXELS", 1)
    grid = SliceGrid(4, Fraction(3))
    image, truth = pair((10, 47, 53), np.uint16, 0, 3000)
    scores = score_planes(
        [FeatureSimilarity, StructureOverlap], image, truth, grid, data_range=3000, voxel=25
    )["xy"]
    (measured,) = np.nonzero(np.isfinite(scores["fsim"]))
    assert (measured // 3).tolist() == [0, 1, 2]

    expected = {name: np.full(10, np.nan) for name in ("fsim", "membranes_iou", "dark_iou")}
    for z in measured:
        tiles = [(image[z][tile], truth[z][tile]) for tile in TILES]
        # FSIM weights each pixel by the larger of its two phase congruencies.
        weights = [np.maximum(*(metrics.phase_congruency(plane) for plane in tile)).sum() for tile in tiles]
        expected["fsim"][z] = np.average([metrics.fsim(*tile, 3000) for tile in tiles], weights=weights)
        for name in ("membranes", "dark"):
            masks = [[segment_structures(plane, 25)[name].ravel() for plane in tile] for tile in tiles]
            ours, true = np.concatenate(masks, axis=1)
            expected[f"{name}_iou"][z] = (ours & true).sum() / (ours | true).sum()
    assert scores.keys() == expected.keys()
    for name, values in expected.items():
        assert_allclose(scores[name], values, rtol=1e-5, err_msg=name)


@pytest.mark.parametrize("kind", ["thin", "images"])
def test_fourier_metrics_pool_the_spectra_of_the_tiles(kind):
    grid, generated = GRIDS[kind]
    truth = gaussian_filter(tissue((grid.length, 47, 53)).astype(float), 1.2)
    image = truth + np.random.default_rng(1).normal(0, 3, truth.shape)
    scores = score_planes([FourierResolution], image, truth, grid, voxel=7)

    def rings(box):
        return metrics.ring_sums(metrics.spectrum(image[box]), metrics.spectrum(truth[box]), truth[box].shape)

    def rings_of_slice(z):
        return sum(rings((z, *tile)) for tile in TILES)

    def fine_detail(plane):
        tiles = [plane[tile] for tile in TILES]
        return sum(
            tile.size * metrics.high_frequency_power(metrics.spectrum(tile), tile.shape) for tile in tiles
        )

    expected = {
        "frc_resolution": lambda z: 7 * metrics.correlation_resolution(rings_of_slice(z)),
        "decorrelation_resolution": lambda z: 7 * metrics.decorrelation_resolution(rings_of_slice(z)),
        "high_frequency_ratio": lambda z: fine_detail(image[z]) / fine_detail(truth[z]),
    }
    in_planes = scores.pop("xy")
    assert in_planes.keys() == expected.keys()
    for name, score in expected.items():
        assert np.isfinite(in_planes[name][generated]).all()
        assert_allclose(in_planes[name], at(generated, grid.length, score), rtol=1e-4, err_msg=name)
    if kind != "images":
        boxes = [(layer, *tile) for layer in (slice(0, 6), slice(6, 13)) for tile in TILES]
        shells = [7 * metrics.correlation_resolution(rings(box)) for box in boxes]
        assert min(shells) > 14, "coarser than the limit of two voxels, at which all would be equal"
        assert_allclose(scores.pop("xyz")["fsc_resolution"], shells, rtol=1e-4)
    assert not scores


@pytest.mark.parametrize("kind", ["thin", "thick", "fractional", "missing"])
def test_each_step_between_slices_counts_once(kind):
    grid, generated = GRIDS[kind]
    image, truth = pair((grid.length, 29, 31))
    steps = np.abs(np.diff(np.array([image, truth], float), axis=1)).sum(axis=(2, 3))
    sums = {name: np.zeros((2, grid.length)) for name in ("step_ratio", "real_step_ratio")}
    for z in range(grid.length - 1):
        ends = [end for end in (z, z + 1) if end in generated]
        name = "step_ratio" if len(ends) == 2 else "real_step_ratio"
        sums[name][:, ends[-1]] += steps[:, z]

    scores = score_planes([SliceContinuity], image, truth, grid)["xy"]
    for name, (ours, true) in sums.items():
        with np.errstate(invalid="ignore"):
            assert_allclose(scores[name], ours / true, rtol=1e-12, err_msg=name)


def test_sampled_blocks_are_scored_as_separate_volumes(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCKS", 5)
    grid, generated = GRIDS["thin"]
    image, truth = pair((grid.length, 29, 56))
    scores = score_planes([Fidelity], image, truth, grid)
    expected = {"xy": [], "xz": [], "yz": []}
    for box in BlockLayout(grid, truth.shape).measured_boxes:
        is_generated = np.isin(np.r_[box[0]], generated)
        errors = (image[box] - truth[box].astype(float)) ** 2
        expected["xy"].extend(np.where(is_generated, errors.mean(axis=(1, 2)), np.nan))
        expected["xz"].extend(errors[is_generated].mean(axis=(0, 2)))
        expected["yz"].extend(errors[is_generated].mean(axis=(0, 1)))
    for name, errors in expected.items():
        assert_allclose(scores[name]["psnr"], 10 * np.log10(255**2 / np.array(errors)), rtol=1e-6)


@pytest.mark.parametrize(
    ("grid", "absent"),
    [
        (SliceGrid(2, Fraction(3)), {"psnr_fitted"}),
        (ImageStack(1), {"step_ratio", "real_step_ratio", "fsc_resolution"}),
    ],
)
def test_columns_say_whether_higher_is_better(monkeypatch, grid, absent):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 64)
    truth = gaussian_filter(tissue((grid.length, 36, 40)).astype(float), 1)
    noise = np.random.default_rng(1).normal(size=truth.shape)

    def means(sigma):
        scores = score_planes(METRICS, truth + sigma * noise, truth, grid, voxel=25)
        columns = scores["xy"] | scores.get("xyz", {})
        return {name: np.ma.masked_invalid(values).mean() for name, values in columns.items()}

    good, bad = means(sigma=1), means(sigma=25)
    assert MEASURES.keys() - good.keys() == absent | {"lpips", "frc_ratio"}
    for name in good:
        # Neither more nor less than the truth is better, and noise can pass for resolution.
        is_neutral = "truth = 1" in MEASURES[name].heading or name == "decorrelation_resolution"
        assert MEASURES[name].better == (0 if is_neutral else np.sign(good[name] - bad[name])), name
    assert MEASURES["frc_ratio"].better == MEASURES["frc_resolution"].better
