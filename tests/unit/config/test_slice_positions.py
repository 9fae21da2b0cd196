"""Files of slice positions, as spreadsheets save them."""

import csv
import io
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from emdiffuse.config.slice_positions import match_positions, mean_spacing, parse_positions
from emdiffuse.config.units import NANOMETERS_BY_SPELLING, UNIT_BY_SPELLING
from emdiffuse.runtime.errors import ConfigError

TABLES = {
    "one column": ("", "{z}"),
    "header": ("z", "{z}"),
    "header with spaces": ("Position of the slice (nm)", "{z}"),
    "micrometers": ("z [µm]", "{um}"),
    "numbered": ("", "{n}{d}{z}"),
    "numbered, with a header": ("slice{d}height in um", "{n}{d}{um}"),
    "named column": ("file{d}Z (nm){d}zoom", "s{n}.tif{d}{z}{d}3"),
}


@pytest.mark.parametrize(("delimiter", "point"), [(",", "."), (";", ","), ("\t", ","), (",", ",")])
@pytest.mark.parametrize("table", TABLES)
def test_positions_are_read_from_a_spreadsheet(tmp_path, table, delimiter, point):
    def cell(number):
        text = f"{number:.10g}".replace(".", point)
        return f'"{text}"' if delimiter in text else text

    rng, (header, row) = np.random.default_rng(0), TABLES[table]
    for encoding in ("utf-8-sig", "cp1252", "utf-16"):
        positions = rng.integers(40, 400, rng.integers(4, 30)).cumsum() / 4
        lines = [row.format(n=n, d=delimiter, z=cell(z), um=cell(z / 1000)) for n, z in enumerate(positions)]
        (tmp_path / "z.csv").write_text("\r\n".join([header.format(d=delimiter), *lines, ""]), encoding)
        np.testing.assert_allclose(parse_positions(tmp_path / "z.csv"), positions)


@pytest.mark.slow
@settings(max_examples=150)
@given(
    steps=st.lists(st.integers(40, 400), min_size=4, max_size=8),
    unit=st.sampled_from(sorted(UNIT_BY_SPELLING)),
    heading=st.sampled_from(["z ({})", "Z [{}]", "depth in {}", "z_{}", "position of a slice / {}"]),
    case=st.sampled_from([str.lower, str.capitalize]),
    title=st.sampled_from(
        [[], [["Positions of block A; May"], []], [["Log"], ["Block", "7"], ["2026-03-14"]]]
    ),
    others=st.sampled_from([[], ["slice"], [""], ["", "slice"]]),
    separator=st.sampled_from("\t;,"),
    point=st.sampled_from(".,"),
)
def test_title_and_unit_are_understood(steps, unit, heading, case, title, others, separator, point):
    positions, text = np.cumsum(steps) / 4, io.StringIO()
    rows = [
        [*(name and str(number) for name in others), str(z).replace(".", point)]
        for number, z in enumerate(positions)
    ]
    csv.writer(text, delimiter=separator).writerows([*title, [*others, heading.format(case(unit))], *rows])
    with TemporaryDirectory() as folder:
        (file := Path(folder, "z.csv")).write_text(text.getvalue(), encoding="utf-8", newline="")
        np.testing.assert_allclose(parse_positions(file), positions * NANOMETERS_BY_SPELLING[unit])


@settings(max_examples=60)
@given(st.text('015,.;\t\n\r "z(A)#-[e'))
def test_any_text_is_read_or_refused(text):
    with suppress(ValueError):
        assert np.isfinite(parse_positions(f"{text},")).all()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0,50\n100,150\n200", (0, 50, 100, 150, 200)),
        ("0\n10,25\n30,50", (0, 10.25, 30.5)),
        ("0;50,5;1.101,5", (0, 50.5, 1101.5)),
        ("z (A),\n0,\n500,", (0, 50)),
        ("Depths in µm\nslice,z\n0,0\n1,0.5\n2,1", (0, 500, 1000)),
        ("[\n0,\n50,\n110\n]", (0, 50, 110)),
    ],
)
def test_commas_separate_numbers_or_decimals(text, expected):
    assert parse_positions(text) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("x;y\n0;0\n50;5\n90;7", "columns"),
        ("z\n0\nn/a\n90", "'n/a'"),
        ("z (px)\n0\n6", r"'z \(px\)'"),
        ("z (steps)\n0\n6", r"'z \(steps\)'"),
        ("slice\n1\n2\n3", "'slice'"),
    ],
)
def test_unclear_table_is_refused(tmp_path, text, message):
    (tmp_path / "z.csv").write_text(text, encoding="utf-8")
    with pytest.raises(ValueError, match=message):
        parse_positions(tmp_path / "z.csv")


