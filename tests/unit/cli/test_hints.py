"""Hints lead to the goal, and messages about slices name their files."""

import re
from pathlib import Path

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from helpers import write_volume
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import layout, read_config, validate
from emdiffuse.config.shipped import model_ref
from emdiffuse.config.slice_numbers import MAX_LISTED_SLICES, parse_slice_numbers, with_file_names
from emdiffuse.config.text import parse_yaml
from emdiffuse.registration.stacks.coverage import common_box
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import report_error
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(command):
    return CliRunner().invoke(app, command.split(), catch_exceptions=False).output


@pytest.mark.parametrize(
    ("section", "key", "advice"),
    [
        ("restoration", "strength", "under restorations.0, as `sampler: {strength: 1}`$"),
        ("restoration", "without", "it belongs under datasets.a, as `without: 1`"),
        ("restoration", "align", "'alignment', which belongs under datasets.a, as `alignment: 1`"),
        ("restoration", "denoser", "did you mean 'denoiser'"),
        ("dataset", "model", "under restorations, as `- {dataset: a, model: 1}`$"),
        ("dataset", "strength", "under restorations, as `- {dataset: a, sampler: {strength: 1}}`$"),
        ("dataset", "title", "at the top, without indentation, as `title: 1`"),
        ("dataset", "thickness", "did you mean 'slice_thickness'"),
        ("top", "instrument", "it belongs under datasets.NAME, as `instrument: 1`$"),
    ],
)
def test_misplaced_key_is_told_its_section(section, key, advice):
    parts = {"dataset": {"source": "a.tif"}, "restoration": {"dataset": "a"}, "top": {}}
    parts[section][key] = 1
    Path("a.tif").touch()
    with pytest.raises(ConfigError, match=advice):
        validate(
            {"datasets": {"a": parts["dataset"]}, "restorations": [parts["restoration"]], **parts["top"]}
        )


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        (
            "datasets: {a: {source: a.tif, invert: [], voxel_size: [1, x, 1]}}\n"
            "models: {m: {task: emdiffuse-n, datasets: [a], minutes: 20}}",
            ["datasets.a.voxel_size", "datasets.a.invert", "models.m.minutes"],
        ),
        (
            "datasets: {a: {source: a.tif}}\nmodels: {m: {task: emdiffuse-n, datasets: [b]}}\n"
            "restorations: [{dataset: c, model: m}, {dataset: a, model: n}]",
            ["models.m.datasets", "restorations.0.dataset", "restorations.1.model", "datasets.a.source"],
        ),
        (
            "datasets: {a: {source: a.tif}, b: {source: b.tif}}\n"
            "models: {m: {task: emdiffuse-n, weights: w}}",
            ["datasets.a.source", "datasets.b.source", "models.m.weights"],
        ),
    ],
)
def test_all_errors_of_a_file_are_shown_once_each(text, keys, capsys):
    Path("config.yaml").write_text(text, encoding="utf-8")
    with pytest.raises(ConfigError) as raised:
        read_config("config.yaml")
    report_error(raised.value)
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == len(keys)
    assert all(any(line.startswith(f"error: config.yaml: {key}") for line in lines) for key in keys)


@pytest.mark.parametrize(
    "entry", ["voxel_size: 70,10,10", "without: 3,5-7", "crop: z=0:8,y=0:9", "raw: 8,9,9,uint16,big"]
)
def test_list_with_commas_may_stand_within_braces(entry):
    key, value = entry.split(": ")
    parsed = parse_yaml(f"{{source: a, {entry}, images}}", "config")
    assert parsed == {"source": "a", key: value, "images": None}


def test_endless_list_of_slices_is_refused_before_it_is_expanded():
    assert len(parse_slice_numbers(f"1-{MAX_LISTED_SLICES}")) == MAX_LISTED_SLICES
    for endless in (f"0-{MAX_LISTED_SLICES}", "0-9999999", ",".join(["0-99999"] * 999), range(10**12)):
        with pytest.raises(ValueError, match="at most 100,000 slices"):
            parse_slice_numbers(endless)


def test_name_of_the_paper_means_the_shipped_model_unless_a_folder_has_it():
    assert model_ref("vEMDiffuse-i") == model_ref("vemdiffuse")
    assert model_ref("vemdiffuse-i@10") == model_ref("vemdiffuse@10")
    Path("vemdiffuse-i").mkdir()
    assert not model_ref("vemdiffuse-i").is_shipped


