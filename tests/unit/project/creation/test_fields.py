"""`init`, `adapt` and a configuration train on the same pairs, however a lab has stored its scans."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import tifffile
from project_stages import run
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.datasets import acquire_dataset
from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.acquisition.pairs.layouts import dataset_pairs
from emdiffuse.config import Dataset, read_config
from emdiffuse.config.defaults import with_training_defaults
from emdiffuse.project.creation import adaptation
from emdiffuse.stores.pairs import open_pairs

SIDE = 128
NOISE = 20
STRUCTURE = gaussian_filter(np.random.default_rng(0).normal(size=(4, SIDE, SIDE)), (0, 2, 2))
FIELDS = 128 + 25 * STRUCTURE / STRUCTURE.std()
SLICES = FIELDS[:1] * 0.7 + FIELDS * 0.3
"""Consecutive slices, which have most of their tissue in common."""
DEEP = np.stack([np.cos(z / 7) * FIELDS[0] + np.sin(z / 7) * (FIELDS[1] - 128) for z in range(12)])
DEEP += 128 - DEEP.mean((1, 2), keepdims=True)
"""Slices whose tissue has changed entirely by the last one."""
VOLUME = {"imagej": True, "resolution": (0.1, 0.1), "metadata": {"axes": "ZYX", "unit": "nm", "spacing": 20}}
CUBES = VOLUME | {"metadata": VOLUME["metadata"] | {"spacing": 10}}


def save(name, values, axes=None, **options):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    options = {"imagej": True, "metadata": {"axes": axes}} if axes else options
    tifffile.imwrite(name, np.rint(values).clip(0, 255).astype(np.uint8), photometric="minisblack", **options)


def scan(name, truth, frames=(), noise=NOISE):
    """Return some frames, whose noise depends on the name."""
    shape = (*frames, *truth.shape)
    return np.random.default_rng(list(name.encode())).normal(truth, noise, shape).round().clip(0, 255)


def fields(**sides):
    """Return a function that saves two fields; a side is a function of the field's name and its truth."""

    def write():
        for number, truth in enumerate(FIELDS[:2]):
            for folder, side in sides.items():
                values, axes = side(f"{folder}{number}", truth)
                save(f"raw/{folder.strip('_')}/field_{number}.tif", values, axes)

    return write


def fast(name, truth):
    return scan(name, truth), None


def slow(name, truth):
    return scan(name, truth, noise=1), None


def movie(name, truth, axes=None):
    return scan(name[-1], truth, frames=(4,)), axes


def first_frame(name, truth):
    return movie(name, truth)[0][0], None


def second_frame(name, truth):
    return movie(name, truth)[0][1], None


def average(name, truth, count=4):
    return movie(name, truth)[0][:count].mean(0), None


def two_detectors(side):
    return lambda name, truth: (np.stack([255 - truth, side(name, truth)[0]]), "CYX")


def transposed(side):
    return lambda name, truth: (side(name, truth)[0].T, None)


def folders_of_frames():
    for number, truth in enumerate(FIELDS[:2]):
        for index, frame in enumerate(movie(str(number), truth)[0]):
            save(f"raw/field_{number}/frame_{index}.tif", frame)


def movies_and_an_image(axes=None):
    fields(_=lambda *field: movie(*field, axes))()
    save("raw/an_overview.tif", scan("overview", FIELDS[3]))


def masked_fields():
    """Save pairs whose targets have an empty edge, as after an alignment, and whose inputs a dead pixel."""
    fields(fast=fast, slow=slow)()
    for file in Path("raw").rglob("*.tif"):
        image = tifffile.imread(file).astype(np.float32)
        image[np.s_[-8:] if "slow" in file.parts else np.s_[50, 60]] = np.nan
        tifffile.imwrite(file, image)


def every_second_frame():
    for number, truth in enumerate(FIELDS[:2]):
        for index, frame in enumerate(movie(str(number), truth)[0]):
            save(f"raw/field_{number}/frame_{2 * index}.tif", frame)


def two_days():
    for number, truth in enumerate(FIELDS):
        names = ("monday/low/100ns", "monday/high/30us") if number < 2 else ("friday/off", "friday/50x")
        for name, side in zip(names, (fast, slow), strict=True):
            save(f"raw/{name}_{number}.tif", side(f"{name}{number}", truth)[0])


