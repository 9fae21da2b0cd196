"""A corrected command changes only what its message is about. The tests paste it, as users do."""

import re
import shlex
from pathlib import Path

import mrcfile
import numpy as np
import pytest
import tifffile
from own_models import own
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.runtime.errors import EmdiffuseError

VOLUME = "--model linear --no-auto-correct"
"""Options that fill gaps quickly."""


@pytest.fixture
def tissue(specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return specimen[:6, :40, :40]


def save(name, values, size=None):
    """Write a stack for ImageJ, with a voxel size (z, y, x) in nanometers."""
    z, y, x = size or (None, 1, 1)
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    metadata = {"axes": "ZYX", **({"unit": "nm", "spacing": z} if size else {})}
    tifffile.imwrite(name, values, imagej=True, resolution=(1 / x, 1 / y), metadata=metadata)


def save_truncated(name, values, complete):
    """Write an MRC file that ends within the slice after the `complete` ones."""
    mrcfile.write(name, values.astype(np.uint16), voxel_size=(100, 100, 200))
    lost_bytes = 2 * values[complete:].size - 2
    Path(name).write_bytes(Path(name).read_bytes()[:-lost_bytes])


def run(line):
    """Run the commands of a line, and return their messages, with that of a refusal."""
    messages = ""
    for command in line.split(" && "):
        result = CliRunner().invoke(app, shlex.split(command.removeprefix("emdiffuse ")))
        assert result.exception is None or isinstance(result.exception, EmdiffuseError), result.output
        messages += f"{result.output}{result.exception or ''}"
    return messages


def advised(messages):
    """Return the whole commands that messages propose."""
    return re.findall(r"(?:as in `|Then use `|For example, run: )(emdiffuse [^`\n]+)", messages)


@pytest.mark.parametrize("inputs", ["raw/good/good.tif raw/bad/bad.tif", "raw"])
def test_advice_for_one_file_of_a_batch_leaves_the_others(inputs, tissue):
    save("raw/good/good.tif", tissue, (20, 10, 10))
    save("raw/bad/bad.tif", tissue, (20, 10, 12.5))
    (command,) = advised(run(f"enhance {inputs} --out out {VOLUME} --thickness 1"))[-1:]
    good = Path("out/good.tif")
    before = good.read_bytes()

    run(command)

    assert "good" not in command and good.read_bytes() == before
    assert emdiffuse.open("out/bad.tif").voxel_size == (10, 10, 10)


@pytest.mark.parametrize(
    "command",
    [
        "init run --yes --raw raw",
        "init run --yes --raw raw/a/good.tif --raw raw/b/bad.tif",
        "adapt raw --out model",
    ],
)
def test_option_that_would_reach_other_datasets_is_named_without_a_command(command, tissue):
    save("raw/a/good.tif", tissue, (20, 10, 10))
    save("raw/b/bad.tif", tissue, (50, 10, 10))
    messages = run(f"{command} --instrument sbf-sem --voxel-size 20,10,10")
    assert "`--override`" in messages and not advised(messages)


def test_mistyped_option_is_corrected_for_all_inputs(tissue):
    (command,) = advised(run("enhance a.tif b.tif --voxel-size=10,10,40 --out 'my results'"))
    assert shlex.split(command)[:4] == ["emdiffuse", "enhance", "a.tif", "b.tif"]
    assert "--voxel-size 40,10,10" in command and "--out 'my results'" in command


def test_advice_for_a_project_that_was_written_names_another_folder(tissue):
    save("a.tif", tissue, (5, 5, 5))
    (command,) = advised(run("init run --raw a.tif --instrument sbf-sem --yes"))
    assert command.startswith("emdiffuse init run-2 --raw a.tif --")
    run(command.replace("SPACING", "40"))
    assert Path("run-2/config.yaml").read_bytes() != Path("run/config.yaml").read_bytes()


@pytest.mark.slow
def test_permission_to_overwrite_stays_with_its_path(tissue):
    save("a.tif", tissue)
    (same_output,) = advised(run(f"enhance a.tif b.tif {VOLUME} --overwrite"))
    assert " b.tif " in same_output and "--overwrite" in same_output

    options = "--voxel-size 40,10,10 --overwrite --uncertainty map.tif --dry-run"
    (other_output,) = advised(run(f"enhance a.tif b.tif {options}"))
    assert not {"b.tif", "map.tif", "--overwrite"} & set(other_output.split())
    assert "b_isotropic.uncertainty.tif" in run(other_output)


def test_crop_for_a_truncated_file_keeps_the_rest_of_the_users_crop(tissue):
    save_truncated("a.mrc", tissue, complete=4)
    (command,) = advised(run("export a.mrc b.tif --crop z=1:6,y=8:24,x=0:32"))
    run(command)
    np.testing.assert_array_equal(
        emdiffuse.open("b.tif"), emdiffuse.open("a.mrc", crop="z=1:4,y=8:24,x=0:32")
    )


def test_repair_of_missing_slices_joins_the_repairs_that_were_chosen(tissue):
    Path("series").mkdir()
    for z in (0, 1, 2, 4, 5):
        tifffile.imwrite(f"series/s_{z}.tif", tissue[z])
    (command,) = advised(run(f"enhance series {VOLUME} --factor 2 --repair stripes"))
    assert "--repair slices,stripes" in command
    assert "written" in run(command)


@pytest.mark.parametrize(("crop", "rows"), [("", 4), ("--crop y=0:32", 2), ("--crop y=0:20", 0)])
def test_data_bar_is_binned_with_the_pixels(crop, rows, tissue):
    """The bar has the last 16 of 40 rows, and a factor of 48 needs a binning by four."""
    save("a.tif", tissue, (48, 1, 1))
    (command,) = advised(run(f"enhance a.tif {VOLUME} --data-bar 16 {crop}"))
    export, enhance = command.split(" && ")
    assert "48,4,4" in export and crop in export
    assert f"--data-bar {rows}" in enhance and "--crop" not in enhance


@pytest.mark.parametrize(
    ("size", "option"),
    [((10, 40, 10), "--crop y=0:32"), ((10, 40, 10), "--without 2"), ((60, 1, 1), "--damage-mask a.tif")],
    ids=["crop with other axes", "slices with other axes", "mask after binning"],
)
def test_no_command_is_given_if_a_setting_would_change_its_meaning(size, option, tissue):
    save("a.tif", tissue, size)
    assert advised(run(f"enhance a.tif {VOLUME}"))
    assert not advised(run(f"enhance a.tif {VOLUME} {option}"))


def test_fault_of_another_file_gets_no_command_for_the_input(tissue):
    save("a.tif", tissue, (20, 10, 10))
    save_truncated("grid.mrc", tissue, complete=4)
    messages = run("export a.tif b.tif --labels --like grid.mrc")
    assert "truncated" in messages and not advised(messages)


def test_python_repeats_every_argument(tissue):
    save("a.tif", tissue, (20, 10, 10))
    with pytest.raises(EmdiffuseError) as refusal:
        emdiffuse.check(
            "a.tif", "emdiffuse-n", second_scan="b.tif", tissue_mask=tissue, voxel_size=(20, 5, 5)
        )
    call = re.search(r"`emdiffuse\.(check\(.*\))`", str(refusal.value))[1]
    assert eval(call, {"check": lambda source, **keywords: (source, keywords), "tissue_mask": "array"}) == (
        "a.tif",
        {
            "model": "emdiffuse-n",
            "second_scan": "b.tif",
            "tissue_mask": "array",
            "voxel_size": (20, 5, 5),
            "override": True,
        },
    )


@pytest.mark.slow
def test_hint_turns_a_named_model_into_the_denoiser_of_the_instrument(tissue):
    save("a.tif", tissue, (40, 10, 10))
    (command,) = advised(run(f"enhance a.tif --model {own('own-denoiser')} --strength 0.5 --dry-run"))
    assert f"--denoiser {own('own-denoiser')}" in command and "--strength 0.5" in command
    assert "vemdiffuse" in run(command)
