"""Data at a URL are known by their address and their shape."""

from pathlib import Path

import numpy as np
import pytest
import zarr
from direct_project import ACQUIRED
from serving import served_folder

from emdiffuse.acquisition.acquire import convert_source
from emdiffuse.acquisition.conversion.provenance import ConversionSettings
from emdiffuse.config import Dataset
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.one_file import enhance
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.provenance import read_provenance

pytestmark = pytest.mark.slow
CONTROL, MUTANT = np.random.default_rng(0).integers(1, 250, (2, 6, 32, 32), np.uint8)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    publish("control", CONTROL[:4])
    publish("mutant", MUTANT[:4])
    with served_folder(tmp_path / "site") as url:
        yield url


def publish(name, slices, **attributes):
    zarr.create_array(f"site/{name}.zarr", data=slices, attributes=attributes, overwrite=True)


def raw(url, **keys):
    keys |= {"source": url, "voxel_size": {"z": 20, "y": 10, "x": 10}}
    return RawInput(Dataset.model_validate(keys), "a", ACQUIRED)


def convert(data):
    convert_source(data.open_source(), ConversionSettings.of(data.dataset), ACQUIRED, "a")
    return read_provenance(ACQUIRED).hash


def test_another_address_and_further_slices_are_converted(site):
    hashes = {convert(raw(f"{site}/control.zarr"))}
    for depth in (4, 6):
        publish("mutant", MUTANT[:depth])
        assert raw(f"{site}/mutant.zarr").change()
        hashes.add(convert(raw(f"{site}/mutant.zarr")))
        np.testing.assert_array_equal(zarr.open_array(ACQUIRED / "0", mode="r")[:], MUTANT[:depth])
    assert len(hashes) == 3


@pytest.mark.parametrize("keys", [{}, {"crop": {"z": [1, 4], "x": [0, 24]}}])
def test_unchanged_or_absent_store_causes_no_work(site, keys):
    url = f"{site}/control.zarr"
    converted = convert(raw(url, **keys))
    publish("control", CONTROL[:4], note="seen")
    assert raw(f"{url}/", **keys).change() is None
    assert convert(raw(url, **keys)) == converted
    Path("site/control.zarr").rename("site/moved.zarr")
    assert raw(url, **keys).change() is None


def test_result_is_replaced_only_by_one_of_the_same_address(site):
    settings = Enhancement(model_ref("linear"), voxel_size=(20, 10, 10))
    enhance(f"{site}/control.zarr", Path("out.tif"), settings)
    publish("control", CONTROL)
    enhance(f"{site}/control.zarr", Path("out.tif"), settings)
    result = Path("out.tif").read_bytes()
    with pytest.raises(EmdiffuseError, match="another file"):
        enhance(f"{site}/mutant.zarr", Path("out.tif"), settings)
    assert Path("out.tif").read_bytes() == result
