"""Naming the instrument chooses the task, the thickness and the alignment, in every interface."""

import shlex
from fractions import Fraction

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from own_models import own
from typer.testing import CliRunner

import emdiffuse
from benchmarks.quality.voxel_sizes import acquire, score
from emdiffuse.cli import app
from emdiffuse.config import Dataset, read_config
from emdiffuse.config.settings import parse
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.project.completion import complete_config
from emdiffuse.runtime.errors import ConfigError, DataError


def run(*words):
    result = CliRunner().invoke(app, list(map(str, words)))
    assert result.exit_code == 0, result.output
    return result.output


def save(path, values, spacing, pixel=10):
    metadata = {"spacing": spacing, "unit": "nm", "axes": "ZYX"}
    tifffile.imwrite(path, values, imagej=True, resolution=(1 / pixel, 1 / pixel), metadata=metadata)
    return path


def hinted_command(output):
    """Return the words of the one command that some output recommends."""
    (line,) = (line for line in output.splitlines() if "Name your instrument" in line)
    return shlex.split(line.partition("run: emdiffuse ")[2])


@pytest.fixture
def displaced(specimen, tmp_path):
    """A file of slices 4 pixels apart, each of which is shifted by up to 8 pixels."""
    jumps = np.random.default_rng(0).integers(-8, 9, (6, 2)).tolist()
    slices = [np.roll(one, jump, (0, 1)) for one, jump in zip(specimen[:24:4], jumps, strict=True)]
    return save(tmp_path / "my stack.tif", np.stack(slices), 40)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instrument", "spacing", "explicit"),
    [
        ("sbf-sem", 10.2, {"model": "emdiffuse-n", "neighbours": True, "instrument": "fib-sem"}),
        ("fib-sem", 16, {"model": "vemdiffuse", "denoiser": "emdiffuse-n"}),
        ("sbf-sem", 125, {"model": "vemdiffuse", "denoiser": "emdiffuse-n", "thickness": 1}),
        # At wider gaps, sections get their detail back at structures, for which there is no option.
        ("serial-sections", 16, {"model": "vemdiffuse", "denoiser": "emdiffuse-n", "thickness": 1}),
    ],
)
def test_instrument_equals_the_explicit_settings(instrument, spacing, explicit, specimen, caplog):
    stack, size = specimen[:9:3, :48, :48], (spacing, 10, 10)
    restored = emdiffuse.restore(stack, instrument=instrument, voxel_size=size)
    assert "no effect" not in caplog.text and "Name your instrument" not in caplog.text
    np.testing.assert_array_equal(restored, emdiffuse.restore(stack, voxel_size=size, **explicit))


def test_saving_does_not_repeat_the_hint(specimen, tmp_path, caplog):
    caplog.set_level("INFO", "emdiffuse")
    emdiffuse.restore(specimen[:9:3, :48, :48], "linear", voxel_size=(30, 10, 10)).save(tmp_path / "a.tif")
    assert caplog.text.count("Name your instrument") == 1


@pytest.mark.slow
def test_explicit_settings_override_the_instrument(displaced):
    explicit = {"model": "linear", "thickness": 0, "align": False}
    restored = emdiffuse.restore(displaced, instrument="serial-sections", **explicit)
    np.testing.assert_array_equal(restored[::4], tifffile.imread(displaced))
    assert restored.command.endswith("--instrument serial-sections --model linear --thickness 0 --no-align")
    run(*shlex.split(restored.command)[1:])
    np.testing.assert_array_equal(tifffile.imread(displaced.with_stem("my stack_restored")), restored)


def test_instrument_needs_the_voxel_size_of_a_stack_but_not_of_an_image(specimen):
    assert emdiffuse.restore(specimen[0, :48, :48], instrument="sbf-sem").shape == (48, 48)
    with pytest.raises(DataError, match="`factor`"):
        emdiffuse.restore(specimen[:3], instrument="sbf-sem")
    with pytest.raises(ConfigError, match="`instrument` is 'tem'"):
        emdiffuse.restore(specimen[:3], instrument="tem")


