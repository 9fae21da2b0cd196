"""How an evaluation divides a volume into blocks and samples them, on layouts worked out by hand."""

from collections import Counter
from fractions import Fraction
from itertools import product

import numpy as np
import pytest

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import blocks
from emdiffuse.evaluation.blocks import BlockLayout, equal_parts, sample_boxes, valid_ssim_range


@pytest.fixture(autouse=True)
def _limits_of_the_examples(monkeypatch):
    """The examples below are worked out for these limits, whatever the package has."""
    limits = {"MAX_BLOCK_SIDE": 256, "MAX_BLOCK_DEPTH": 32, "MAX_BLOCKS": 64}
    for name, value in (limits | {"MIN_COSTLY_VOXELS": 500_000, "BOOTSTRAP_RUN_LENGTH": 16}).items():
        monkeypatch.setattr(blocks, name, value)


def layout_of(grid, height=4, width=6):
    return BlockLayout(grid, (grid.length, height, width))


def extents(layout, axis):
    return sorted({(box[axis].start, box[axis].stop) for box in layout.measured_boxes})


def costly_slices(layout):
    return [
        int(block.box[0].start + block.counted[0][row]) for block in layout.blocks() for row in block.costly
    ]


@pytest.mark.parametrize(
    ("grid", "layers"),
    [
        (ImageStack(33), [(0, 32), (32, 33)]),
        (SliceGrid(12, Fraction(6)), [(0, 30), (30, 60), (60, 67)]),
        (SliceGrid(6, Fraction(6)), [(0, 31)]),
        (SliceGrid(3, Fraction(40)), [(0, 40), (40, 81)]),
        (SliceGrid(14, Fraction(5, 2)), [(0, 30), (30, 33)]),
        (SliceGrid(7, Fraction(7), thickness=Fraction(1)), [(0, 31), (31, 49)]),
        (SliceGrid(40, Fraction(1), missing=(35,)), [(32, 40)]),
    ],
)
def test_blocks_span_whole_gaps_and_hold_generated_slices(grid, layers):
    assert extents(layout_of(grid), axis=0) == layers


def test_planes_are_divided_into_equal_tiles_of_up_to_256_pixels():
    assert extents(layout_of(ImageStack(1), 256, 257), axis=1) == [(0, 256)]
    assert extents(layout_of(ImageStack(1), 256, 257), axis=2) == [(0, 128), (128, 257)]
    assert equal_parts(11, 3) == [slice(0, 3), slice(3, 7), slice(7, 11)]


def test_block_has_a_margin_that_does_not_count(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 10)
    monkeypatch.setattr(blocks, "MAX_BLOCK_DEPTH", 6)
    layout = layout_of(SliceGrid(7, Fraction(3)), 18, 30)
    block = list(layout.blocks())[9]
    assert block.index == 9
    assert layout.measured_boxes[9] == np.s_[6:12, 9:18, 0:10]
    assert block.box == np.s_[1:17, 4:18, 0:15]
    assert block.own == np.s_[5:11, 5:14, 0:10]
    assert block.generated.tolist() == [z % 3 > 0 for z in range(1, 17)]
    assert [list(axis) for axis in block.counted] == [[6, 7, 9, 10], [*range(5, 14)], [*range(10)]]
    assert [list(axis) for axis in block.windows] == [[6, 7, 9, 10], [*range(5, 9)], [*range(5, 10)]]
    assert [list(axis) for axis in block.places] == [[7, 8, 10, 11], [*range(9, 18)], [*range(10)]]
    assert layout.voxels == 12 * 18 * 30


def test_axis_shorter_than_a_window_counts_whole():
    assert valid_ssim_range(10) == slice(0, 10)
    assert valid_ssim_range(11) == slice(5, 6)


