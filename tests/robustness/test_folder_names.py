"""No output that can be handed over names a folder of its maker, or the installation.

Every folder here has a marker in its name. A new command or format fails until it is listed.
"""

import contextlib
import gzip
import io
import json
import shutil
import sys
import zipfile
from pathlib import Path
from typing import get_args

import numpy as np
import pytest
import tifffile
import typer
from PIL import Image
from project_stages import run

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.cli.app import STAGES_PANEL
from emdiffuse.cli.export import Format
from emdiffuse.config import layout
from emdiffuse.config.shipped import model_folder
from emdiffuse.writers import VolumeFormat

MARKER = "zq4711"
FOLDERS = {name: f"{MARKER}_{name}" for name in ("raw", "masks", "models", "results", "out")}
SIZE = "--voxel-size 20,10,10"
MASKS = "--tissue-mask {masks}/tissue.tif --damage-mask {masks}/damage.tif"
FILLING = f"--model {{models}}/gaps {SIZE} {MASKS}"
NAMES = {
    "tiff": "a.tif",
    "tiff-slices": "a",
    "mrc": "a.mrc",
    "hdf5": "a.h5",
    "ome-zarr": "a.ome.zarr",
    "precomputed": "a.precomputed",
}
"""The name of a volume in each format that its extension selects."""
COMMANDS = [
    *(f"enhance {{raw}}/stack.tif {{out}}/{name} {FILLING}" for name in NAMES.values()),
    f"enhance {{raw}}/slices/*.tif {{out}}/a.ome.zarr {FILLING}",
    "enhance {raw}/slices/0.tif {out}/a.png --model {models}/mine",
    "enhance {raw}/slices/0.tif {out}/a.ome.zarr --model {models}/mine",
    "enhance {raw}/slices/0.tif {out}/a.tif --uncertainty {out}/map.tif",
    f"enhance {{raw}}/stack.tif {{out}}/a.ome.zarr {FILLING} --denoiser {{models}}/mine",
    "enhance {raw}/slices --out {out}",
    "enhance {raw}/slices --out {out} --neighbours",
    "watch {raw}/slices --out {out} --once --settle 0 --model {models}/mine",
    "check {raw}/slices/0.tif --out {out}/a.png --json {out}/a.json --model {models}/mine",
    *(f"export {{results}}/a.ome.zarr {{out}}/{name} --format {format}" for format, name in NAMES.items()),
    "export {results}/a.ome.zarr {out}/a.zarr --format ome-zarr-0.4",
    "export {raw}/slices/0.tif {out}/a.png",
    f"export {{masks}}/tissue.tif {{out}}/a.ome.zarr --like {{results}}/a.ome.zarr {SIZE}",
    "export {models}/mine {out}/a.pt2 --format torch --side 32",
    "export {models}/mine {out}/a.zip --format bioimageio",
    f"align {{raw}}/stack.tif {{out}}/a.tif --method shift {SIZE}",
    f"align {{raw}}/stack.tif {{out}}/a.ome.zarr --transforms {{results}}/moves.json {SIZE}",
    "align {raw}/slices/0.tif {raw}/slices/1.tif {out}/a.tif",
    "import-weights {models}/mine --task emdiffuse-n --out {out}",
]
ADAPTING = "adapt {raw}/pairs --out {models}/mine --minutes 0.01"
WITHOUT_DELIVERY = {"init", "doctor", "estimate", "progress", "clean", "view", "provenance", "schema"}
WITHOUT_DELIVERY |= {"verify", "models", "samples"}
"""The commands that write nothing, or nothing of the user's that is meant for others."""


def contents(name, content):
    """Yield the name and the bytes of a file, and of all that it holds in compressed form."""
    yield name, content
    if content.startswith(b"PK\x03\x04"):
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            for member in archive.namelist():
                yield from contents(f"{name}/{member}", archive.read(member))
    elif content.startswith(b"\x1f\x8b\x08"):
        yield from contents(name, gzip.decompress(content))
    elif content.startswith(b"\x89PNG"):
        with Image.open(io.BytesIO(content)) as picture:
            yield name, repr(picture.text).encode()


def leaks(folder):
    """Return the files below a folder that name any folder, each with the text around that name."""
    secrets = [MARKER, str(Path(emdiffuse.__file__).parent), sys.prefix]
    files = [file for file in Path(folder).rglob("*") if file.is_file()]
    assert files
    found = {}
    for file in files:
        for name, content in contents(str(file.relative_to(folder)), file.read_bytes()):
            for secret in (text.encode(encoding) for text in secrets for encoding in ("utf-8", "utf-16-le")):
                if (start := content.find(secret)) >= 0:
                    found[name] = content[max(start - 120, 0) : start + 80]
    return found


def run_in(folders, command):
    run(*(word.format(**folders) for word in command.split()))


