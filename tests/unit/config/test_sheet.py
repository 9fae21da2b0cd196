"""Sample sheets: the same datasets, however a spreadsheet saves them, or a message that names the cause."""

import csv
import io

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from emdiffuse.config import Dataset, validate
from emdiffuse.config.sheet import read_sheet
from emdiffuse.runtime.errors import ConfigError

NAME = st.text("09aB _äµ.-", min_size=1, max_size=8).map("x{}y".format)
SIZE = st.tuples(*[st.decimals("0.001", "99999", places=4, allow_nan=False)] * 3)
ROWS = st.dictionaries(NAME, st.tuples(NAME, SIZE), min_size=1, max_size=4)
UNITS = {"nanometer": ["nm", "Nanometer"], "micrometer": ["um", "µm", "\u03bcm"], "angstrom": ["Å"]}


@settings(max_examples=50, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    ROWS,
    st.permutations(["name", "source", "z", "y", "x", "unit", "Remarks"]),
    st.sampled_from("\t;,"),
    st.booleans(),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
    st.sampled_from(["\n", "\r\n"]),
    st.sampled_from(["", "Samples of May"]),
    st.sampled_from([(unit, short) for unit, shorts in UNITS.items() for short in shorts]),
)
def test_sheet_is_read_as_written(tmp_path, rows, columns, separator, commas, encoding, ending, title, units):
    """In any order of columns, with decimal commas, titles, empty lines, and any encoding."""
    text = io.StringIO()
    table = csv.writer(text, delimiter=separator, lineterminator=ending)
    table.writerows([[title], [], columns] if title else [columns])
    for name, (source, size) in rows.items():
        numbers = [f"{n:.4f}".replace(".", "," if commas else ".") for n in size]
        row = {"name": name, "source": source, "unit": units[1], **dict(zip("zyx", numbers, strict=True))}
        table.writerows([[row.get(column, "") for column in columns], []])
    (tmp_path / "a.csv").write_bytes(text.getvalue().encode(encoding))
    read = read_sheet(tmp_path / "a.csv")
    assert {name: row["source"] for name, row in read.items()} == {name: row[0] for name, row in rows.items()}
    for name, (_, size) in rows.items():
        stated = dict(read[name]["voxel_size"])
        assert stated.pop("unit") == units[0]
        assert tuple(float(stated[axis]) for axis in "zyx") == tuple(map(float, size))


@pytest.mark.parametrize(
    ("rows", "named"),
    [
        ("", r"a.tsv: .*no rows"),
        ("a\tb.tif\t1,250", "line 2, column z: '1,250'"),
        ("a\tb.tif\t40\na\tc.tif\t40", "line 3 .*'a'"),
    ],
)
def test_missing_sheet_content_is_named(tmp_path, rows, named):
    (tmp_path / "a.tsv").write_text(f"name\tsource\tz\n{rows}\n")
    with pytest.raises(ConfigError, match=named):
        read_sheet(tmp_path / "a.tsv")


@pytest.mark.parametrize("cell", ["1,250.5", "1.250,5", "1250,5", "1 250.5"])
def test_any_thousands_separator_is_accepted(tmp_path, cell):
    (tmp_path / "a.tsv").write_text(f"name\tsource\tz\na\tb.tif\t{cell}\n")
    assert read_sheet(tmp_path / "a.tsv")["a"]["voxel_size"] == {"z": "1250.5"}


@pytest.mark.parametrize("separator", "\t;,")
def test_thickness_may_have_a_decimal_comma(tmp_path, separator):
    (tmp_path / "a.csv").write_text('name|source|slice thickness\na|b.tif|"0,5"\n'.replace("|", separator))
    assert read_sheet(tmp_path / "a.csv")["a"]["slice_thickness"] == "0.5"


def test_every_key_of_a_dataset_is_a_column(tmp_path):
    cells = dict.fromkeys(Dataset.model_fields, "") | {"name": "a", "source": "[a]", "channel": "1"}
    cells |= {"crop": "{z: [1, 5]}", "alignment": "rigid", "alignment.least_correlation": "0.5", "z": "40 nm"}
    (tmp_path / "a.tsv").write_text("\t".join(cells) + "\n" + "\t".join(cells.values()))
    alignment = {"method": "rigid", "least_correlation": 0.5}
    expected = Dataset(source="[a]", channel=1, crop={"z": (1, 5)}, alignment=alignment, voxel_size={"z": 40})
    assert Dataset(**read_sheet(tmp_path / "a.tsv")["a"]) == expected


def test_row_with_a_hash_is_a_comment_unless_it_is_marked_as_text_or_has_results(tmp_path):
    rows = ["# name,source", "name,source", "# b,b.tif", " #one, two, three", "'#1,c.tif", "#2,d.tif"]
    (tmp_path / "a.csv").write_text("\n".join(rows))
    assert list(read_sheet(tmp_path / "a.csv")) == ["#1"]
    (tmp_path / "results/restored/#2/m").mkdir(parents=True)
    (tmp_path / "results/restored/#2/m/plan.json").touch()
    assert list(validate({"sheet": "a.csv"}, folders=[tmp_path], require_raw=False).datasets) == ["#1", "#2"]
