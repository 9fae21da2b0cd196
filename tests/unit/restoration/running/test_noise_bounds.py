"""The parts of a slice in which the noise bound of a tile is measured."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from made_up_plans import tissue, volume_of

from emdiffuse.restoration.corrections.texture import band_powers
from emdiffuse.restoration.running import noise_bounds, removal_bounds


@pytest.mark.parametrize(
    ("side", "length", "edges"),
    [
        (slice(0, 64), 4000, [0, 512, 1024, 1536]),
        (slice(1500, 1570), 4000, [512, 1024, 1536, 2048]),
        (slice(1500, 1572), 4000, [1024, 1536, 2048, 2560]),
        (slice(3900, 4010), 4010, [2560, 3072, 3584, 4000]),
        (slice(0, 64), 527, [0, 512]),
    ],
)
def test_three_blocks_of_whole_cells_surround_a_tile(side, length, edges):
    assert noise_bounds._blocks_around(side, length) == list(map(slice, edges, edges[1:]))


def test_bound_comes_from_the_blocks_around_each_tile_of_each_slice(monkeypatch):
    monkeypatch.setattr(noise_bounds, "BLOCK_SIZE", 32)
    monkeypatch.setattr(noise_bounds, "noise_bound", lambda powers: powers)
    values = tissue(3, 135, 170)
    volume = volume_of(
        values, intensity={"low": 0, "high": 200, "lows": [0, 20, 40], "highs": [50, 220, 240]}
    )
    estimator = noise_bounds.NoiseBoundEstimator()
    for z, y, x in ((1, 0, 0), (1, 32, 0), (1, 32, 64), (2, 32, 64)):
        powers = estimator.around(volume, z, np.s_[y + 32 : y + 64, x + 32 : x + 64])
        image = torch.from_numpy(values[z, y : y + 96, x : x + 96]) / 100
        np.testing.assert_allclose(powers, band_powers(image), rtol=1e-4)
    assert estimator.around(volume_of(values[:, :15]), 0, np.s_[0:16, 0:32]) is None


@pytest.mark.parametrize(
    ("edges", "starts"), [([0, 400], [52, 252]), ([0, 96], [0]), ([512, 1024, 1536, 1568], [720, 1232, 1472])]
)
def test_probes_lie_in_the_middle_of_each_block_or_in_the_halves_of_a_single_one(edges, starts):
    assert removal_bounds._probe_starts(list(map(slice, edges, edges[1:]))) == starts


def test_enlarging_model_is_probed_once_around_the_tile(monkeypatch):
    reads = []

    def read_image(volume, *arguments):
        reads.append(arguments)
        return np.full((1, 8, 8), 3, np.float32)

    monkeypatch.setattr(removal_bounds, "read_image", read_image)
    monkeypatch.setattr(removal_bounds, "denoise", lambda model, image: image - 1)
    monkeypatch.setattr(removal_bounds, "removal_bound", lambda probes: [part.mean() for _, part in probes])
    model = SimpleNamespace(working_device=torch.device("cpu"))
    estimator = removal_bounds.RemovalBoundEstimator(SimpleNamespace(uncompiled=lambda: model))
    volume = SimpleNamespace(array=SimpleNamespace(shape=(3, 400, 4096)))
    for x in (1024, 2048):
        assert estimator.around(volume, 2, np.s_[0:64, x : x + 64]) == pytest.approx([1] * 6, abs=0.01)
    corners = [(y, x) for y in (104, 504) for x in (416, 1440, 2464)] + [(104, 3488), (504, 3488)]
    assert reads == [(2, corner, (192, 192), 2) for corner in corners]