@pytest.mark.slow
@pytest.mark.parametrize("instrument", marked(["fib-sem", "sbf-sem", "serial-sections"], 2))
def test_displaced_slices_are_aligned_and_the_result_says_so(instrument, displaced, tmp_path):
    output = run("enhance", displaced, tmp_path / "out.tif", "--instrument", instrument, "--model", "linear")
    assert "slices were moved" in output and "--instrument" not in output
    assert b"after its slices were aligned" in (tmp_path / "out.tif").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("instrument", ["sbf-sem", "serial-sections"])
def test_aligned_slices_are_left_as_they_are(instrument, specimen, tmp_path):
    thick = specimen[:24].reshape(6, 4, *specimen.shape[1:]).mean(1).astype(np.uint8)
    path = save(tmp_path / "a.tif", thick, 40)
    run("enhance", path, tmp_path / "out.tif", "--instrument", instrument, "--model", "linear")
    np.testing.assert_array_equal(
        tifffile.imread(tmp_path / "out.tif"), emdiffuse.restore(path, "linear", thickness=1)
    )
    assert b"were aligned" not in (tmp_path / "out.tif").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--model linear", "--model linear --thickness 1 --no-align"])
def test_the_one_hint_is_a_command_that_needs_no_further_hint(options, displaced):
    output = run("enhance", displaced, *options.split())
    first = displaced.with_stem("my stack_restored").read_bytes()
    assert output.count("--instrument") == 1 and "--align" not in output
    again = run(*hinted_command(output))
    assert "slices were moved" in again and "--instrument" not in again
    assert tifffile.imread(displaced.with_stem("my stack_isotropic")).shape[0] == 24
    assert displaced.with_stem("my stack_restored").read_bytes() == first


@pytest.mark.slow
def test_check_repeats_its_own_command_in_the_hint(displaced):
    command = hinted_command(run("check", displaced, "--model", "linear", "--no-align"))
    assert command == ["check", str(displaced), "--model", "linear", "--instrument", "serial-sections"]
    assert "slices were moved" in run(*command)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [("--model linear --no-align", "are not aligned"), ("--model linear", "were moved")],
)
def test_browser_shows_what_the_terminal_does(options, message, displaced, monkeypatch):
    import neuroglancer

    def look():
        shown.extend(viewers[0].config_state.state.status_messages.values())
        raise KeyboardInterrupt

    shown, viewers, viewer = [], [], neuroglancer.Viewer
    monkeypatch.setattr(neuroglancer, "Viewer", lambda **keys: viewers.append(viewer(**keys)) or viewers[0])
    monkeypatch.setattr("emdiffuse.viewing.browser.wait", look)
    output = run("view", displaced, *options.split())
    (text,) = (text for text in shown if message in text)
    assert text in output


def test_key_of_a_dataset_supplies_defaults():
    def settings(**keys):
        dataset = parse(Dataset, {"source": "a.tif", **keys})
        assert parse(Dataset, dataset.canonical()) == dataset
        return dataset.slice_thickness, dataset.alignment.method

    assert settings(instrument="fib-sem") == (0, "if-needed")
    assert settings(instrument="serial-sections", alignment={"tolerance": 2}) == (1, "elastic")
    assert settings(instrument="sbf-sem", slice_thickness=0, alignment={"method": "check"}) == (0, "check")
    assert settings(instrument="serial-sections", images=True) == (1, "elastic")
    with pytest.raises(ConfigError, match="`instrument` applies"):
        settings(instrument="sbf-sem", images=True, frames=True)
    with pytest.raises(ConfigError, match="`alignment`"):
        settings(instrument="sbf-sem", images=True, alignment={"method": "check"})


