"""A slice stays where it is until the evidence says otherwise."""

import json

import cv2
import numpy as np
import pytest
import tifffile
from helpers import write_volume

import emdiffuse
from benchmarks.registration.needless_alignment import DISPLACED, draw, outcome_of
from emdiffuse.config import Alignment
from emdiffuse.config.instruments import Instrument
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.register import register
from emdiffuse.registration.stacks.estimation import estimate_alignment
from emdiffuse.registration.stacks.measuring import finest_binning


@pytest.fixture
def one_mirrored(specimen):
    stack = specimen[:14:2, :128, :128].copy()
    stack[3] = stack[3, :, ::-1]
    return stack


@pytest.mark.parametrize(
    "jolts",
    [
        {0: (0, 7), 8: (28, 3)},
        pytest.param(
            {2: (5, 5), 3: (-6, 2), 6: (0, -9), 9: (7, 0), 10: (3, 8)}, marks=pytest.mark.exhaustive
        ),
    ],
)
def test_only_displaced_slices_move_and_all_keep_their_values(specimen, jolts):
    truth = specimen[:24:2, 42:170, 42:170]
    corners = [np.subtract(42, jolts.get(z, (0, 0))) for z in range(12)]
    stack = np.stack([specimen[2 * z, y : y + 128, x : x + 128] for z, (y, x) in enumerate(corners)])
    source = ArraySource(stack)
    source.odd_slices = "keep"
    result, alignment = aligned(source, 2)
    assert alignment.transforms.moved == list(jolts)
    np.testing.assert_array_equal(result.read(0, 12)[:, 10:80, 10:110], truth[:, 10:80, 10:110])


def test_mirrored_block_face_is_not_shifted_to_a_chance_match(specimen):
    stack = specimen[:12:2, :128, :128].copy()
    stack[3] = stack[3, :, ::-1]
    alignment = estimate_alignment(ArraySource(stack), 2, any_angle=False)
    assert not alignment.transforms.moved and alignment.quality["bridged"] == [3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "is_turned"),
    [
        ({"instrument": "fib-sem"}, False),
        ({"instrument": "sbf-sem"}, False),
        ({"instrument": "fib-sem", "align": True}, True),
        ({"instrument": "serial-sections"}, True),
    ],
)
def test_block_face_is_mirrored_only_on_request(one_mirrored, caplog, settings, is_turned):
    scan = emdiffuse.restore(one_mirrored, "linear", factor=2, odd_slices="keep", **settings).scan
    expected = one_mirrored[3, :, ::-1] if is_turned else one_mirrored[3]
    np.testing.assert_array_equal(scan[3], expected)
    warnings = " ".join(record.getMessage() for record in caplog.records if record.levelname == "WARNING")
    assert ("has mirrored slice 3" in warnings) == is_turned


@pytest.mark.slow
@pytest.mark.parametrize(("instrument", "mirrored"), [(Instrument.sbf_sem, []), (None, [3])])
def test_register_stage_follows_the_instrument(one_mirrored, tmp_path, instrument, mirrored):
    volume = write_volume(tmp_path / "v.ome.zarr", one_mirrored, (20, 10, 10))
    outputs = (tmp_path / name for name in ("out.ome.zarr", "q.json", "q.png"))
    register(volume, Alignment(method="if-needed"), *outputs, instrument)
    assert json.loads((tmp_path / "q.json").read_bytes())["mirrored"] == mirrored


@pytest.mark.parametrize(("spacing", "zoom"), [(1, 2), (4, 3), (10, 2)])
def test_finer_pixels_give_the_same_patches(spacing, zoom):
    binning = finest_binning((300, 300), spacing, 10)
    assert finest_binning((300 * zoom, 300 * zoom), spacing * zoom, 10 / zoom) // zoom == binning


@pytest.mark.slow
def test_enlarged_tissue_stays_where_it_is(real_data):
    slices = tifffile.imread(real_data / "medulla_training1_250.tif")[100:124:2, :160, :160]
    enlarged = np.stack(
        [cv2.resize(each, None, fx=3, fy=3, interpolation=cv2.INTER_CUBIC) for each in slices]
    )
    assert not estimate_alignment(ArraySource(enlarged), 6, pixel_size=10 / 3).transforms.moved


