"""Slices at stated positions: parsing, the slice grid, and the restored volume."""

from fractions import Fraction

import numpy as np
import pytest
import tifffile

import emdiffuse
from emdiffuse.config.slice_positions import match_positions, parse_positions
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.runtime.errors import ConfigError

KEPT = np.array([0, 2, 11, 14, 22, 25])
SIZE = (50, 10, 10)


def test_any_list_of_positions_is_read_from_text_or_a_file(tmp_path):
    rng = np.random.default_rng(0)
    for separator in (",", " ", "; ", "\r\n", "\t") * 4:
        steps = rng.uniform(1, 90, rng.integers(2, 400)) * rng.choice([-1, 1])
        positions = tuple(steps.cumsum().tolist())
        text = separator.join(map(str, positions))
        (tmp_path / "z.txt").write_text(f"# z in nm\n{text}\n", "utf-8-sig")
        assert parse_positions(text) == parse_positions(tmp_path / "z.txt") == positions


def test_positions_follow_a_crop():
    assert match_positions((0, 4, 9, 11), 2, (1, 3), "a") == match_positions((4, 9), 2, (1, 3), "a") == (4, 9)


@pytest.mark.parametrize("thickness", [0, 0.5, 1])
def test_every_output_slice_is_real_or_in_exactly_one_gap(thickness):
    rng = np.random.default_rng(0)
    for _ in range(6):
        offsets = (0.0, *(rng.integers(1, 24, 6) / 2).cumsum().tolist())
        grid = SliceGrid(7, Fraction(offsets[-1]) / 6, (int(rng.integers(7)),), Fraction(thickness), offsets)
        generated = [(z, gap) for gap in range(grid.gaps) for z in grid.generated(gap)]
        assert generated == [(z, grid.gap_of(z)) for z in range(grid.length) if grid.real(z) is None]


@pytest.mark.slow
@pytest.mark.parametrize("thickness", [0, 1])
def test_slices_end_up_at_their_positions(specimen, small_model, tmp_path, thickness):
    slices = specimen[KEPT, :48, :48]
    geometry = {"voxel_size": SIZE, "positions": 500 + 10 * KEPT, "thickness": thickness}
    restored = emdiffuse.restore(slices, small_model, denoise_first=False, **geometry)
    restored.save(tmp_path / "a.tif")
    saved = tifffile.imread(tmp_path / "a.tif")
    np.testing.assert_array_equal(saved, [restored[z] for z in range(len(saved))])
    measured = [part.mean(0) for part in np.split(saved, KEPT[1:])] if thickness else saved[KEPT]
    np.testing.assert_allclose(measured, slices, atol=thickness)


@pytest.mark.parametrize(
    ("positions", "message"),
    [
        ("0,50", "3 slices.*2 positions"),
        ("50,60,50", "distances"),
        ("0,nan,90", "not a number"),
        ("0,0.05,0.11", "nanometers"),
        ("absent.txt", "absent.txt"),
    ],
)
def test_invalid_positions_are_refused(specimen, small_model, positions, message):
    with pytest.raises(ConfigError, match=message):
        emdiffuse.restore(specimen[:3, :48, :48], small_model, voxel_size=SIZE, positions=positions)


@pytest.mark.parametrize(("header", "line"), [("slice,z (nm)\n", 4), ("", 3)])
def test_empty_cell_is_named_by_its_line(tmp_path, header, line):
    (tmp_path / "z.csv").write_text(f"{header}0,0\n1,50\n2,\n3,150\n", encoding="utf-8")
    with pytest.raises(ValueError, match=f"line {line} "):
        parse_positions(tmp_path / "z.csv")
