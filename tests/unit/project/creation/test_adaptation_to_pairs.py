"""A model from pairs has their zoom, knows what it was trained for, and never erases another model."""

import json
from pathlib import Path
from zipfile import ZipFile

import numpy as np
import pytest
import tifffile
from helpers import write_pairs
from learning import train_briefly
from matplotlib.figure import Figure
from scipy.ndimage import gaussian_filter
from scipy.ndimage import zoom as ndimage_zoom

import emdiffuse
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Alignment, Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.check_files import check_files
from emdiffuse.enhance.one_file import enhance
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.comparison import open_comparison
from emdiffuse.evaluation.training_history import training_sentences
from emdiffuse.imaging.matching import rescale_image
from emdiffuse.models.description import read_description, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.creation.adaptation import adapt
from emdiffuse.readers import open_source
from emdiffuse.registration.pairs.split import split_pairs
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.training.train import train

pytestmark = pytest.mark.slow


def pair(seed, zoom=1, noise=12, side=64):
    random = np.random.default_rng(seed)
    tissue = gaussian_filter(random.normal(size=(side * zoom,) * 2), 2 * zoom)
    clean = 128 + 25 * tissue / tissue.std()
    return [
        image.clip(0, 255).astype(np.uint8)
        for image in (random.normal(rescale_image(clean, 1 / zoom), noise), clean)
    ]


def write_stacks(folder, seeds, zoom=1):
    folder.mkdir()
    for name, images in zip(
        ("fast", "slow"), zip(*(pair(seed, zoom) for seed in seeds), strict=True), strict=True
    ):
        tifffile.imwrite(folder / f"{name}.tif", np.stack(images), photometric="minisblack")
    return folder


def trained(store, task, folder):
    network, training = {"channels": 8, "blocks": 1}, {"steps": 2, "batch": 2, "warmup": 0}
    model = Model(task=task, datasets=["a"], patches={"size": 32}, network=network, training=training)
    cut_patches([store], model, folder / "patches.zarr")
    train(folder / "patches.zarr", model, "mine", folder, "cpu")
    return folder / "best"


def test_adapt_learns_the_zoom_and_keeps_a_model_of_other_data(tmp_path, monkeypatch, caplog):
    train_briefly(monkeypatch, steps=1)
    settings, out = Enhancement(model_folder("vemdiffuse"), model_named=False, repair=True), tmp_path / "mine"
    adapt(write_stacks(tmp_path / "monday", (0, 1)), out, settings)
    first = weights_hash(out)
    adapt(write_stacks(tmp_path / "tuesday", (2, 3), 3), out, settings)
    assert weights_hash(tmp_path / "mine-earlier-1") == first and "--repair" in caplog.text
    scan, _ = pair(4, 3, side=67)
    whole, tiled = (np.asarray(emdiffuse.restore(scan, out, tile=tile), float) for tile in (256, 144))
    assert whole.shape == (201, 201) and np.abs(whole - tiled).mean() < 0.3
    assert read_description(out).draws_residuals
    registration, training = training_sentences(out)
    assert "RAFT" in registration and "fine-tuned from emdiffuse-r" in training and "1 step " in training


def test_gain_at_zoom_three_is_stated_over_the_best_interpolation(tmp_path):
    store = write_pairs(tmp_path / "a.zarr", [pair(n, 3, side=48) for n in range(2)], scale=3)
    training = {"init_from": "emdiffuse-r", "steps": 2, "batch": 2, "mean_share": 1}
    model = Model(task="emdiffuse-r", datasets=["a"], patches={"size": 48}, training=training)
    cut_patches([store], model, tmp_path / "patches.zarr")
    train(tmp_path / "patches.zarr", model, "mine", tmp_path, "cpu")
    scan, truth = pair(1, 3, side=48)
    shipped = np.asarray(emdiffuse.restore(scan, "emdiffuse-r"), float)
    cubic = ndimage_zoom(scan, 3, float, mode="reflect", grid_mode=True)
    baselines = [gaussian_filter(cubic, sigma) for sigma in np.arange(0, 4, 0.3)]
    baselines.append(ndimage_zoom(shipped, 1.5, mode="reflect", grid_mode=True))
    mine = np.asarray(emdiffuse.restore(scan, tmp_path / "best"), float)
    gain = 10 * np.log10(
        min(np.mean((each - truth) ** 2) for each in baselines) / np.mean((mine - truth) ** 2)
    )
    outlook = json.loads((tmp_path / "best/metrics.json").read_text())["outlook"]
    assert outlook["gain"] == pytest.approx(gain, abs=0.2)


def test_evaluation_at_zoom_three_refuses_only_the_pages_that_were_trained_on(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_stacks(Path("raw"), range(3), 3)

    def acquired(key, page):
        store = Path(f"{key}{page}.zarr")
        acquire_pairs("raw", (4, 4, 4), store, "a", selection={key: [f"field/{page}"]})
        return store

    def compared(page):
        restored, scan, truth = (Path(f"{role}{page}.ome.zarr") for role in ("restored", "scan", "truth"))
        split_pairs(acquired("only", page), Alignment(method="check"), scan, truth)
        enhance(scan, restored, Enhancement(model))
        assert open_source(restored).voxel_size[1:] == pytest.approx((4, 4))
        return open_comparison(restored, scan, truth)

    model = trained(acquired("without", 2), "emdiffuse-r", tmp_path / "model")
    assert compared(2).scale == 3
    with pytest.raises(DataError, match="truth0"):
        compared(0)


def test_model_warns_of_other_noise_and_of_losing_to_the_shipped_one(tmp_path, caplog):
    model = trained(
        write_pairs(tmp_path / "a.zarr", [pair(n) for n in range(3)]), "emdiffuse-n", tmp_path / "m"
    )
    for noise in (3, 12, 50):
        caplog.clear()
        np.asarray(emdiffuse.restore(pair(9, noise=noise)[0], model))
        assert ("noise than" in caplog.text) == (noise != 12)
        assert read_description(model).underperformance_warning in caplog.text


def test_picture_of_a_check_that_names_no_input_is_set_aside(tmp_path):
    scan, figure = tmp_path / "scan.tif", tmp_path / "out.png"
    tifffile.imwrite(scan, pair(0, side=128)[0])
    Figure().savefig(figure, metadata={"Software": PROGRAM})
    earlier = figure.read_bytes()
    for _ in range(2):  # the second run replaces only its own figure
        check_files([str(scan)], Enhancement(model_folder("emdiffuse-n")), print, figure)
    assert [path.read_bytes() for path in tmp_path.glob("*earlier*")] == [earlier] != [figure.read_bytes()]


def test_import_and_export_keep_another_model(tmp_path):
    from emdiffuse.models.sharing import export_torch

    for name in ("emdiffuse-n", "emdiffuse-r", "emdiffuse-r"):
        import_model(model_folder(name), name, tmp_path / "a")
    assert read_description(tmp_path / "a-earlier-1").task == "emdiffuse-n"
    with ZipFile(tmp_path / "a.pt2", "w") as earlier:
        earlier.writestr("graph", "")
        earlier.comment = b"emdiffuse"
    export_torch(tmp_path / "a", tmp_path / "a.pt2", side=32)
    assert {path.name for path in tmp_path.glob("*earlier*")} == {"a-earlier-1", "a-earlier-1.pt2"}