def halves(form="{}/cell", truth=SLICES):
    for name in ("even", "odd"):
        save(f"raw/{form.format(name)}.tif", scan(name, truth), **VOLUME)


def halves_as_slices():
    for name in ("even", "odd"):
        for z, image in enumerate(scan(name, SLICES)):
            save(f"raw/{name}/slice_{z}.tif", image)


class Layout(NamedTuple):
    """Files, the options and the datasets that describe them, and the pairs that they give.

    `frames` is the number of frames that an input and a target average; a slow scan counts as 400.
    """

    write: Callable[[], None]
    frames: tuple[int, int]
    options: str = ""
    datasets: tuple[dict, ...] = ({"pairs": "raw"},)
    count: int = 2
    paths: str = "raw"


def repeated(*scans, **keys):
    return ({"pairs": {"folder": "raw", "scans": scans}, **keys},)


MOVIES = repeated("even", "odd", frames=True)
DAYS = ({"pairs": "raw/friday"}, {"pairs": "raw/monday"})
LAYOUTS = {
    "a fast and a slow scan": Layout(fields(a=fast, b=slow), (1, 400)),
    "a frame and the average of all": Layout(fields(noisy=first_frame, clean=average), (1, 3)),
    "a frame and the stack of all": Layout(fields(noisy=first_frame, clean=movie), (1, 3)),
    "two scans and their average": Layout(
        fields(scan1=first_frame, scan2=second_frame, mean=lambda *field: average(*field, 2)), (1, 1), count=4
    ),
    "two scans and a slow one": Layout(fields(scan1=fast, scan2=fast, slow=slow), (1, 400), count=4),
    "two scans": Layout(fields(scan1=fast, scan2=fast), (1, 1), datasets=repeated("scan1", "scan2")),
    "five scans": Layout(
        fields(**{f"scan{n}": fast for n in range(5)}),
        (1, 1),
        datasets=repeated(*(f"scan{n}" for n in range(5))),
        count=8,
    ),
    "halves of a volume": Layout(halves, (1, 1), datasets=repeated("even", "odd"), count=4),
    "movies": Layout(fields(_=movie), (2, 2), "--frames", MOVIES),
    "movies with a time axis": Layout(fields(_=lambda *field: movie(*field, "TYX")), (2, 2), "", MOVIES),
    "a folder of frames for each field": Layout(folders_of_frames, (2, 2), "--frames", MOVIES),
    "movies and an image": Layout(movies_and_an_image, (2, 2), "--frames", MOVIES),
    "movies with a time axis, and an image": Layout(lambda: movies_and_an_image("TYX"), (2, 2), "", MOVIES),
    "frames with a step": Layout(
        every_second_frame, (2, 2), "--frames --step 2", repeated("even", "odd", frames=True, step=2)
    ),
    "missing pixels": Layout(
        masked_fields,
        (1, 400),
        "--nan mask --missing-chunks fill",
        ({"pairs": "raw", "nan": "mask", "missing_chunks": "fill"},),
    ),
    "movies and slow scans": Layout(fields(frames=movie, slow=slow), (4, 400)),
    "movies and their averages": Layout(fields(noisy=movie, clean=average), (2, 2)),
    "two days": Layout(two_days, (1, 400), datasets=DAYS, count=4, paths="raw/friday raw/monday"),
    "two days in one folder": Layout(two_days, (1, 400), datasets=DAYS, count=4),
    "two detectors": Layout(
        fields(fast=two_detectors(fast), slow=two_detectors(slow)),
        (1, 400),
        "--channel 1",
        ({"pairs": "raw", "channel": 1},),
    ),
    "odd axes": Layout(
        fields(fast=transposed(fast), slow=transposed(slow)),
        (1, 400),
        "--axes xy",
        ({"pairs": "raw", "axes": "xy"},),
    ),
}


def converted(datasets):
    stores = [Path(f"{number}.zarr") for number in range(len(datasets))]
    for dataset, store in zip(datasets, stores, strict=True):
        acquire_dataset(dataset, store, "a")
    return stores


def init(*options):
    """Return the configuration that `init` writes, and what it says."""
    output = run("init", ".", "--yes", *options)
    return read_config("config.yaml"), output


