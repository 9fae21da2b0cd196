"""Configurations are read as they were typed, in the encodings of editors, and within stated limits."""

import re

import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as st

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.config.text import (
    MAX_NESTING_DEPTH,
    MAX_VALUE_COUNT,
    decode_text,
    parse_yaml,
    read_mapping,
    read_text_file,
)
from emdiffuse.runtime.errors import ConfigError

SPECIAL = "\u0085\ufeff\u2028\u2029\xa0"
"""What YAML takes for layout, and the no-break space, which is refused beside a key."""
LETTERS = st.text(st.characters(codec="utf-8", exclude_categories=["Cs", "Cc"], exclude_characters=SPECIAL))
SINGLE = st.none() | st.booleans() | st.integers(-(10**9), 10**9) | st.floats(-1e6, 1e6) | LETTERS
VALUES = st.recursive(
    SINGLE, lambda v: st.lists(v, max_size=3) | st.dictionaries(LETTERS, v, max_size=3), max_leaves=12
)


@pytest.mark.slow
@settings(max_examples=80)
@given(st.dictionaries(LETTERS, VALUES, max_size=4), st.booleans())
@example({"<<": None}, False)
def test_yaml_output_round_trips(values, flow):
    text = yaml.safe_dump(values, allow_unicode=True, default_flow_style=flow)
    assert parse_yaml(text, "it") == values


def test_merged_keys_give_way_to_those_of_the_mapping():
    text = "first: &shared {a: 1, b: 2}\nsecond: {<<: *shared, b: 3}"
    assert parse_yaml(text, "it")["second"] == {"a": 1, "b": 3}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("title", ["Müller “Café”", "5 µm", "20 €", "Å", "Größe…"])
def test_file_is_read_in_the_encodings_of_editors(tmp_path, encoding, title):
    (tmp_path / "config.yaml").write_bytes(f"title: {title}\r\n".encode(encoding))
    assert read_mapping(tmp_path / "config.yaml", Config) == {"title": title}


@settings(max_examples=200)
@given(LETTERS, st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]))
@example('units: "\N{GREEK SMALL LETTER MU}m" "\N{GREEK SMALL LETTER MU}m"', "utf-8-sig")
def test_unicode_is_never_taken_for_a_code_page(text, encoding):
    assert decode_text(text.encode(encoding)) == text


@settings(max_examples=100)
@given(st.binary(max_size=40))
def test_keys_of_a_microscope_are_found_among_any_bytes(noise):
    assert "PixelSize=4" in decode_text(b"PixelSize=4\n" + noise)


def test_suffix_decides_between_json_and_yaml(tmp_path):
    """YAML reads a number without a decimal point, but with an exponent, as text."""
    for name in ("a.JSON", "a.yaml"):
        (tmp_path / name).write_text('{"rate": 1e-05}')
    assert read_mapping(tmp_path / "a.JSON", Config) == {"rate": 1e-5}
    assert read_mapping(tmp_path / "a.yaml", Config) == {"rate": "1e-05"}


def test_settings_of_a_job_are_those_that_the_workflow_wrote():
    config = Config(title="\N{MICROSCOPE}", datasets={"a": {"source": "a.tif"}})
    assert parse(Config, config.canonical()) == config


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("a.yaml", "", "is empty"),
        ("a.yaml", "# title: a\n", "is empty"),
        ("a.json", "\n", "is empty"),
        ("a.yaml", "- a", "expected a mapping"),
        ("a.json", "title: a", "not valid JSON: .*line 1"),
        ("a.json", '{"a": 1, "a": 2}', "the key 'a' appears twice"),
        ("a.yaml", "```yaml\ntitle: a\n```", "line 1: a code fence"),
        ("a.yaml", "title: a\nseed:\xa01", "line 2: .*no-break space"),
        ("a.yaml", "datasets:\n\xa0\xa0a: {}", "line 2: .*no-break space"),
        ("a.yaml", "datasets:\n  a: {source:\xa0a.tif}", "line 2: .*no-break space"),
    ],
)
def test_refusal_of_a_file_names_the_cause(tmp_path, name, text, message):
    (tmp_path / name).write_text(text, encoding="utf-8")
    with pytest.raises(ConfigError, match=f"{name}: .*{message}"):
        read_mapping(tmp_path / name, Config)


def test_no_break_spaces_within_values_are_kept():
    assert parse_yaml("title: Foie, 5\xa0nm\nz:\n- 1\xa0250", "it") == {
        "title": "Foie, 5\xa0nm",
        "z": ["1\xa0250"],
    }


