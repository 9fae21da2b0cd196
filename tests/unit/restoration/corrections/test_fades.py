"""The weights with which a result fades in empty regions."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
from made_up_plans import mask_of, plan_for, tissue, volume_of

from emdiffuse.restoration.corrections import fades


def test_fades_follow_the_sampler_and_the_mask():
    volume = volume_of(tissue(2, 8, 8))
    box = np.s_[0:8, 0:8]
    assert fades.Fades.of(plan_for(volume, sampler={"empty": "mark"}), volume, box) == (None, None)
    masked = replace(volume, tissue_mask=mask_of(np.ones((2, 2, 2))))
    assert None not in fades.Fades.of(plan_for(volume, sampler={"empty": "plain"}), masked, box)


def test_pixels_outside_the_tissue_are_not_blended_but_empty_ones_are():
    def fade(*cells):
        return SimpleNamespace(weights=lambda slices: np.array([cells]), size=2, yx_box=np.s_[0:1, 0:8])

    def blended(empty, border):
        return fades.Fades(empty, border).blended_mask([0, 1]).int().tolist()

    assert blended(fade(1, 1, 1, 1), None) == 0
    assert blended(fade(1, 1, 1, 0), None) == [[0, 0, 0, 0, 0, 1, 1, 1]]
    assert blended(None, fade(0, 1, 1, 1)) == [[0, 1, 1, 0, 0, 0, 0, 0]]
    assert blended(fade(1, 1, 1, 0), fade(0, 1, 1, 1)) == [[0, 1, 1, 0, 0, 1, 1, 1]]
