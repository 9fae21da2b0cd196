"""Held-out pairs: their selection, and the registration of the truth onto the input."""

from itertools import product

import numpy as np
import pytest
import tifffile
from scipy import ndimage

from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.acquisition.pairs.layouts import find_fields
from emdiffuse.config import Alignment, Config
from emdiffuse.config.settings import parse
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.registration.pairs.split import split_pairs
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.volume import open_volume


@pytest.mark.slow
@pytest.mark.parametrize("scale", [1, 2])
def test_truth_is_registered_onto_an_untouched_input(specimen, tmp_path, scale):
    tissue = ndimage.zoom(ndimage.gaussian_filter(specimen[0], 1), scale, order=3)
    field, side = np.s_[20 * scale : 148 * scale, 20 * scale : 148 * scale], 128
    coarse = tissue[field].reshape(side, scale, side, scale).mean((1, 3))
    noisy = np.clip(coarse + np.random.default_rng(0).normal(0, 8, coarse.shape), 0, 255).astype(np.uint8)
    darker = (np.roll(ndimage.rotate(tissue, 1.5, reshape=False), (5, -3), (0, 1)) * 0.8).astype(np.uint8)
    unrelated = np.random.default_rng(1).integers(0, 255, darker.shape, np.uint8)
    (scans := tmp_path / "scans").mkdir()
    for name, clean in (("a", unrelated), ("b", darker)):
        tifffile.imwrite(scans / f"noisy_{name}.tif", noisy)
        tifffile.imwrite(scans / f"clean_{name}.tif", clean[field])
    store, *outputs = (tmp_path / f"{name}.ome.zarr" for name in ("pairs", "input", "truth"))
    acquire_pairs(str(scans), (5, 5, 5), store, "p")
    split_pairs(store, Alignment(equal_brightness=True), *outputs)
    inputs, truth = map(open_volume, outputs)
    np.testing.assert_array_equal(inputs.array[:, :, :], noisy[None])
    assert truth.facts.alignment["pairs"] == ["b"] and inputs.voxel_size[2] == scale * truth.voxel_size[2]
    top, bottom, left, right = truth.facts.overlap
    assert 0.8 < (bottom - top) * (right - left) / (side * scale) ** 2 < 0.97
    error = (truth.array[:, :, :][0].astype(float) - tissue[field])[top:bottom, left:right]
    assert np.sqrt(np.mean(error**2)) < 2.5


@pytest.mark.slow
def test_evaluation_has_a_row_for_each_named_pair(specimen, image_models, tmp_path):
    (scans := tmp_path / "scans").mkdir()
    for z, (name, sigma) in enumerate({"axon": 5, "soma": 20}.items()):
        clean = specimen[10 * z, :64, :64]
        noisy = np.random.default_rng(z).normal(clean, sigma).clip(0, 255).astype(np.uint8)
        tifffile.imwrite(scans / f"noisy_{name}.tif", noisy)
        tifffile.imwrite(scans / f"clean_{name}.tif", clean)
    store, scan, truth, restored = (tmp_path / f"{name}.ome.zarr" for name in "abcd")
    acquire_pairs(str(scans), (5, 5, 5), store, "p")
    split_pairs(store, Alignment(method="check"), scan, truth)
    enhance(scan, restored, Enhancement(image_models / "emdiffuse-n"))
    result = evaluate(restored, scan, truth, tmp_path / "scores.json")
    axon, soma = result["images"]
    assert (axon["name"], soma["name"]) == ("axon", "soma")
    assert axon["input_psnr"] - soma["input_psnr"] == pytest.approx(20 * np.log10(4), abs=1)
    for method, measure in product(("input", "restored"), ("psnr", "ssim")):
        mean = (axon[f"{method}_{measure}"] + soma[f"{method}_{measure}"]) / 2
        assert mean == pytest.approx(result["methods"][method]["xy"][measure]["mean"], abs=0.01)


def test_selection_takes_names_specimens_and_patterns(tmp_path):
    for name in ("cell_1/low/0", "cell_1/high/0", "cell_10/low/0"):
        (tmp_path / name).parent.mkdir(parents=True)
        for role in ("wf", "gt"):
            (tmp_path / name).with_name(f"{role}_0.tif").touch()

    def names(**selection):
        return [pair.name for pair in find_fields(tmp_path).select(selection, tmp_path).pairs]

    assert names(without=["cell_1"]) == ["cell_10/low/0"]
    assert names(only=["*/low/*"], without=["cell_10/low/0"]) == ["cell_1/low/0"]
    with pytest.raises(DataError, match=r"`pairs\.only`.*'cell_2'"):
        names(only=["cell_2"])
    with pytest.raises(DataError, match=r"`pairs\.without` leaves"):
        names(without=["*"])


@pytest.mark.parametrize("dataset", ["training", "copy"])
def test_training_pairs_are_not_evaluated(dataset):
    pairs = {"pairs": {"folder": "pairs"}, "voxel_size": {"z": 5, "y": 5, "x": 5}}
    config = {
        "datasets": {"training": pairs, "copy": pairs},
        "models": {"m": {"task": "emdiffuse-n", "datasets": ["training"]}},
        "restorations": [{"dataset": dataset, "model": "m"}],
    }
    with pytest.raises(ConfigError, match=r"`pairs\.without`"):
        parse(Config, config)