def through_init(layout, monkeypatch):
    """Return the stores of all pairs, with those that are held out for the report."""
    raw = [f"--raw={path}" for path in layout.paths.split()]
    config, _ = init(*raw, "--task", "emdiffuse-n", *layout.options.split())
    model = with_training_defaults(config.models["denoise"], config.learns_from_noisy("denoise"))
    assert model.training.init_from == "emdiffuse-n"
    return converted([dataset for dataset in config.datasets.values() if dataset.pairs])


class Converted(Exception):
    """Ends `adapt` with the stores that it would cut its patches from."""


def through_adapt(layout, monkeypatch):
    def stop(stores, model, *_):
        assert model.training.init_from == "emdiffuse-n"
        raise Converted(stores)

    stages = "emdiffuse.project.creation.adaptation"
    monkeypatch.setattr(f"{stages}.register", lambda store, _, out, *more: store.rename(out))
    monkeypatch.setattr(f"{stages}.cut_patches", stop)
    with pytest.raises(Converted) as stopped:
        run("adapt", *layout.paths.split(), "--out", "mine", *layout.options.split())
    return stopped.value.args[0]


def through_configuration(layout, monkeypatch):
    return converted([Dataset.model_validate(keys) for keys in layout.datasets])


def noise_of(image):
    """Return an image without the tissue that it shows, and without its edges."""
    return min((image - truth[: len(image)] for truth in (*FIELDS, *SLICES)), key=np.var)[4:-4, 4:-4]


@pytest.mark.slow
@pytest.mark.parametrize("entrance", [through_init, through_adapt, through_configuration])
@pytest.mark.parametrize("name", LAYOUTS)
def test_every_entrance_pairs_scans_whose_noise_is_independent(name, entrance, monkeypatch):
    layout = LAYOUTS[name]
    layout.write()
    stores = [open_pairs(path) for path in entrance(layout, monkeypatch)]
    pairs = [(store, field) for store in stores for field in store.fields]
    assert len(pairs) == layout.count
    for store, field in pairs:
        noises = [noise_of(store.image(field, role).array[:, :, :][0]) for role in ("moving", "fixed")]
        assert [each.std() for each in noises] == pytest.approx(NOISE / np.sqrt(layout.frames), rel=0.25)
        assert abs(np.corrcoef(*(each.ravel() for each in noises))[0, 1]) < 0.1  # a shared frame gives 0.5
        assert (field.has_noisy_target or bool(store.facts.scans)) == (layout.frames[1] < 400)


@pytest.mark.parametrize(
    ("write", "options", "truths", "spacing"),
    [
        (halves, "", [SLICES], 20),
        (lambda: halves("cell_{}"), "", [SLICES], 20),
        (lambda: halves(truth=DEEP), "--frames", [DEEP], 20),
        (LAYOUTS["two scans"].write, "--frames", FIELDS[:2, None], None),
        (halves_as_slices, "--voxel-size 20,10,10", [SLICES], 20),
        (halves_as_slices, "", [SLICES], 1),
        (LAYOUTS["two scans"].write, "", FIELDS[:2, None], None),
    ],
)
@pytest.mark.slow
def test_mean_of_repeated_scans_is_restored_and_a_volume_stays_one(write, options, truths, spacing):
    write()
    config, _ = init("--raw", "raw", "--task", "emdiffuse-n", *options.split())
    restored = [config.datasets[item.dataset] for item in config.restorations if item.model == "denoise"]
    for dataset, truth in zip(restored, truths, strict=True):
        mean = open_dataset(dataset).read(0, len(truth))
        assert np.std(mean - truth) == pytest.approx(NOISE / np.sqrt(2), rel=0.05)
        assert (None if dataset.images else dataset.voxel_size.z) == spacing


