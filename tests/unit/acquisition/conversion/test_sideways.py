"""Arrays whose sections lie along another axis than z."""

import re

import numpy as np
import pytest
import tifffile
from microscope_files import nifti
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.acquisition.conversion.sideways import require_sections_along_z
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError

SIZE = (30, 6, 6)
VOLUME = gaussian_filter(np.random.default_rng(0).normal(0, 500, (60, 40, 48)), 2).astype(np.float32)
SECTIONS = VOLUME[::5]


def npy(folder, values):
    np.save(folder / "a.npy", values)
    return folder / "a.npy"


@pytest.mark.parametrize(
    "save",
    [
        lambda folder: npy(folder, SECTIONS.transpose(1, 2, 0)),
        lambda folder: npy(folder, SECTIONS.transpose(1, 0, 2)),
        lambda folder: nifti(folder / "a.nii", SECTIONS.T, np.eye(4)),
    ],
    ids=["last", "middle", "nibabel"],
)
def test_advised_axes_give_the_sections_and_stated_ones_are_believed(tmp_path, save):
    file = save(tmp_path)
    with pytest.raises(DataError, match="sections seem to lie along") as refusal:
        require_sections_along_z(open_source(file), SIZE)
    advised, as_stored = re.findall(r"axes: (\w+)", str(refusal.value))
    np.testing.assert_array_equal(open_source(file, reading=Reading(axes=advised)).read(0, 12), SECTIONS)
    require_sections_along_z(open_source(file, reading=Reading(axes=as_stored)), SIZE)


@pytest.mark.parametrize(
    "values",
    [
        VOLUME,
        VOLUME + np.random.default_rng(1).normal(0, 50, 48),
        gaussian_filter(VOLUME, (6, 0, 0)),
        np.zeros_like(VOLUME),
    ],
    ids=["isotropic", "curtains", "fine along z", "blank"],
)
def test_sound_stacks_pass(tmp_path, values):
    source = open_source(npy(tmp_path, values))
    require_sections_along_z(source, SIZE)
    assert source.trusted_axes


def test_real_stacks_are_refused_only_if_they_are_sideways(tmp_path, real_data):
    for name in ("hemibrain_8nm_92x128x128", "gala_flyem_50x100x200", "mouse_cortex_atum_30nm_63x204"):
        require_sections_along_z(open_source(real_data / f"more/{name}.tif"), SIZE)
    blocks = tifffile.imread(real_data / "more/hemibrain_8nm_92x128x128.tif")
    curtains = gaussian_filter(np.random.default_rng(0).normal(size=blocks.shape[1:]), (15, 0.7))
    curtained = blocks + curtains * blocks.std() / curtains.std()
    require_sections_along_z(open_source(npy(tmp_path, curtained.astype(np.float32))), SIZE)
    sections = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")
    noise = np.random.default_rng(0).normal(0, 0.7 * sections.std(), sections.shape).astype(np.float32)
    for values in (sections, sections + noise):
        with pytest.raises(DataError, match="axes: yxz"):
            require_sections_along_z(open_source(npy(tmp_path, values.transpose(1, 2, 0))), SIZE)


def test_model_for_single_images_is_not_applied_across_the_sections(tmp_path):
    with pytest.raises(DataError, match="sections seem to lie along x"):
        emdiffuse.restore(SECTIONS.transpose(1, 2, 0), "emdiffuse-n")