@pytest.fixture(scope="module")
def workplace(tmp_path_factory, specimen):
    """A folder with raw data, masks, an adapted and a copied model, a result and transforms."""
    root = tmp_path_factory.mktemp(MARKER)
    folders = {key: root / name for key, name in FOLDERS.items()}
    stack = np.random.default_rng(0).normal(specimen[:24:2, :96, :96], 15).clip(0, 255).astype(np.uint8)
    damage = np.zeros((4, 96, 96), np.uint8)
    damage[1, 20:30, 20:30] = 255
    images = {"stack": stack[:4], "large": np.tile(stack[:2], (1, 3, 3))}
    images |= {f"slices/{z}": stack[z] for z in range(4)}
    for z in range(0, 12, 2):
        images |= {f"pairs/fast/{z}": stack[z], f"pairs/slow/{z}": specimen[2 * z, :96, :96]}
    files = {folders["raw"] / f"{name}.tif": values for name, values in images.items()}
    files |= {folders["masks"] / "damage.tif": damage, folders["masks"] / "tissue.tif": 255 - damage}
    for file, values in files.items():
        file.parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(file, values, photometric="minisblack")
    shutil.copytree(model_folder("linear"), folders["models"] / "gaps")
    start = shutil.copytree(model_folder("emdiffuse-n"), folders["models"] / "start")
    run_in(folders, f"{ADAPTING} --model {start}")
    run_in(folders, f"enhance {{raw}}/stack.tif {{results}}/a.ome.zarr {FILLING}")
    run_in(folders, f"align {{raw}}/stack.tif {{results}}/moves.json --method shift {SIZE}")
    return root


@pytest.fixture(params=["absolute", pytest.param("relative", marks=pytest.mark.exhaustive)])
def folders(request, workplace):
    """The folders as the user spells them; that of the outputs is empty."""
    with contextlib.chdir(workplace):
        shutil.rmtree(FOLDERS["out"], ignore_errors=True)
        Path(FOLDERS["out"]).mkdir()
        root = workplace if request.param == "absolute" else Path()
        yield {key: root / name for key, name in FOLDERS.items()}


def test_every_command_and_format_is_listed():
    commands = typer.main.get_command(app).commands
    for_users = {name for name, command in commands.items() if command.rich_help_panel != STAGES_PANEL}
    assert for_users <= {command.split()[0] for command in (*COMMANDS, ADAPTING)} | WITHOUT_DELIVERY
    formats = {command.partition("--format ")[2].partition(" ")[0] for command in COMMANDS}
    assert {*get_args(Format), *VolumeFormat} <= {*formats, "png"}  # only its extension selects PNG


def test_search_finds_a_name_in_nested_archives(tmp_path):
    with zipfile.ZipFile(tmp_path / "a.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("b.gz", gzip.compress(50 * f"/{MARKER}/".encode("utf-16-le")))
    assert list(leaks(tmp_path)) == ["a.zip/b.gz"]


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_output_of_a_command_names_no_folder(command, folders):
    run_in(folders, command)
    assert not leaks(folders["out"])


@pytest.mark.slow
def test_adapted_model_names_no_folder(workplace):
    assert not leaks(workplace / FOLDERS["models"] / "mine")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a.tif", "a.ome.zarr"])
def test_result_that_python_saves_names_no_folder(name, folders):
    masks = {f"{kind}_mask": folders["masks"] / f"{kind}.tif" for kind in ("tissue", "damage")}
    model = folders["models"] / "gaps"
    result = emdiffuse.restore(folders["raw"] / "stack.tif", model, voxel_size=(20, 10, 10), **masks)
    result.save(folders["out"] / name)
    assert not leaks(folders["out"])


@pytest.mark.slow
def test_folder_of_a_group_names_no_folder(folders):
    project = folders["out"]
    results = project / layout.RESULTS
    dataset = {"source": str(folders["raw"] / "stack.tif"), "voxel_size": [20, 10, 10], "without": "0"}
    dataset["damage_mask"] = str(folders["masks"] / "damage.tif")
    alignment = {"method": "shift", "transforms": str(folders["results"] / "moves.json")}
    restoration = {"dataset": "a", "model": "m"}
    stores = (layout.acquired_store(results, "a"), layout.registered_store(results, "a"))
    quality = layout.alignment_quality(results, "a")
    model = layout.model(project, "m")
    plan = layout.plan(results, "a", "m")
    run("acquire", "a", stores[0], "--settings", json.dumps(dataset))
    run("register", *stores, quality, quality.with_suffix(".png"), "--settings", json.dumps(alignment))
    run("import-weights", folders["models"] / "gaps", "--task", "vemdiffuse-i", "--out", model)
    mask = folders["masks"] / "tissue.tif"
    run("plan", stores[1], model, plan, "--settings", json.dumps(restoration), "--tissue-mask", mask)
    for stage in ("restore", "stitch", "pyramid"):
        run(stage, plan)

    restored = layout.restored_store(results, "a", "m")
    for format in layout.EXPORT_EXTENSIONS:
        out = layout.export_folder(results, "a", "m") / f"a-m{layout.EXPORT_EXTENSIONS[format]}"
        done = layout.export_marker(results, "a", "m") if format == "tiff" else project / f"{format}.done"
        options = ("--format", format, "--done", done, "--settings", json.dumps(dataset))
        run("export-result", restored, out, *options)
        assert out.with_name(out.name.replace("a-m", layout.measured_name("a"))).exists()
    models = {"m": {"task": "vemdiffuse-i", "weights": "linear"}}
    datasets = {"a": dataset | {"group": "meier"}}
    config = {"datasets": datasets, "models": models, "restorations": [restoration], "export": "tiff"}
    run("report", results, project / "experiments", results / "report.html", "--settings", json.dumps(config))
    card = layout.page_card(results, "a", "m")
    assert all("Warning" in json.loads(card.read_bytes())[part] for part in ("page", "entry"))
    card.rename(out.with_name(card.name))
    assert not leaks(out.parent)