@pytest.mark.slow
@pytest.mark.parametrize("form", ["cell{n}_{side}000x", "cell{n}_{side}", "mag_{side}/{n}"])
def test_two_magnifications_are_restored_unless_training_is_asked_for(form):
    for number, truth in enumerate(FIELDS[:2]):
        overview = truth.reshape(SIDE // 2, 2, -1, 2).mean((1, 3))
        for side, image in ((5, overview), (10, truth)):
            save(f"raw/{form.format(n=number, side=side)}.tif", scan(f"{number}{side}", image, noise=3))
    config, output = init("--raw", "raw")
    assert not config.models and len(config.datasets) == 4 and "`--train`" in output
    run("init", "denoised", "--yes", "--raw", "raw", "--model", "emdiffuse-n")
    run("init", "trained", "--yes", "--raw", "raw", "--train")
    assert read_config("trained/config.yaml").models["sharpen"].datasets


@pytest.mark.parametrize(("noise", "model"), [(NOISE, "denoise"), (NOISE / 5, "emdiffuse-n")])
def test_trained_denoiser_is_given_only_to_data_with_the_noise_of_its_pairs(noise, model):
    LAYOUTS["a fast and a slow scan"].write()
    save("new.tif", scan("new", FIELDS[3], noise=noise))
    config, output = init("--raw", "raw", "--raw", "new.tif")
    assert [item.model for item in config.restorations if item.dataset == "new"] == [model]
    assert any(item.model == "denoise" for item in config.restorations), "the model is trained all the same"
    assert ("unlike that of the pairs" in output) == (model != "denoise")


@pytest.mark.slow
def test_scans_that_cannot_be_averaged_are_restored_alone():
    LAYOUTS["two scans"].write()
    save("raw/scan2/field_1.tif", scan("shorter", FIELDS[1, :-2]))
    save("raw/scan1/field_2.tif", scan("once", FIELDS[2]))
    config, _ = init("--raw", "raw", "--task", "emdiffuse-n")
    sources = {dataset.source for dataset in config.datasets.values() if dataset.source}
    assert sources == {f"raw/scan{n}/field_{field}.tif" for n, field in (("*", 0), (1, 1), (2, 1), (1, 2))}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("truth", "metadata"),
    [(DEEP, VOLUME), (DEEP[:2], VOLUME), (DEEP[:3], CUBES), (DEEP[:10:2], {}), (DEEP[:9:3], {})],
)
def test_volume_beside_its_projection_is_restored_and_not_taken_for_frames(truth, metadata):
    volume = scan("cell", truth)
    save("raw/cell.tif", volume, **metadata)
    save("raw/AVG_cell.tif", volume.mean(0))
    config, _ = init("--raw", "raw", "--voxel-size", "10" if metadata is CUBES else "20,10,10")
    assert not config.models and "raw/cell.tif" in [dataset.source for dataset in config.datasets.values()]


@pytest.mark.slow
@pytest.mark.parametrize("paths", [["raw"], ["raw/an_overview.tif", "raw/field_0.tif", "raw/field_1.tif"]])
def test_image_among_movies_is_restored_as_it_is(paths):
    movies_and_an_image()
    config, _ = init("--frames", "--raw", *paths)
    assert [dataset.frames for dataset in config.datasets.values()] == [False, True, True]
    run("enhance", *paths, "--frames", "--out", "clean")
    assert [tifffile.imread(file).shape for file in Path("clean").glob("*.tif")] == 3 * [(SIDE, SIDE)]


@pytest.mark.slow
def test_subfolders_of_different_scales_train_a_model_each():
    for number, truth in enumerate(FIELDS[:2]):
        for folder, image in (("dwell", truth), ("zoom", truth.reshape(SIDE // 2, 2, -1, 2).mean((1, 3)))):
            save(f"raw/{folder}/noisy/{number}.tif", scan(f"{folder}{number}", image))
            save(f"raw/{folder}/clean/{number}.tif", truth)
    config, _ = init("--raw", "raw")
    trained = {model.task: model.datasets for model in config.models.values() if model.datasets}
    assert trained == {"emdiffuse-n": ("dwell",), "emdiffuse-r": ("zoom",)}


def test_images_that_a_project_writes_beside_its_movie_are_not_trained_on():
    save("movie.tif", movie("0", FIELDS[0])[0])
    config, _ = init("--raw", "movie.tif", "--frames", "--task", "emdiffuse-n")
    save("results/figures.tif", DEEP)
    (pairs,) = (dataset_pairs(dataset).pairs for dataset in config.datasets.values() if dataset.pairs)
    assert [pair.name for pair in pairs] == ["movie"]


def test_adapt_takes_a_thickness_of_zero_over_that_of_the_instrument(monkeypatch):
    def stop(job):
        raise Converted(job.model)

    save("cell.tif", scan("cell", DEEP), **VOLUME)
    monkeypatch.setattr(adaptation._Stages, "train", lambda stages, resumes: stop(stages.job))
    with pytest.raises(Converted) as stopped:
        run("adapt", "cell.tif", "--out", "mine", "--instrument", "sbf-sem", "--thickness", "0")
    assert stopped.value.args[0].thicknesses == (0, 0)