def test_descending_range_inverts_the_contrast():
    values = np.arange(256, dtype=np.uint16).reshape(16, 16)
    tifffile.imwrite("a.tif", 1000 + values)
    run("export a.tif b.tif --bits 8 --range 1255,1000")
    np.testing.assert_array_equal(tifffile.imread("b.tif"), 255 - values)


def test_folder_of_results_leads_to_its_restored_stores(specimen):
    def restore(dataset):
        layout.plan(layout.RESULTS, dataset, "m").parent.mkdir(parents=True)
        layout.plan(layout.RESULTS, dataset, "m").touch()
        write_volume(
            layout.restored_store(layout.RESULTS, dataset, "m"), specimen[:4, :16, :16], (10, 10, 10)
        )

    restore("liver")
    write_volume(layout.acquired_store(layout.RESULTS, "liver"), specimen[:2, :16, :16], (20, 10, 10))
    for number, folder in enumerate(["results", "results/restored/liver/m"]):
        run(f"export {folder} {number}.tif")
        assert len(tifffile.imread(f"{number}.tif")) == 4
    restore("kidney")
    with pytest.raises(ConfigError, match=r"kidney.m.restored\.ome\.zarr, .*liver.m.restored"):
        run("export results both.tif")


@pytest.mark.parametrize(
    ("message", "named"),
    [
        ("slice 4 is blank", "slice 4 (s5) is blank"),
        ("at most by 2.5 pixels (slice 4).", "at most by 2.5 pixels (slice 4, s5)."),
        ("Slices 1 and 2 were swapped", "Slices 1 and 2 (s2, s3) were swapped"),
        (
            "after slices 1, 3-5 (counted from 0), so",
            "after slices 1, 3-5 (counted from 0: s2, s4 to s6), so",
        ),
        ("slices 1, 3, 5, 7 and 20 more", "slices 1, 3, 5, 7 (s2, s4, s6, ...) and 20 more"),
        ("3 of 5 slices 12.5 nm apart, or slices 40 nm apart", None),
    ],
)
def test_files_are_added_to_the_slices_of_a_message(message, named):
    assert with_file_names(message, lambda z: f"s{z + 1}") == (named or message)
    assert with_file_names(message, lambda z: "") == message


def save_slices(slices):
    Path("block").mkdir()
    for number, image in enumerate(slices, 1):
        tifffile.imwrite(f"block/slice_{number:04}.tif", image)


@pytest.mark.parametrize(
    "command", marked(["enhance block a.tif --model linear", "init run --yes --raw block"], 2)
)
def test_file_that_is_left_out_is_named(command, specimen):
    save_slices(specimen[:5, :32, :32])
    said = run(f"{command} --voxel-size 20,10,10 --crop z=1:5 --without 2")
    assert "leaves out slice 2 (counted from 0: slice_0004.tif)" in said


def test_alignment_names_the_file_and_the_crop_that_all_slices_cover(specimen):
    save_slices(specimen[:3, :40, :50].clip(1))
    transforms = SliceTransforms.unmoved(3, (40, 50))
    transforms.matrices[1] = rigid_matrix((40, 50), (4, -3))
    transforms.write(Path("given.json"))
    for suffix in ("tif", "mrc"):
        said = run(f"align block aligned.{suffix} --transforms given.json --voxel-size 10 --overwrite")
        assert "slice_0002.tif" in said
        crop = re.search(r"--crop (\S+)\.", said)[1]
        run(f"export aligned.{suffix} {suffix}.tif --crop {crop}")
        np.testing.assert_array_equal(tifffile.imread(f"{suffix}.tif")[1], specimen[1, :37, 4:50].clip(1))


@pytest.mark.parametrize("degrees", [3, 90, 184])
def test_common_box_lies_within_a_rotated_slice(degrees):
    transforms = SliceTransforms.unmoved(2, (80, 100))
    transforms.matrices[1] = rigid_matrix((80, 100), (2, 1), degrees)
    rows, columns = common_box(transforms)
    y, x = transforms.origin(1, np.array(np.meshgrid(rows, columns), float))
    assert len(rows) * len(columns) > 5000
    assert min(y.min(), x.min()) > -1 and y.max() < 80 and x.max() < 100
