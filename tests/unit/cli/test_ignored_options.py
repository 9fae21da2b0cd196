"""No option is ignored in silence: it changes the result, or a warning or a refusal names it."""

import functools
import re
import shutil

import numpy as np
import pytest
import tifffile
from own_models import own
from typer.main import get_command
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.runtime.errors import EmdiffuseError

VALUES = {
    "strength": "0.5",
    "samples": "2",
    "steps": "2",
    "texture": "0.5",
    "sharpen": "0.5",
    "seed": "1",
    "denoiser": own("own-denoiser"),
    "instrument": "sbf-sem",
    "thickness": "1",
    "crop": "y=0:32",
    "without": "2",
    "odd_slices": "correct",
    "particles": "restore",
    "positions": "0,20,60,90,120",
    "data_bar": "8",
    "precision": "bfloat16",
    "step": "2",
    "axes": "zxy",
    "drift": "remove",
}
"""A value other than the default for each option that takes one."""
NEED_SPECIAL_DATA = {
    *("series", "channel", "timepoint", "level", "raw", "missing_chunks", "nan", "square_pixels"),
    *("auto_correct", "labels", "hide_annotations", "empty", "tile", "override", "frames"),
}
"""Options that every model honours, but which change nothing in a small and healthy stack."""
FOR_ONE_KIND = {
    "gaps": {"repair", "odd_slices", "align", "drift", "denoise_first", "denoiser", "neighbours", "strength"},
    "emdiffuse-n": {"particles", "neighbours", "instrument", "denoise_first", "denoiser"},
    "emdiffuse-r": {"instrument"},
}
"""The same, for options that only one kind of model honours."""
NOT_SETTINGS = {"model", "factor", "voxel_size", "device", "out", "format", "overwrite", "dry_run"}
OPTIONS = [
    option
    for option in get_command(app).commands["enhance"].params
    if option.param_type_name == "option" and option.name not in NEED_SPECIAL_DATA | NOT_SETTINGS
]


def invoke(*words):
    return CliRunner().invoke(app, [str(word) for word in words], catch_exceptions=False)


@pytest.fixture(scope="module")
def enhance(specimen, small_model, image_models, tmp_path_factory):
    """Return the voxels and the messages of `enhance` for a kind of model and some options."""
    folder, stack = tmp_path_factory.mktemp("options"), specimen[:15:3, :48, :48]
    mask = np.zeros_like(stack)
    mask[2, :8] = 1
    for name, values in (("stack", stack), ("mask", mask)):
        tifffile.imwrite(folder / f"{name}.tif", values, photometric="minisblack")

    @functools.cache
    def run(kind, *options):
        model = small_model if kind == "gaps" else image_models / kind
        words = [folder / "mask.tif" if option == "FILE" else option for option in options]
        try:
            result = invoke(
                "enhance", folder / "stack.tif", "--model", model, "--voxel-size", "30,10,10", *words
            )
        except EmdiffuseError as error:
            return None, f"WARNING {error}"
        outputs = sorted(folder.glob("stack_restored.*"))
        voxels = np.stack([tifffile.imread(output) for output in outputs])
        for output in outputs:
            output.unlink()
        return voxels, result.output

    return run


@pytest.mark.slow
@pytest.mark.parametrize("kind", FOR_ONE_KIND)
def test_each_option_of_enhance_acts_or_is_named(kind, enhance):
    plain, messages = enhance(kind)
    assert "no effect" not in messages
    wrong = []
    for option in (option for option in OPTIONS if option.name not in FOR_ONE_KIND[kind]):
        value = [] if option.is_flag else [VALUES.get(option.name, "FILE")]
        voxels, messages = enhance(kind, option.opts[0], *value)
        named = re.search(f"WARNING.*{option.name.replace('_', '.')}", messages)
        acts = voxels is not None and not np.array_equal(voxels, plain)
        if acts == bool(named):
            wrong.append(option.name)
    assert not wrong


@pytest.mark.parametrize(
    ("command", "option"),
    [
        ("export a.tif b.mrc", "--factor 6"),
        ("export a.tif b.mrc", "--license CC0-1.0"),
        pytest.param("align a.tif b.json --method shift", "--scale 2", marks=pytest.mark.slow),
        pytest.param("align a.tif b.json --method shift", "--weights shipped", marks=pytest.mark.slow),
        ("view a.tif", "--samples 2"),
        ("view a.tif --model linear --factor 2 --thickness 1 --napari", "--host localhost"),
        ("view a.tif --napari", "--port 8000"),
        ("init made --raw a.tif --images", "--thickness 1"),
    ],
)
def test_other_commands_name_what_they_ignore(command, option, specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for viewer in ("view", "view_in_napari"):
        monkeypatch.setattr(f"emdiffuse.viewing.{viewer}", lambda *_: None)
    tifffile.imwrite("a.tif", specimen[:5, :64, :64])
    assert "no effect" not in invoke(*command.split()).output
    shutil.rmtree("made", ignore_errors=True)
    assert f"`{option.split()[0]}` has no effect" in invoke(*command.split(), *option.split()).output


def test_python_names_the_keyword(specimen, caplog):
    emdiffuse.restore(specimen[:3, :32, :32], repair=True)
    assert "`repair` has no effect" in caplog.text
