"""The commands for single files pass on their options, and name those that have no effect."""

import logging
import shlex
from importlib import import_module
from pathlib import Path
from unittest.mock import ANY, Mock, call

import pytest
import typer.main

from emdiffuse.cli import app, information
from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.many_files import FolderJob, SingleJob
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import WEIGHTS_FILE
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.progress import logger

A, B, C = map(Path, "abc")
SHARED = (
    "--model linear --denoiser emdiffuse-n --seed 3 --factor 6 --thickness 0.5 --timepoint 1 --repair "
    "--override --tissue-mask m --device cpu --align --drift remove --frames"
)


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the package by a mock."""

    def install(name, result=None, **options):
        module, _, attribute = f"emdiffuse.{name}".rpartition(".")
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(import_module(module), attribute, mock)
        return mock

    return install


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module", autouse=True)
def _late_imports():
    """Load what the commands import late, as a module that is loaded beside a mock would keep that mock."""
    for name in (
        "acquisition.samples",
        "enhance.adapt",
        "enhance.check_files",
        "enhance.forecast",
        "enhance.forecast_time",
        "enhance.many_files",
        "enhance.one_file",
        "enhance.watch",
        "evaluation.history",
        "models.description",
        "models.importing",
        "models.sharing",
        "models.shipped",
        "models.unfinished",
        "registration.align_stack",
        "registration.pairs.align_pair",
        "training.raft_training",
        "viewing",
        "writers.export",
        "writers.stamps",
    ):
        import_module(f"emdiffuse.{name}")


def run(line):
    """Run a command without the global options, which set up the process; return any exit code."""
    name, *words = shlex.split(line)
    return typer.main.get_command(app).commands[name].main(words, name, standalone_mode=False)


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


def ignored(caplog):
    return [text.split()[0].strip("`") for text in caplog.messages if "has no effect" in text]


def shared_settings(sampler, **more):
    """Return the settings that the options `SHARED` stand for."""
    models = {"model": model_ref("linear"), "denoiser": model_ref("emdiffuse-n"), "sampler": sampler}
    geometry = {"factor": 6, "thickness": 0.5, "override": True, "align": True, "drift": "remove"}
    data = {"reading": Reading(timepoint=1, frames=True), "repair": True, "tissue_mask": "m", "device": "cpu"}
    return Enhancement(**models, **geometry, **data, **more)


def test_every_option_reaches_a_watch(stub):
    watched = stub("enhance.watch.watch")
    run(f"watch a --out b --once --settle 2 --patience 9 {SHARED} --even --tile 128 --precision bfloat16")
    settings = shared_settings(Sampler(seed=3, even=True), tiling=Tiling(tile=128), precision="bfloat16")
    watched.assert_called_once_with(A, B, settings, True, 2, 9)
    run("watch a --out b --voxel-size 24,4,4")
    assert watched.call_args.args[2] == Enhancement(
        model_ref("emdiffuse-n"), voxel_size=(24, 4, 4), model_named=False
    )


@pytest.mark.parametrize(
    ("options", "sampler", "even_if_thin"),
    [
        ("--uncertainty", Sampler(seed=3, uncertainty=True), True),
        ("--uncertainty --samples 2 --even", Sampler(seed=3, samples=2, even=True), False),
        ("--no-even", Sampler(seed=3), False),
    ],
)
def test_every_option_reaches_the_viewer(options, sampler, even_if_thin, stub, caplog):
    viewed = stub("viewing.view")
    run(f"view a {SHARED} {options}")
    viewed.assert_called_once_with("a", "127.0.0.1", 0, shared_settings(sampler, even_if_thin=even_if_thin))
    assert not ignored(caplog)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--seed 3 --repair --host localhost --port 1", ["--seed", "--repair", "--host", "--port"]),
        ("--repair --denoiser emdiffuse-n", []),
    ],
)
def test_napari_names_the_options_that_it_ignores(options, expected, stub, caplog):
    viewed = stub("viewing.view_in_napari")
    run(f"view a --napari {options}")
    assert viewed.called and ignored(caplog) == expected


def test_adapt_gets_all_paths_and_no_sampler_settings(stub):
    adapted = stub("enhance.adapt.adapt")
    run("adapt a b --out c --model linear --minutes 3 --seed 4 --roles fast,slow")
    adapted.assert_called_once_with(["a", "b"], C, Enhancement(model_ref("linear")), 3, 4, ("fast", "slow"))


def test_answer_of_a_check_spells_settings_as_options(stub, capsys):
    checked = stub(
        "enhance.check_files.check_files", side_effect=lambda _, __, report, *___: report("`even: true`")
    )
    run("check a b")
    assert checked.call_args.args[0] == ["a", "b"] and capsys.readouterr().out == "`--even`\n"


def test_dry_run_ends_with_its_time_and_a_real_run_with_the_way_to_its_methods(stub, log):
    stub("enhance.many_files.assign_paths", SingleJob("a", B))
    stub("enhance.forecast_time.describe_time", side_effect=" ".join)
    enhanced = stub("enhance.one_file.enhance", side_effect=["an hour", None])
    stub("runtime.files.manifest.Manifest", Mock(methods="methods"))
    run("enhance a b --format mrc --dry-run")
    assert enhanced.call_args.kwargs == {"format": "mrc", "dry_run": True}
    run("enhance a b")
    assert log.messages == ["an hour", "for a methods section, run: emdiffuse provenance b"]
    with pytest.raises(ConfigError, match="also name the output"):
        run("enhance a --format mrc")


def test_two_images_are_aligned_without_the_options_of_stacks(stub, caplog):
    aligned = stub("registration.pairs.align_pair.align")
    run("align a b c --scale 2 --voxel-size 8,4,4 --method rigid --timepoint 1")
    aligned.assert_called_once_with(A, B, C, 2, "shipped", (8, 4, 4))
    assert ignored(caplog) == ["--method", "--timepoint"]


def test_stack_is_aligned_without_the_options_of_images(stub, caplog):
    aligned = stub("registration.align_stack.align_stack")
    run("align a b --scale 2 --voxel-size 8,4,4 --transforms c --drift remove --timepoint 1")
    options = aligned.call_args.args[2]
    assert (options.transforms, options.voxel_size, options.drift) == (C, (8, 4, 4), "remove")
    assert (options.reading, ignored(caplog)) == (Reading(timepoint=1), ["--scale", "--drift"])


def test_flow_is_trained_on_stacks_and_complete_pairs(stub):
    trained = stub("training.raft_training.train_raft")
    stub("training.raft_training.read_sources", side_effect=lambda *sources: sources)
    run("train-raft out --stack a --pair b,c --minutes 3 --batch 2 --seed 7")
    sources, _, recipe, inputs = trained.call_args.args
    assert (sources, inputs, recipe.minutes, recipe.batch, recipe.seed) == (
        ([A], [(B, C)]),
        [A, B, C],
        3,
        2,
        7,
    )
    with pytest.raises(ConfigError, match="not of the form NOISY,CLEAN"):
        run("train-raft out --pair b")


@pytest.mark.parametrize(
    ("name", "function", "last", "unused"),
    [("b.pt2", "export_torch", 64, "--license"), ("b.zip", "export_bioimageio", "CC0", "--side")],
)
def test_model_is_exported_in_the_format_of_the_extension(name, function, last, unused, stub, caplog):
    exported = stub(f"models.sharing.{function}")
    run(f"export linear {name} --factor 6 --side 64 --license CC0")
    exported.assert_called_once_with(model_ref("linear").folder, Path(name), 6, last)
    assert ignored(caplog) == [unused]
    with pytest.raises(ConfigError, match="do not apply to a model"):
        run(f"export linear {name} --no-labels")


@pytest.mark.parametrize("bits", [8, 16])
def test_volume_is_exported_with_its_options(bits, stub, caplog):
    exported = stub("writers.export.export_volume")
    stub("evaluation.history.missing_description", "made")
    run(f"export a b --format mrc --bits {bits} --range 9,2 --voxel-size 1,2,2px --side 64")
    arguments = (B, "mrc", bits, (9, 2), (1, 2, 2), Reading(), None, None, None)
    assert exported.call_args == call(ANY, *arguments, description="made", in_pixels=True)
    assert ignored(caplog) == ["--side"]


def test_models_are_listed_with_their_size_terms_and_earlier_versions(stub, monkeypatch, capsys):
    monkeypatch.setattr(information, "SHIPPED_TASKS", ["linear"])
    A.mkdir()
    (A / WEIGHTS_FILE).write_bytes(bytes(2**19))
    stub("cli.information.model_folder", A)
    stub("cli.information.version_names", ["linear", "linear@2", "linear@1"])
    stub("models.shipped.read_licences", ("MIT", ["CC0", "on request"]))
    information.list_models(Mock(invoked_subcommand=None))
    assert capsys.readouterr().out.splitlines()[2:6] == [
        "  emdiffuse enhance sbf.tif --model linear",
        "  0.5 MiB, licence MIT, training data under CC0",
        "  earlier versions: linear@2, linear@1",
        f"  training data, results and limits: {A / 'README.md'}",
    ]
    stub("models.shipped.verify_shipped", 9)
    information.verify()
    assert capsys.readouterr().out == "9 files of the pretrained models are intact.\n"


@pytest.mark.parametrize(("islet", "lines"), [(None, 2), ("image", 1)])
def test_samples_say_what_to_try_and_how_to_get_a_real_image(islet, lines, stub, capsys):
    stub("acquisition.samples.write_samples", ["x", "y"])
    stub("acquisition.samples.load_islet", islet)
    run("samples a")
    output = capsys.readouterr().out.splitlines()
    assert (output[0], len(output)) == (f"Wrote 2 files to a. Try: emdiffuse enhance {A / 'scan.tif'}", lines)


def test_provenance_has_the_methods_and_then_a_line_for_each_step(stub, capsys):
    stub("evaluation.history.read_methods_paragraph", "We restored.")
    stub("runtime.files.manifest.Manifest", manifest := Mock(description="read; restored; learned from x"))
    Path("a.tif").touch()
    run("provenance a.tif")
    assert (
        capsys.readouterr().out == "For a methods section:\nWe restored.\n\nread\nrestored; learned from x\n"
    )
    manifest.description = ""
    with pytest.raises(DataError, match="did not make this file"):
        run("provenance a.tif")


def test_schema_is_printed_as_yaml_in_its_own_order(stub, capsys):
    schema = {"z": " ".join(["word"] * 21), "a": 1}
    stub("cli.information.json_schema", schema)
    run("schema")
    assert capsys.readouterr().out == f"# Generated by `emdiffuse schema`.\nz: {schema['z']}\na: 1\n"


@pytest.mark.parametrize("option", ["--format mrc", "--uncertainty u.tif"])
def test_several_files_take_no_option_of_a_single_output(option, stub):
    stub("enhance.many_files.assign_paths", FolderJob([], B))
    with pytest.raises(ConfigError, match="several files take neither"):
        run(f"enhance a --out b {option}")


def test_instrument_brings_its_defaults(stub):
    watched = stub("enhance.watch.watch")
    run("watch a --out b --instrument sbf-sem")
    settings = watched.call_args.args[2]
    assert (settings.instrument, settings.thickness, settings.model) == ("sbf-sem", 1, None)


def test_provenance_of_a_json_result_is_described(stub, capsys):
    stub("evaluation.history.read_methods_paragraph")
    stub("evaluation.history.describe_provenance", "steps")
    Path("a.json").write_bytes(b"{}")
    run("provenance a.json")
    assert capsys.readouterr().out == "steps\n"
