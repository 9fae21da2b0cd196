"""A noisy volume gives training pairs from its first slices, and an estimated gain from its last ones."""

from math import inf
from unittest.mock import Mock

import numpy as np
import pytest
from helpers import raw_file, write_volume
from numpy.testing import assert_array_equal

from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance import distillation
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import read_raw_metadata
from emdiffuse.stores.volume import open_volume


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(distillation, name, mock)
        return mock

    return install


@pytest.fixture(autouse=True)
def _tissue_in_slices_2_to_13(stub):
    stub("tissue_range", side_effect=lambda volume, axis: [(2, 14), (0, 99)][axis])


def test_slice_and_its_average_are_both_paired_with_the_denoised_slice(stub, tmp_path):
    values = np.zeros((2, 4, 5), np.uint8)
    volume = open_volume(write_volume(tmp_path / "a.ome.zarr", values, (8, 4, 4), sources=[raw_file("x")]))
    stack = np.arange(40.0).reshape(2, 4, 5) / 64
    probed = stub("probe_stacks", [stack])
    stub("fuse_array", Mock(share=0.3, average=stack[0] / 2, denoised=stack[0] / 4))
    out = distillation.write_pairs(volume, Mock(directory=model_folder("linear")), tmp_path / "pairs.zarr")
    probed.assert_called_once_with(volume, 48, range(2, 11))
    for name, divisor in {"0000/moving": 1, "0000/fixed": 4, "0001/moving": 2, "0001/fixed": 4}.items():
        image = open_volume(out / name)
        assert_array_equal(image.array[np.s_[0:1, 0:4, 0:5]], stack[:1] / divisor)
        assert (image.facts.kind, image.intensity.low, image.intensity.high) == ("images", -1, 1)
    metadata = read_raw_metadata(out)
    assert (metadata["stage"], metadata["dataset"], metadata["scale"]) == ("acquire", "volume", 1)
    assert [field["group"] for field in metadata["fields"]] == ["0000", "0001"]
    assert metadata["sources"][0]["path"] == "x.tif" and len(metadata["made"]["inputs"]) == 2


@pytest.mark.parametrize("shares", [[], [0, 0, 0.9]])
def test_unrelated_slices_are_refused(shares, stub):
    stub("probe_stacks", shares)
    stub("fuse_array", side_effect=lambda start, share: Mock(share=share))
    with pytest.raises(DataError, match="differ by much more than their noise"):
        distillation.write_pairs(Mock(), None, None)


@pytest.mark.parametrize(("student", "guide"), [(True, None), (False, "MIDDLE")])
def test_gain_is_estimated_on_held_out_slices_with_the_noise_that_the_start_finds(student, guide, stub):
    stub("RestorationModel")
    probed = stub("probe_stacks", [("middle", "next")])
    stub("posterior_mean", side_effect=lambda model, image: image.upper())
    stub("WienerFilter", side_effect=lambda stack, denoised: denoised)
    stub("error_estimator", side_effect=lambda stack, wiener: wiener)
    errors = stub("model_errors", side_effect=[(5, 2), (0.05, 4)])
    measurement = distillation.estimate_gain("abc", Mock(description=Mock(student=student)), None)
    assert probed.call_args.args == ("c", 3, range(11, 14))
    assert errors.call_args.args[0] == [guide] * 3
    assert measurement.gain == (pytest.approx(20), inf)
    assert measurement.data.endswith("-3.01 dB on single slices")
