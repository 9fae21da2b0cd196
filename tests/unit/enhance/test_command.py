"""What you see is what you get: the command that a viewer shows writes the voxels on its screen."""

import shlex

import numpy as np
import pytest
import tifffile
from PIL import Image
from typer.main import get_command
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.enhance.command import enhance_command

EVERY_OPTION = (
    "--tissue-mask tissue.tif --instrument sbf-sem --denoiser emdiffuse-n "
    "--model vemdiffuse --thickness 0.5 --repair --override --device cpu --align --frames --strength 0.7 "
    "--no-neighbours --no-denoise-first --hide-annotations --empty restore --samples 3 --smooth-uncertainty "
    "--consistent --steps 4 --seed 5 --channel 1 --series 'first one' --timepoint 2 --level 1 "
    "--axes zcyx --crop z=1:4,x=0:50 --raw 9,64,64,uint16,big,512 --step 2 --missing-chunks fill "
    "--nan mask --without 1,3-5 --no-auto-correct --odd-slices keep --damage-mask 'a mask.tif' "
    "--particles restore --positions 0,50.5,110 --data-bar 12 --square-pixels --texture 0.25 "
    "--no-labels --drift remove --uncertainty --voxel-size 0.0625,0.0033,0.0033um"
)


def run(*words):
    result = CliRunner().invoke(app, list(words))
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.parametrize("options", [EVERY_OPTION, "--model linear --factor 45/8 --sharpen 0.3"])
def test_command_has_all_settings_of_the_view(options, monkeypatch):
    given = []
    monkeypatch.setattr("emdiffuse.viewing.view", lambda path, host, port, settings: given.append(settings))
    monkeypatch.setattr("emdiffuse.enhance.one_file.enhance", lambda *args, **_: given.append(args[2]))
    run("view", "it's a.tif", *shlex.split(options))
    run(*shlex.split(enhance_command("it's a.tif", given[0], np.dtype("uint8")))[1:])
    viewed, written = given
    assert written == viewed


def test_every_option_of_view_is_tried():
    tried = {word.replace("--no-", "--") for word in EVERY_OPTION.split()} | {"--factor", "--sharpen"}
    options = {parameter.opts[0] for parameter in get_command(app).commands["view"].params}
    assert options - tried == {"path", "--host", "--port", "--napari"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "screen"),
    [
        ("--model vemdiffuse --factor 6", 2048**2),
        pytest.param("--model vemdiffuse --voxel-size 60,10,10 --thickness 1", 1, marks=pytest.mark.slow),
        pytest.param("--model emdiffuse-n --strength 0.7", 1, marks=pytest.mark.slow),
    ],
)
def test_printed_command_writes_the_voxels_in_the_browser(options, screen, specimen, tmp_path, monkeypatch):
    """With a small `screen`, slices count as large, and the viewer chooses its own tiles."""
    from emdiffuse.viewing import browser

    def interrupted():
        raise KeyboardInterrupt

    def show_restored(viewer, restored):
        original(viewer, restored)
        shown.update(viewer.config_state.state.status_messages, voxels=np.asarray(restored))

    shown, original = {}, browser.show_restored
    monkeypatch.setattr(browser, "wait", interrupted)
    monkeypatch.setattr(browser, "show_restored", show_restored)
    monkeypatch.setattr("emdiffuse.enhance.lazy.SCREEN_PIXELS", screen)
    values = np.tile(specimen[:13:6, :48, :100], (1, 1, 3))  # wider than a tile
    tifffile.imwrite(tmp_path / "my scan.tif", values, photometric="minisblack")
    output = run("view", str(tmp_path / "my scan.tif"), *options.split())
    (command,) = (line for line in output.splitlines() if line.startswith("emdiffuse enhance"))
    assert command in shown["command"] and ("--tile 256" in command) == (screen == 1)
    thin = options.endswith("--factor 6")
    assert output.count("thin slices are assumed") == thin
    assert run(*shlex.split(command)[1:]).count("thin slices are assumed") == thin
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "my scan_restored.tif"), shown["voxels"])


@pytest.mark.slow
def test_notebook_shows_a_command_that_does_not_round_few_counts(specimen, tmp_path):
    counts = np.random.default_rng(0).poisson(specimen[0, :64, :64] / 80).astype(np.uint8)
    Image.fromarray(counts).save(tmp_path / "faint.png")
    restored = emdiffuse.restore(tmp_path / "faint.png")
    assert restored.dtype == np.float32 and restored.command in restored._repr_html_()
    run(*shlex.split(restored.command)[1:])
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "faint_restored.tif"), restored)


def test_there_is_no_command_for_an_array(specimen, tmp_path):
    image = specimen[0, :64, :64]
    tifffile.imwrite(tmp_path / "a.tif", image)
    assert emdiffuse.restore(image).command is None
    assert emdiffuse.restore(tmp_path / "a.tif", tissue_mask=image).command is None
