"""A target that was made from several frames never keeps the noise of the frame that is its input."""

from pathlib import Path

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.frames.movies import open_sides
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config.reading import DEFAULT_READING
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.pairs import open_pairs

STRUCTURE = gaussian_filter(np.random.default_rng(0).normal(size=(192, 192)), 2)
TISSUE = 128 + 25 * STRUCTURE / STRUCTURE.std()


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def frames(count):
    return np.random.default_rng(1).normal(TISSUE, 20, (count, *TISSUE.shape)).round().clip(0, 255)


def save(name, values):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(name, np.rint(values).astype(np.uint8), photometric="minisblack")
    return Path(name)


def correlation_of_noise(*images):
    return np.corrcoef(*((image - TISSUE)[4:-4, 4:-4].ravel() for image in images))[0, 1]


def test_input_is_left_out_of_the_movie_that_is_its_target():
    movie = frames(4)
    sides = open_sides(save("first.tif", movie[0]), save("all.tif", movie), (), DEFAULT_READING)
    assert abs(correlation_of_noise(sides.scan.plane(0), sides.target.plane(0))) < 0.1  # with it, 0.5
    assert sides.is_noisy


@pytest.mark.parametrize("spacing", [10, 50])
def test_stack_that_states_its_spacing_holds_frames_only_if_the_user_says_so(spacing):
    metadata = {"axes": "ZYX", "unit": "nm", "spacing": spacing}
    tifffile.imwrite(
        "a.tif", frames(3).astype(np.uint8), imagej=True, resolution=(0.1, 0.1), metadata=metadata
    )
    paths = Path("a.tif"), save("slow.tif", TISSUE)
    with pytest.raises(DataError, match="set `frames: true`"):
        open_sides(*paths, (), DEFAULT_READING)
    assert open_sides(*paths, (), DEFAULT_READING.but(frames=True)).scan.shape[0] == 1


def test_small_share_is_taken_out_if_most_targets_have_one():
    movie = frames(10)
    save("raw/noisy/1.tif", movie[0])
    save("raw/clean/1.tif", movie.mean(0))
    acquire_pairs("raw", (50, 4, 4), Path("a.zarr"), "a")
    store = open_pairs(Path("a.zarr"))
    (field,) = store.fields
    images = (store.image(field, role).array[:, :, :][0] for role in ("moving", "fixed"))
    assert abs(correlation_of_noise(*images)) < 0.1  # with the share, 0.32
    assert field.has_noisy_target
