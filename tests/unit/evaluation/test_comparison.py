"""The sizes, ranges and names of the volumes that are compared, and the refusal of training data."""

from pathlib import Path

import numpy as np
import pytest
from helpers import raw_file, write_volume

from emdiffuse.evaluation.comparison import open_comparison, open_evaluation_data, volume_name
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import open_volume

INTENSITY = {"low": 100, "high": 610, "lows": (0, 100), "highs": (255, 610)}


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def volume(path, shape=(2, 6, 8), dtype=np.uint8, size=5.0, **facts):
    return write_volume(Path(path), np.ones(shape, dtype), (size,) * 3, intensity=INTENSITY, **facts)


@pytest.mark.parametrize(("dtype", "low", "data_range"), [(np.uint8, 0, 255), (np.uint16, 100, 510)])
def test_factor_of_enlargement_follows_from_the_widths(dtype, low, data_range):
    data = open_evaluation_data(
        volume("in", (1, 2, 3), dtype), volume("truth", (2, 6, 9), dtype), "emdiffuse-r"
    )
    assert (data.scale, data.shape, data.low, data.data_range) == (3, (1, 6, 9), low, data_range)
    with pytest.raises(DataError, match=r"have 6 x 8 pixels, but those of .* have 12 x 16"):
        open_evaluation_data(volume("in"), volume("truth"), "emdiffuse-r")


def test_uncertainty_is_raised_to_the_floor_of_each_slice():
    restored = volume("restored", task="emdiffuse-n", model="m", dataset=None)
    volume("restored/uncertainty", dtype=np.float32)
    compared = open_comparison(restored, volume("in"), volume("b.ome.zarr"))
    assert compared.floored_uncertainty(np.s_[0:2, 0:1, 0:1]).ravel().tolist() == [1, 2]
    assert compared.floor(np.s_[1:2, 0:1, 0:1]).ravel().tolist() == [2]
    assert compared.names() == {"dataset": "in", "model": "m", "truth": "b"}


def test_result_must_have_the_type_and_nearly_the_voxel_size_of_the_truth():
    data = volume("in"), volume("truth")
    assert open_comparison(volume("restored", task="emdiffuse-n", size=5.01), *data).images
    with pytest.raises(DataError, match="the same voxel size"):
        open_comparison(volume("restored", task="emdiffuse-n", size=5.5), *data)
    with pytest.raises(DataError, match="the restored ones uint16"):
        open_comparison(volume("restored", dtype=np.uint16, task="emdiffuse-n"), *data)


@pytest.mark.parametrize(
    ("name", "seen", "is_refused"),
    [
        ("truth", {"seen_as": "degraded"}, False),
        ("truth", {"seen_as": "noisy"}, True),
        ("truth", {"pages": (3,)}, False),
        ("input", {"seen_as": "noisy"}, False),
        ("input", {}, True),
        ("input", {"kept_every": 4}, False),
        ("input", {"kept_every": 2}, True),
    ],
)
def test_data_are_refused_if_the_model_has_seen_what_is_measured(name, seen, is_refused):
    source = volume("input", sources=[raw_file("input") | {"kept_every": 4}])
    truth = volume("truth", sources=[raw_file("truth") | {"pages": (1, 2)}])
    unseen = raw_file("truth") | {"pages": (9,)}
    restored = volume("restored", task="emdiffuse-n", training_sources=[unseen, raw_file(name) | seen])
    if is_refused:
        with pytest.raises(DataError, match=f"{name}: the model was trained on these files"):
            open_comparison(restored, source, truth)
    else:
        assert open_comparison(restored, source, truth).truth.path == truth


@pytest.mark.parametrize(("stage", "name"), [("split", "a"), ("register", "b")])
def test_half_of_a_dataset_of_pairs_has_the_name_of_the_dataset(stage, name):
    assert volume_name(open_volume(volume("a/b.ome.zarr", made=stage_provenance(stage, "", {})))) == name