def test_bootstrap_draws_gaps_runs_of_planes_and_blocks():
    layout = layout_of(SliceGrid(4, Fraction(5, 2)), 17, 260)
    groups = {name: values.tolist() for name, values in layout.groups.items()}
    assert groups == {
        "xy": [0, 0, 0, 1, 1, 2, 2, 2],
        "xz": [0] * 16 + [1],
        "yz": [x // 16 for x in range(260)],
        "xyz": [0, 1],
    }
    assert layout.lengths == {"xy": 8, "xz": 17, "yz": 260, "xyz": 2}
    assert layout.bootstrap_units == "gaps (xy), runs of 16 planes (xz, yz) and blocks (xyz)"


def test_bootstrap_draws_images():
    layout = layout_of(ImageStack(3))
    assert {name: values.tolist() for name, values in layout.groups.items()} == {"xy": [0, 1, 2]}
    assert layout.bootstrap_units == "images"
    assert layout.sample_description == ""


def test_more_than_64_blocks_are_sampled():
    complete = layout_of(ImageStack(1), 8 * 256, 8 * 256)
    assert (complete.total, complete.is_sampled, complete.sample_description) == (64, False, "")
    sampled = layout_of(ImageStack(1), 5 * 256, 13 * 256)
    assert (sampled.total, sampled.is_sampled, sampled.voxels) == (65, True, 64 * 256 * 256)
    assert sampled.sample_description.startswith(
        "Measured on 64 of 65 blocks of up to 256 x 256 pixels, drawn at random (seed 0)"
    )


def test_bootstrap_draws_all_planes_of_a_sampled_block_together(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCKS", 5)
    layout = layout_of(SliceGrid(12, Fraction(6)), 301, 515)
    assert layout.bootstrap_units == "blocks"
    assert layout.groups["xyz"].tolist() == [0, 1, 2, 3, 4]
    for axis, name in enumerate(("xy", "xz", "yz")):
        sides = [box[axis].stop - box[axis].start for box in layout.measured_boxes]
        assert np.bincount(layout.groups[name]).tolist() == sides
        for block in layout.blocks():
            assert set(layout.groups[name][block.places[axis]]) == {block.index}
    assert layout.costly_per_gap == 1


def test_sample_of_boxes_is_ordered_repeatable_and_spread_out():
    parts = [equal_parts(10, 10), equal_parts(6, 3)]
    every = list(product(*parts))
    assert sample_boxes(parts, limit=30) == sample_boxes(parts, limit=31) == every
    sample = sample_boxes(parts, limit=12)
    numbers = [every.index(box) for box in sample]
    assert len(numbers) == 12 and numbers == sorted(set(numbers))
    assert numbers[0] < 10 and numbers[-1] >= 20
    assert sample_boxes(parts, limit=12) == sample


@pytest.mark.parametrize(
    ("grid", "height", "width", "count"),
    [
        (SliceGrid(6, Fraction(6)), 250, 400, 1),
        (SliceGrid(6, Fraction(6)), 250, 399, 2),
        (SliceGrid(6, Fraction(6)), 125, 200, 4),
        (SliceGrid(6, Fraction(6)), 900, 700, 1),
        (SliceGrid(9, Fraction(1), missing=(2, 3, 4)), 500, 400, 3),
    ],
)
def test_costly_metrics_cover_half_a_million_voxels(grid, height, width, count):
    assert layout_of(grid, height, width).costly_per_gap == count


@pytest.mark.parametrize("count", [1, 2, 4])
def test_costly_metrics_take_each_position_in_a_gap_equally_often(monkeypatch, count):
    monkeypatch.setattr(blocks, "MIN_COSTLY_VOXELS", count * 10 * 4 * 6)
    layout = layout_of(SliceGrid(11, Fraction(6)))
    slices = costly_slices(layout)
    assert Counter(z // 6 for z in slices) == dict.fromkeys(range(10), count)
    assert Counter(z % 6 for z in slices) == dict.fromkeys(range(1, 6), 2 * count)
    assert f"on {count} of the up to 5 generated slices of each gap" in layout.sample_description


def test_only_gaps_with_more_slices_than_are_measured_count_as_sampled(monkeypatch):
    grid = SliceGrid(5, Fraction(2), missing=(2,))
    monkeypatch.setattr(blocks, "MIN_COSTLY_VOXELS", 3 * 3 * 4 * 6)
    assert costly_slices(layout_of(grid)) == [1, 3, 4, 5, 7]
    assert layout_of(grid).sample_description == ""
    monkeypatch.setattr(blocks, "MIN_COSTLY_VOXELS", 2 * 3 * 4 * 6)
    assert len(costly_slices(layout_of(grid))) == 4
    assert "on 2 of the up to 3 generated slices" in layout_of(grid).sample_description
