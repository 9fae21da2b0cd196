"""Settings are written as the options that a user would type for them."""

import pytest

from emdiffuse.config.notation import option_words
from emdiffuse.config.reading import Crop, Raw


@pytest.mark.parametrize(
    ("key", "value", "typed"),
    [
        ("square_pixels", True, "--square-pixels"),
        ("auto_correct", False, "--no-auto-correct"),
        ("repair", False, "--repair false"),
        ("repair", ("slices", "stripes"), "--repair slices,stripes"),
        ("voxel_size", {"z": 40.0, "y": 4.5, "x": 4}, "--voxel-size 40,4.5,4"),
        ("voxel_size", {"z": 40}, "--voxel-size z=40"),
        ("crop", Crop(z=(1, 5), x=(0, 9)), "--crop z=1:5,x=0:9"),
        ("raw", Raw(shape=(2, 3), dtype="uint16", offset=8, byte_order="big"), "--raw 2,3,uint16,big,8"),
    ],
)
def test_setting_is_written_as_it_is_typed(key, value, typed):
    assert option_words(key, value) == typed.split()