@pytest.mark.parametrize(
    "options", marked(["--sheet", "", "--instrument sbf-sem", "--instrument sbf-sem --sheet"], 2)
)
def test_new_project_aligns_displaced_slices(options, displaced, tmp_path, monkeypatch):
    output = run("init", tmp_path / "run", "--raw", displaced, *options.split())
    monkeypatch.chdir(tmp_path / "run")
    (dataset,) = complete_config(read_config(tmp_path / "run" / "config.yaml")).datasets.values()
    assert "2. check the alignment" in output and dataset.alignment.method == "if-needed"
    assert dataset.slice_thickness == ("--instrument" in options)
    assert ("thin slices are assumed" in output) == ("--instrument" not in options)
    if "--instrument" not in options:
        named = tmp_path / "run" / ("datasets.tsv" if "--sheet" in options else "config.yaml")
        assert f" {named}\n" in output


def test_nearly_cubic_voxels_get_cubic_interpolation(specimen, caplog):
    stack, grid = specimen[:6, :48, :48], SliceGrid(6, Fraction(8, 5))
    restored = emdiffuse.restore(stack, own("plain-filler"), voxel_size=(8, 5, 5), denoise_first=False)
    expected = interpolate(stack.astype(np.float32), grid, range(grid.length), "cubic")
    assert np.abs(restored - expected).mean() < 0.5 and "trained for" not in caplog.text
    assert "cubic interpolation" in repr(restored)


@pytest.mark.slow
@pytest.mark.parametrize("thickness", [0, 1])
def test_network_improves_on_the_interpolation_of_nearly_cubic_voxels(thickness, real_medulla):
    slices, truth = acquire(real_medulla[:18, :128, :128], Fraction(3, 2), bool(thickness))
    grid = SliceGrid(len(slices), Fraction(3, 2), thickness=Fraction(thickness))
    interpolated, blended = (
        score(np.asarray(emdiffuse.restore(slices, model, factor=1.5, thickness=thickness)), truth, grid)
        for model in (own("plain-filler"), "vemdiffuse")
    )
    assert blended > interpolated + 0.2


@pytest.mark.each_value_once
@pytest.mark.parametrize("thickness", [0, 1])
@pytest.mark.parametrize("factor", [1.01, 1.14, 1.6, *marked([12.5, 16, 20], 3)])
def test_any_factor_gives_cubic_voxels_at_the_right_depth(factor, thickness):
    """A volume whose brightness rises steadily along z is restored to the same ramp."""
    centres = np.arange(9) * factor + (max(thickness * factor, 1) - 1) / 2
    texture = np.random.default_rng(0).normal(0, 20, (32, 32))
    stack = (centres[:, None, None] + texture).astype(np.float32)
    restored = emdiffuse.restore(stack, "linear", voxel_size=(4 * factor, 4, 4), thickness=thickness)
    inner = np.arange(np.ceil(centres[2]), np.floor(centres[-3]), dtype=int)
    assert restored.voxel_size == (4, 4, 4)
    np.testing.assert_allclose((restored - texture).mean((1, 2))[inner], inner, atol=0.1 + 0.05 * factor)


@pytest.mark.slow
def test_displaced_slices_that_are_not_to_be_aligned_are_restored_with_a_warning(displaced):
    options = ("--model", "linear", "--instrument", "serial-sections", "--no-align")
    assert "the slices are not aligned" in run("enhance", displaced, *options)


@pytest.mark.slow
def test_saving_repeats_the_alignment_only_if_the_file_has_changed(displaced, specimen, tmp_path, caplog):
    caplog.set_level("INFO")
    restored = emdiffuse.restore(displaced, "linear", instrument="serial-sections")
    assert "crop" in caplog.text, "the alignment states what all slices cover"
    caplog.clear()
    restored.save(tmp_path / "saved.tif")
    assert "crop" not in caplog.text
    run(
        "enhance", displaced, tmp_path / "written.tif", "--model", "linear", "--instrument", "serial-sections"
    )
    np.testing.assert_array_equal(
        *(tifffile.imread(tmp_path / name) for name in ("saved.tif", "written.tif"))
    )

    save(displaced, specimen[1:25:4], 40)
    restored.save(tmp_path / "changed.tif")
    expected = emdiffuse.restore(displaced, "linear", instrument="serial-sections")
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "changed.tif"), expected)