@pytest.mark.parametrize("name", ["2026-03-14", "012", "7", "3.10", "no", "1e3", "0x1F", "on"])
def test_names_are_read_verbatim(name):
    text = f"""
datasets:
  {name}: {{source: {name}, series: 1, images: yes, voxel_size: {{z: 060, y: 10, x: 10}}}}
models:
  {name}: {{task: emdiffuse-n, weights: emdiffuse-n}}
restorations:
  - {{dataset: {name}, model: {name}, sampler: {{samples: 2}}}}
title: {name}
"""
    config = parse(Config, text)
    (dataset,) = config.datasets.values()
    assert {
        *config.datasets,
        *config.models,
        dataset.source,
        config.title,
        config.restorations[0].dataset,
    } == {name}
    assert (dataset.series, dataset.images, dataset.voxel_size.z) == (1, True, 60)


TENFOLD = "a: &a [1, 1, 1, 1, 1, 1, 1, 1, 1, 1]\n" + "".join(
    f"{new}: &{new} [{', '.join([f'*{old}'] * 10)}]\n"
    for old, new in zip("abcdefgh", "bcdefghi", strict=True)
)
REFUSED = {
    "nested brackets": ("[" * 20_000, "nest"),
    "nested lines": (
        "\n".join("  " * depth + "a:" for depth in range(MAX_NESTING_DEPTH + 2)),
        f"{MAX_NESTING_DEPTH} levels",
    ),
    "nested JSON": ('{"a": ' * 20_000 + "1" + "}" * 20_000, "nest"),
    "aliases that multiply": (TENFOLD, f"{MAX_VALUE_COUNT:,}"),
    "an alias of itself": ("a: &a [*a]", "line 1: .*`&a`"),
    "a repeated key": ("a: 1\nb: 2\na: 3", "line 3: .*'a'"),
    "an object": ("a: !!python/object/apply:os.getcwd []", "tag"),
    "two documents": ("a: 1\n---\nb: 1", "line 2: .*document"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_config_beyond_a_size_limit_is_refused_early(name):
    text, message = REFUSED[name]
    with pytest.raises(ConfigError, match=message) as caught:
        parse(Config, text, "my.yaml")
    assert re.fullmatch(r"my\.yaml: .+", str(caught.value))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", None),
        ("{size: 70,10,10, crop: z=0:8,y=0:6, a}", {"size": "70,10,10", "crop": "z=0:8,y=0:6", "a": None}),
        (
            "{1, a: [2], 3, b: 4, 5: 6, c: , 7}",
            {"1": None, "a": [2], "3": None, "b": 4, "5": 6, "c": None, "7": None},
        ),
        ("{a: 1, 2: ''}", {"a": 1, "2": ""}),
        ("a: 1\n2:", {"a": 1, "2": None}),
        ("[012, 1:30, 2026-03-14, 0.5, no, '<<']", ["012", "1:30", "2026-03-14", 0.5, False, "<<"]),
        ("{<<: [{a: 1}, {a: 2, b: 3}], c: 4}", {"a": 1, "b": 3, "c": 4}),
    ],
)
def test_yaml_is_read_as_it_was_meant(text, expected):
    assert parse_yaml(text, "it") == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a:\n\tb: 1", "not tabs$"),
        ("a: 1\n[b]: 1", "line 2: a key must be text"),
        ("<<: 1", "merges only mappings"),
    ],
)
def test_invalid_yaml_is_explained(text, message):
    with pytest.raises(ConfigError, match=message):
        parse_yaml(text, "it")


@pytest.mark.parametrize(("limit", "needed"), [("MAX_VALUE_COUNT", 10), ("MAX_NESTING_DEPTH", 2)])
def test_limits_count_an_alias_like_its_value(monkeypatch, limit, needed):
    text = "[&one 1, *one, &two [2, 3], *two, 4]"
    monkeypatch.setattr(f"emdiffuse.config.text.{limit}", needed)
    assert parse_yaml(text, "it") == [1, 1, [2, 3], [2, 3], 4]
    monkeypatch.setattr(f"emdiffuse.config.text.{limit}", needed - 1)
    with pytest.raises(ConfigError, match=f"more than {needed - 1}"):
        parse_yaml(text, "it")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"PK\3\4", "workbook"),
        ("title: Клетка печени".encode("cp1251"), "as UTF-8"),
        ("title: 小鼠肝脏".encode("gbk"), "as UTF-8"),
        ("title: 肝臓の細胞".encode("cp932"), "as UTF-8"),
        ("title: a".encode("utf-32"), "as UTF-8"),
    ],
)
def test_file_that_is_no_plausible_text_is_refused(tmp_path, content, message):
    (tmp_path / "a").write_bytes(content)
    with pytest.raises(ConfigError, match=message):
        read_text_file(tmp_path / "a")
