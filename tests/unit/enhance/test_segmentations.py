"""No entrance restores a segmentation, unless the user says that it is an image."""

import numpy as np
import pytest
import tifffile
from direct_project import ACQUIRED
from scipy.ndimage import gaussian_filter
from simulated import tissue

import emdiffuse
from emdiffuse.acquisition.conversion.provenance import ConversionSettings
from emdiffuse.acquisition.discovery import InputDataset
from emdiffuse.config import Config, Dataset
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.resuming import ResolvedSettings
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.project.completion import complete_config
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.survey import describe_dataset
from emdiffuse.project.jobs.keys import Keys
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.runtime.errors import DataError

RANDOM = np.random.default_rng(0)
OBJECTS = RANDOM.integers(0, 255, (3, 10, 10), np.uint8).repeat(16, 1).repeat(16, 2)
SMOOTH = gaussian_filter(np.random.default_rng(1).normal(size=OBJECTS.shape), (0, 6, 6))
SEGMENTATIONS = {
    "nested classes": np.uint8(np.digitize(SMOOTH / SMOOTH.std(), (-1, 0, 1))),
    "objects": OBJECTS,
    "a mask": np.uint8(OBJECTS > 128),
    "one object in a corner": np.pad(OBJECTS[:1, :12, :12], [(0, 2), (0, 148), (0, 148)]),
}
IMAGES = {
    "repeated pixels": tissue((3, 40, 40)).repeat(4, 1).repeat(4, 2),
    "repeated pixels around a blank centre": np.pad(
        tissue((3, 40, 40))[:, :20].repeat(4, 1).repeat(4, 2), [(0, 0), (0, 400), (0, 0)]
    ),
    "eight grey levels": np.uint8(36 * np.rint(7 * (SMOOTH - SMOOTH.min()) / np.ptp(SMOOTH))),
    "a few counts": np.uint8(RANDOM.poisson(OBJECTS / 500)),
    "single counts": np.uint8(RANDOM.random(OBJECTS.shape) < OBJECTS / 5000),
}


def in_a_project(**keys):
    return RawInput(Dataset(source="a.tif", **keys), "a", ACQUIRED).open_source()


def at_init(**keys):
    (data,) = describe_dataset(InputDataset.from_source("a.tif"), SourceOptions(reading=Reading(**keys)))
    return data


ENTRANCES = {
    "a file": lambda **keys: emdiffuse.restore("a.tif", "linear", factor=2, **keys).scan,
    "an array": lambda **keys: emdiffuse.restore(tifffile.imread("a.tif"), "linear", factor=2, **keys).scan,
    "a project": in_a_project,
    "init": at_init,
}


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize("name", SEGMENTATIONS)
def test_segmentation_is_refused_unless_it_is_called_an_image(name, entrance):
    tifffile.imwrite("a.tif", SEGMENTATIONS[name], photometric="minisblack")
    with pytest.raises(DataError, match=r"export --like.*labels(: f|=F)alse"):
        ENTRANCES[entrance]()
    assert ENTRANCES[entrance](labels=False).shape == OBJECTS.shape


@pytest.mark.parametrize("name", IMAGES)
def test_image_with_few_values_or_flat_regions_is_accepted(name):
    tifffile.imwrite("a.tif", IMAGES[name], photometric="minisblack")
    assert in_a_project().shape == IMAGES[name].shape


def test_calling_data_an_image_makes_no_finished_work_again():
    """The key may be added for a whole sheet, or to a running watch, because of a single file."""

    def records(**keys):
        dataset = Dataset(source="a.tif", voxel_size=(20, 10, 10), **keys)
        project = complete_config(Config(datasets={"a": dataset}))
        watched = ResolvedSettings.of(Enhancement(model_ref("linear"), reading=dataset.reading))
        return Keys(project).of_conversion("a"), ConversionSettings.of(dataset).settings(), watched

    assert records(labels=False) == records()
