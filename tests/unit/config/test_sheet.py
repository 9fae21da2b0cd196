"""Sample sheets: the same datasets, however a spreadsheet saves them, or a message that names the cause."""

import csv
import io

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from emdiffuse.config import Dataset, validate
from emdiffuse.config.sheet import expand_sheet, read_sheet
from emdiffuse.runtime.errors import ConfigError

NAME = st.text("09aB _äµ.-", min_size=1, max_size=8).map("x{}y".format)
SIZE = st.tuples(*[st.decimals("0.001", "99999", places=4, allow_nan=False)] * 3)
ROWS = st.dictionaries(NAME, st.tuples(NAME, SIZE), min_size=1, max_size=4)
UNITS = {"nanometer": ["nm", "Nanometer"], "micrometer": ["um", "µm", "\u03bcm"], "angstrom": ["Å"]}


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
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


def sheet(folder, text):
    (folder / "a.tsv").write_text(text.replace("|", "\t"))
    return folder / "a.tsv"


@pytest.mark.parametrize(
    ("columns", "cells", "keys"),
    [
        ("repair", "slices", {"repair": "slices"}),
        ("repair", "slices; stripes", {"repair": ["slices", "stripes"]}),
        ("series|channel|level", "1|BSE|2", {"series": 1, "channel": "BSE", "level": "2"}),
        ("unit|override", "um|yes", {}),
        (
            "z|unit|override",
            "1.250|µm.|yes",
            {"voxel_size": {"z": "1.250", "unit": "micrometer", "override": "yes"}},
        ),
        ("Voxel size|unit", "z=2|um", {"voxel_size": {"z": 2, "unit": "micrometer"}}),
    ],
)
def test_cells_become_keys_of_a_dataset(tmp_path, columns, cells, keys):
    assert read_sheet(sheet(tmp_path, f"name|source|{columns}\na|b|{cells}")) == {
        "a": {"source": "b", **keys}
    }


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "the sheet is empty"),
        ("\nname|file\na|b", "no column 'source' in line 2"),
        ("name|source||chanel\na|b|c|1", "unknown column 'chanel'.*did you mean 'channel'"),
        ("name|source|Gruop\na|b|1", "did you mean 'group'"),
        ("name|source|corp\na|b|1", "did you mean 'crop'"),
        ("name|source|thickness\na|b|1", "did you mean 'slice_thickness'"),
        ("name|source|z (nm)\na|b|1", "did you mean 'z'"),
        ("name|source|Pixel size [nm]\na|b|1", "did you mean 'voxel_size'"),
        ("name|source|aligment.drift\na|b|keep", "did you mean 'alignment'"),
        ("name|source|denoiser\na|b|mine", "it belongs under restorations"),
        ("name|source|Align\na|b|false", "call it `alignment`"),
        ("name|source|factor\na|b|4", "`voxel_size`"),
        ("name|source|Unit\na|b|Cell Biology", "no unit of length"),
        ("name|source|z|Z\na|b|1|2", "two columns 'z'"),
        ("name|source\na|b|c", "'c' is in a column without a heading"),
        ("name|source\n|b", "line 2 has no name"),
        ("name|source|crop|crop.y\na|b|z=0:1|[0, 1]", "both `crop` and `crop.y`"),
        ("name|source|z|voxel size\na|b|1|2", "both `voxel_size`"),
        ("name|source|z|y\na|b|1.250|4,5", "may be 1.250 or 1250"),
    ],
)
def test_faulty_sheet_is_explained(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        read_sheet(sheet(tmp_path, text))


def test_rows_are_restored_with_their_truth(tmp_path):
    values = {"sheet": sheet(tmp_path, "name|source|truth\na|a.tif|b\nb|b.tif|")}
    assert expand_sheet(values)["restorations"] == [{"dataset": "a", "truth": "b"}]
    assert expand_sheet(values | {"models": {"m": {}}})["restorations"] == [{"dataset": "a", "truth": "b"}]
    expanded = expand_sheet(values | {"restorations": [{"dataset": "c"}, {"dataset": "*"}]})
    assert expanded["restorations"] == [
        {"dataset": "c"},
        {"dataset": "a", "truth": "b", "is_scored_row": True},
        {"dataset": "b"},
    ]
    with pytest.raises(ConfigError, match="'b' is also a dataset"):
        expand_sheet(values | {"datasets": {"b": {}, "c": {}}})


def test_title_may_precede_the_header(tmp_path):
    assert list(read_sheet(sheet(tmp_path, "title\n" * 5 + "name|source\na|b"))) == ["a"]
    with pytest.raises(ConfigError, match="no header line"):
        read_sheet(sheet(tmp_path, "title\n" * 100 + "name|source\na|b"))


def sheet_with_notes(folder, notes, separator, column=2):
    rows = [["name", "source"], *([f"s{number}", f"s{number}.tif"] for number in range(len(notes)))]
    for row, note in zip(rows, ["notes", *notes], strict=True):
        row.insert(column, note)
    (folder / "a.tsv").write_text("\n".join(map(separator.join, rows)), encoding="utf-8")
    return folder / "a.tsv"


@pytest.mark.parametrize("separator", "\t;,")
@pytest.mark.parametrize("column", [0, 1, 2])
@pytest.mark.parametrize(
    "notes",
    [
        ['"'],
        ['"', '"'],
        ['"', "", '"'],
        ['" ', '" ', '" '],
        ['"as above', ""],
        ['"as above', '"'],
        ['"', '"a"'],
    ],
)
def test_stray_quotation_mark_is_refused_with_its_line(tmp_path, notes, column, separator):
    sheet = sheet_with_notes(tmp_path, ['"two\nlines"', *notes], separator, column)
    with pytest.raises(ConfigError, match=r"a.tsv: line 4: .*quotation mark"):
        read_sheet(sheet)


@pytest.mark.parametrize("separator", "\t;,")
@pytest.mark.parametrize("column", [0, 1, 2])
@pytest.mark.parametrize(
    "note",
    ['"fixed,\nwashed,\nrinsed, stained, cut; dried"', '"\nfixed\r\n\nand cut\n"', '3" grid', '"a ""b""\nc"'],
)
def test_note_may_have_several_lines_and_quotation_marks(tmp_path, note, column, separator):
    assert list(read_sheet(sheet_with_notes(tmp_path, [note, "", note], separator, column))) == [
        "s0",
        "s1",
        "s2",
    ]


@pytest.mark.parametrize(
    ("row", "words"),
    [
        ("b.1\tb.tif\tforty", "forty"),
        ("b/c\tb.tif\t40", "a name may"),
        ("B\tb.tif\t40", "only in case"),
        ("c\tmissing.tif\t40", "missing.tif"),
        ('c\tb.tif\t"\t"', "quotation mark"),
        ("own\tb.tif\t40", "also a dataset"),
    ],
)
def test_error_in_a_row_names_the_sheet_and_the_line(tmp_path, row, words):
    (tmp_path / "b.tif").touch()
    rows = ["name\tsource\tz\tnotes", 'b\tb.tif\t40\t"two\nlines"', "", row]
    (tmp_path / "a.tsv").write_text("\n".join(rows), encoding="utf-8")
    values = {"sheet": "a.tsv", "datasets": {"own": {"source": "b.tif"}}}
    with pytest.raises(ConfigError, match=f"^[^:]*a.tsv: line 5: .*{words}"):
        validate(values, "config.yaml", [tmp_path])


def test_error_in_the_configuration_is_not_blamed_on_the_sheet(tmp_path):
    (tmp_path / "a.tsv").write_text("name\tsource\nb\ta.tsv\n", encoding="utf-8")
    with pytest.raises(ConfigError, match=r"^config.yaml: datasets.b2.source"):
        validate({"sheet": "a.tsv", "datasets": {"b2": {"source": "no.tif"}}}, "config.yaml", [tmp_path])


def test_columns_of_the_user_stay_text_under_their_headings(tmp_path):
    own = ["Genotype", "Site", "species", "sample", "date", "Dose (e/nm2)", "group leader", "notes", "No."]
    rows = [["name", "source", "group", *own, "#price"], ["a", "b.tif", "007", *["[1, <b>]"] * len(own), "9"]]
    (tmp_path / "a.tsv").write_text("\n".join("\t".join(row) for row in rows))
    dataset = Dataset(**read_sheet(tmp_path / "a.tsv")["a"])
    assert dataset.group == "007" and dataset.notes == dict.fromkeys(own, "[1, <b>]")


@pytest.mark.parametrize("entries", [[], [{"dataset": "*", "sampler": {"strength": 1}}], [{"dataset": "a"}]])
def test_row_states_its_order(entries, tmp_path):
    (tmp_path / "a.tsv").write_text(
        "name\tsource\tModel\tStrength\tExport\na\ta.tif\tlinear\t0,5\tmrc\nb\tb.tif\n"
    )
    values = {"sheet": str(tmp_path / "a.tsv"), "restorations": entries, "export": "tiff"}
    config = validate(values, require_raw=False)
    assert [(item.model, item.sampler.strength) for item in config.restorations_of("a")] == [("linear", 0.5)]
    assert not any(item.model for item in config.restorations_of("b"))
    assert (config.export_format("a"), config.export_format("b")) == ("mrc", "tiff")
    with pytest.raises(ConfigError, match="also set under `restorations`"):
        validate(values | {"restorations": [{"dataset": "a", "model": "vemdiffuse"}]}, require_raw=False)