@pytest.mark.slow
@pytest.mark.parametrize("any_angle", [False, True])
@pytest.mark.parametrize("side", [160, 256, 512])
def test_weakly_matching_hippocampus_is_neither_moved_nor_doubted(real_data, side, any_angle):
    slices = tifffile.imread(real_data / "more/hippocampus_every_8th_11x512.tif")[:, :side, -side:]
    alignment = estimate_alignment(ArraySource(slices), 8, any_angle=any_angle, pixel_size=5)
    assert not alignment.transforms.moved and not alignment.warnings


@pytest.mark.slow
@pytest.mark.parametrize(("side", "y", "x"), [(200, 198, 172), (256, 222, 85), (256, 248, 81)])
def test_hippocampus_continues_without_a_pixel_size(real_data, caplog, side, y, x):
    slices = tifffile.imread(real_data / "more/hippocampus_every_8th_11x512.tif")[:, y:, x:][:, :side, :side]
    _, alignment = aligned(ArraySource(slices), 8, any_angle=False)
    assert not alignment.transforms.moved and "does not continue" not in caplog.text


@pytest.mark.parametrize(
    ("name", "spacing"), [("hippocampus_oblique_14x205", 10), ("hippocampus_dendrite_14x231", 6)]
)
def test_oblique_and_parallel_structures_are_no_motion_of_the_microscope(real_data, name, spacing):
    source = ArraySource(tifffile.imread(real_data / f"more/{name}.tif"))
    alignment = estimate_alignment(source, spacing, any_angle=False, pixel_size=5)
    assert not alignment.transforms.moved and "removed" not in alignment.sentence


@pytest.mark.parametrize(
    ("path", "report", "side", "drift", "is_removed"),
    [
        ([0] * 4 + [14] * 4, "jumps", 112, "keep", True),
        ([0] * 4 + [14] * 4, "jumps by up to 14 pixels at slice 4", 110, "keep", False),
        ([0] * 7 + [14], "jumps by up to 14 pixels at slice 7", 110, "keep", False),
        (range(0, 64, 8), "drifts by 5", 112, "keep", True),
        (range(0, 64, 8), "drifts by 5", 110, "keep", False),
        (range(0, 64, 8), "drifts by 5", 110, "remove", True),
    ],
)
def test_lasting_motion_in_a_small_field_is_reported_and_removed_only_on_request(
    specimen, path, report, side, drift, is_removed
):
    """At a spacing of 3 pixels, fields are judged from 112 pixels on."""
    stack = np.stack([specimen[z, y : y + side, :side] for z, y in enumerate(path)])
    alignment = estimate_alignment(ArraySource(stack), 3, any_angle=False, drift=drift)
    moves = alignment.transforms.matrices[:, 1, 2]
    assert np.ptp(moves + path) < 3 if is_removed else not alignment.transforms.moved
    assert (report in alignment.sentence) == ("--drift remove" in alignment.sentence) == (not is_removed)
    assert any("jumps" in warning for warning in alignment.warnings) == ("jumps" in alignment.sentence)


def test_displaced_slice_in_a_small_field_is_put_back(specimen):
    stack = np.stack([specimen[z, 14 * (z == 4) :][:110, :110] for z in range(8)])
    alignment = estimate_alignment(ArraySource(stack), 3, any_angle=False)
    assert alignment.transforms.moved == [4] and not alignment.warnings


@pytest.mark.slow
@pytest.mark.parametrize("displaced", DISPLACED)
def test_seeded_part_of_the_benchmark(real_data, displaced):
    volume = tifffile.imread(real_data / "more/hippocampus_5nm_80x160.tif")
    outcomes = [outcome_of(draw(volume, 5, 1, seed, displaced)) for seed in range(8)]
    assert not [seed for seed, outcome in enumerate(outcomes) if outcome.is_harmed]
    # A warning is right if a displaced slice remains far from its place.
    assert all(max(outcome.errors, default=0) > 4 for outcome in outcomes if outcome.has_warning)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "pixel", "seed", "displaced"),
    [("more/hemibrain_8nm_92x128x128", 8, 2053, "one"), ("medulla_training2_250", 10, 5000, "none")],
    ids=["chance match after a jolt", "tissue that seems to rotate"],
)
def test_misleading_stacks_of_the_benchmark(real_data, name, pixel, seed, displaced):
    volume = tifffile.imread(real_data / f"{name}.tif")
    assert not outcome_of(draw(volume, pixel, 1, seed, displaced)).is_harmed
