"""Which specifications of networks are valid, and which tasks they fit."""

import pytest

from emdiffuse.models.specs import (
    FirstNativeSpec,
    NativeSpec,
    PluginSpec,
    Unet3dSpec,
    UnetSpec,
    has_direct_mean,
)


@pytest.mark.parametrize(
    ("kind", "keys", "message"),
    [
        (NativeSpec, {"conditions": 3, "mean": {}}, "`mean` is for"),
        (NativeSpec, {"conditions": 1, "mean": {}, "blind_spot": (0, 0)}, "`mean` is for"),
        (NativeSpec, {"conditions": 1, "mean": {}, "reverse_process": True}, "`reverse_process` needs"),
        (NativeSpec, {"uncertainty": True, "reverse_process": True}, "`reverse_process` needs"),
        (NativeSpec, {"adapter_rank": 1}, "`adapter_rank` needs"),
        (NativeSpec, {"conditions": 1, "sees_removed": True}, "`sees_removed` is for"),
        (NativeSpec, {"conditions": 1, "detail_channels": 8}, "`detail_channels` is for"),
        (NativeSpec, {"uncertainty": True, "blind_spot": (0, 0)}, "`uncertainty` is for"),
        (NativeSpec, {"conditions": 1, "mean": {}, "multipliers": (1, 2)}, "no more levels"),
        (NativeSpec, {"blocks": (1, 2)}, "one for each level"),
        (NativeSpec, {"thickness": (1, 0.5)}, "`thickness` must list the lower number first"),
        (FirstNativeSpec, {"sees_removed": True}, "`sees_removed` is for"),
        (FirstNativeSpec, {"detail_channels": 8}, "`detail_channels` is for"),
        (FirstNativeSpec, {"uncertainty": True}, "`uncertainty` is for"),
        (Unet3dSpec, {"in_channels": 7}, "must be 7 with"),
        (Unet3dSpec, {"residual_scale": 0.5}, "must be 7 with"),
    ],
)
def test_contradictory_specification_is_refused(kind, keys, message):
    with pytest.raises(ValueError, match=message):
        kind(**keys)


PLUGIN = {"name": "net", "stride": 1, "halo": 0}


@pytest.mark.parametrize(
    ("kind", "keys", "fits", "direct"),
    [
        (NativeSpec, {"conditions": 1, "mean": {}}, "images", True),
        (NativeSpec, {"sees_removed": True, "detail_channels": 8, "uncertainty": True}, "volumes", True),
        (NativeSpec, {"blocks": (1, 2, 3), "factors": (4, 4)}, "volumes", True),
        (UnetSpec, {"in_channels": 2}, "images", False),
        (UnetSpec, {"in_channels": 3, "slice_index": True}, "volumes", False),
        (UnetSpec, {"in_channels": 3}, "nothing", False),
        (Unet3dSpec, {}, "volumes", False),
        (Unet3dSpec, {"in_channels": 7, "residual_scale": 0.5}, "volumes", True),
        (PluginSpec, {**PLUGIN, "in_channels": 1}, "images", True),
        (PluginSpec, {**PLUGIN, "in_channels": 7}, "volumes", True),
    ],
)
def test_network_fits_images_or_volumes_and_may_give_the_mean_directly(kind, keys, fits, direct):
    spec = kind(**keys)
    assert (spec.fits(volumetric=False), spec.fits(volumetric=True)) == (fits == "images", fits == "volumes")
    assert has_direct_mean(spec) == direct