@pytest.mark.parametrize(
    ("header", "unit"),
    [
        ("z (A)", 0.1),
        ("slice z_um", 1000),
        ("Positions in µm", 1000),
        ("unit: um", 1000),
        ("z (nm)\ncut in May", 1),
        ("(a) the z of sample A, depth a guess", 1),
    ],
)
@pytest.mark.parametrize("rows", [[2, 5, 9], [[0, 2], [1, 5], [2, 9]]])
def test_unit_in_a_comment_is_honoured(tmp_path, rows, header, unit):
    np.savetxt(tmp_path / "z.txt", rows, "%d", header=header, encoding="utf-8")
    np.testing.assert_allclose(parse_positions(tmp_path / "z.txt"), np.multiply([2, 5, 9], unit))


def read(folder, text):
    (folder / "z.txt").write_text(text, encoding="utf-8")
    return parse_positions(folder / "z.txt")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("9 5 1", (9, 5, 1)),
        ("1\n2\n3", (1, 2, 3)),
        ("z\n1\n2", (1, 2)),
        ("z\n1\n2\n5", (1, 2, 5)),
        ("z (nm)\n1\n2\n3", (1, 2, 3)),
        ("z\n1 050\n1 100", (1050, 1100)),
        ("1 100\n1 200", (1100, 1200)),
        ("1 050\n2 100\n4 000", (1050, 2100, 4000)),
        ("1 100\n2 200\n3 400", (100, 200, 400)),
        ("slice height\n1 100\n2 200\n3 400", (100, 200, 400)),
        ("thickness z in um\n7 1\n7 3", (1000, 3000)),
        ("z (um) size (mm)\n1 7\n3 7", (1000, 3000)),
        ("size (mm);z (um);area (m)\n7;1;7\n7;3;7", (1000, 3000)),
        ("number (mm),depthUm\n1,5\n2,7\n3,8", (5000, 7000, 8000)),
        ("Depths in mm\nz (um)\n1\n3", (1000, 3000)),
        ("a;b\nz\n1\n3", (1, 3)),
        ("Log of May\nBlock A\nheight (um)\n1\n3", (1000, 3000)),
        ("block,day\nA,8\nname,z\na,1\nb,3", (1, 3)),
        ("z\n0,5\n1,5", (0.5, 1.5)),
        ("0,5\n1,5", (0.5, 1.5)),
        ("1,5\n5,6", (1.5, 5.6)),
        ("6,5\n5,4", (6.5, 5.4)),
        ("1,2\n3,4", (1, 2, 3, 4)),
        ("4,3\n2,1", (4, 3, 2, 1)),
        ("1,5\n2", (1.5, 2)),
        ("1\n2,5\n7", (1, 2.5, 7)),
        ("1,5\n", (1, 5)),
        ("1,5\n2,6\n3,9", (5, 6, 9)),
    ],
)
def test_ambiguous_commas_and_spaces_are_told_apart(tmp_path, text, expected):
    assert read(tmp_path, text) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("5", "one position for each slice"),
        ("1\n5\n5\n9", "slice 2 at 5 nm does not lie beyond slice 1 at 5 nm.*thousands$"),
        ("9\n5\n6\n1", "slice 2 at 6 nm"),
        ("name;z\na;1\nb\nc;5", "line 3 has no position"),
        ("z;pos\n1;2\n5;6", "exactly one"),
        ("100 100\n200 110", "name the columns"),
        ("z\n2 100\n1 100\n3 100", "thousands$"),
        ("z\n1\n" + "x" * 40, f"^'{'x' * 30}' is not a number"),
    ],
)
def test_refusal_names_the_faulty_position(tmp_path, text, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, text)


def test_positions_may_be_absent_but_a_file_may_not():
    assert parse_positions(None) == parse_positions([]) == ()
    assert parse_positions("1 5") == (1, 5)
    with pytest.raises(ValueError, match="there is no file"):
        parse_positions("gone.txt")


def test_positions_cover_the_whole_source_or_its_crop():
    assert match_positions((9, 7, 4, 0), 2, (1, 3), "a") == match_positions((7, 4), 2, (1, 3), "a") == (7, 4)
    assert match_positions((), 2, None, "a") == ()
    with pytest.raises(ConfigError, match="2 slices, but 3 positions"):
        match_positions((9, 7, 4), 2, None, "a")
    assert mean_spacing((14, 7, 4, 2)) == 4
