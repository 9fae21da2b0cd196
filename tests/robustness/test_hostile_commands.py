"""Every option and argument of every command is given hostile texts, with valid ones for all others."""

import json
import shutil
from itertools import product

import pytest
import tifffile
import typer
from exhaustive import subset
from helpers import write_pairs, write_volume
from hostile import TEXTS, bounded
from learning import model_settings
from restoring import image_model, run, settings

import emdiffuse.cli  # noqa: F401  (registers the commands)
from emdiffuse.cli.app import app
from emdiffuse.cli.groups import parameters_of
from emdiffuse.cli.options import input_options, sampler_options, selection_options
from emdiffuse.config.notation import option_name
from emdiffuse.runtime.errors import ConfigError

SIZE = (10.0, 10.0, 10.0)
DATASET = json.dumps({"source": "stack.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}})
DEGRADE = json.dumps({"dataset": "a", "noise": {"electrons": 20}})
MODEL = model_settings(steps=1, batch=1, validate_every=1).model_dump_json()
RESTORATION = settings().model_dump_json()
CALIBRATION = json.dumps({"dataset": "a"})

GOOD = {
    "": "--log log.txt --threads 1 models",
    "acquire": ["acquire", "a", "acquired.ome.zarr", "--settings", DATASET],
    "keep-every": "keep-every volume.ome.zarr 3 a thin2.ome.zarr --thickness 0",
    "degrade": ["degrade", "volume.ome.zarr", "a", "noisy.ome.zarr", "--settings", DEGRADE],
    "register": "register volume.ome.zarr registered.ome.zarr quality.json quality.png --settings {}",
    "split-pairs": "split-pairs no.ome.zarr inputs.ome.zarr truths.ome.zarr --settings {}",
    "move-slices": [
        "move-slices", "volume.ome.zarr", "moved.ome.zarr", "--settings", "method: shift", "--done", "done",
    ],
    "patches": ["patches", "volume.ome.zarr", "--out", "patches.zarr", "--settings", MODEL],
    "train": [
        "train", "no.zarr", "m", "experiment", "--settings", MODEL, "--device", "cpu", "--processes", "1",
        "--launcher", "local", "--resources", "{}",
    ],
    "plan": [
        "plan", "thin.ome.zarr", "gaps", "plans/plan.json", "--settings", RESTORATION,
        "--calibration", "no.json",
    ],
    "decide": "decide no.ome.zarr run steps.json --settings {}",
    "restore": "restore plan/plan.json --worker 1-of-1 --done done --device cpu --batch auto "
    "--precision auto",
    "stitch": "stitch plan/plan.json --worker 1-of-1 --done done",
    "pyramid": "pyramid plan/plan.json",
    "export-result": "export-result plan/restored.ome.zarr exported.tif --format tiff --done done",
    "verify": "verify plan/plan.json",
    "calibrate": [
        "calibrate", "plan/restored.ome.zarr", "thin.ome.zarr", "volume.ome.zarr", "c.json",
        "--settings", CALIBRATION,
    ],
    "baselines": "baselines thin.ome.zarr no.ome.zarr b.json --task vemdiffuse-i --lpips no.pth",
    "evaluate": "evaluate plan/restored.ome.zarr thin.ome.zarr no.ome.zarr e.json --baselines no.json "
    "--lpips no.pth",
    "report": "report results experiments report.html --settings {}",
    "short-jobs": "short-jobs no.done",
    "enhance": "enhance scan.tif out/clean.tif --model model --device cpu --steps 1",
    "watch": "watch in --out watched --model model --device cpu --once --settle 0 --patience 0",
    "check": "check no.tif --out picture.png --json figures.json --model gaps --device cpu",
    "check-dataset": ["check-dataset", "no.ome.zarr", "gaps", "check.json", "--settings", RESTORATION],
    "adapt": "adapt no.tif --out adapted --model gaps --minutes 0.01 --seed 0 --device cpu",
    "align": "align scan.tif no.tif aligned.tif --scale 1 --weights shipped",
    "import-weights": "import-weights model --task emdiffuse-n --out imported",
    "export": "export thin.ome.zarr exported --format precomputed --factor 3 --license MIT --side 64",
    "provenance": "provenance volume.ome.zarr",
    "samples": "samples examples",
    "schema": "schema",
    "progress": "progress results",
    "clean": "clean no --dry-run",
    "view": "view volume.ome.zarr --host 127.0.0.1 --port 0",
    "init": "init folder --raw no.tif --voxel-size 10,10,10 --model model --partition p --gpu-partition g "
    "--account a --yes",
    "doctor": "doctor --folder no",
    "estimate": "estimate no.yaml --workers 1 --card H100 --device cpu",
    "models": "models",
    "models verify": "models verify",
}  # fmt: skip
"""A valid use of each command, if quick; slow ones name a missing input."""


def commands(group, before=()):
    for name, command in group.commands.items():
        yield " ".join([*before, name]), command
        if hasattr(command, "commands"):
            yield from commands(command, [*before, name])


COMMANDS = {"": typer.main.get_command(app), **dict(commands(typer.main.get_command(app)))}


FORMATS = {
    "torch": "export model exported.pt2 --format torch --factor 3 --side 64",
    "bioimageio": "export gaps exported.zip --format bioimageio --factor 3 --license MIT",
}
"""Other uses of `export`, all of them refused, since others take seconds."""


def words(name):
    return GOOD[name].split() if isinstance(GOOD[name], str) else list(GOOD[name])


def tries(name, given=None):
    """Return the subset of `every_try` that is tried."""
    return subset(every_try(name, given), 13)


NOT_TRIED = {"--help", "--host"}
"""An arbitrary host would be looked up on the network."""
SHARED = {
    option for group in (input_options, sampler_options) for option in map(option_name, parameters_of(group))
}
"""Options that one function parses for all commands with a model; they are tried with `enhance` only."""


def every_try(name, given=None):
    """Yield the command line with each option and argument replaced by each text."""
    known = {"--log": None, "--threads": None}
    if name:
        parameters = [item for item in COMMANDS[name].params if not getattr(item, "is_flag", False)]
        known = {option: parameter for parameter in parameters for option in parameter.opts}
    given = given or words(name)
    start = len(name.split())
    skipped = NOT_TRIED | (SHARED if name in ("watch", "check", "adapt", "view") else set())
    if name == "export":
        skipped |= set(map(option_name, parameters_of(selection_options)))
    options = [option for option in known if option.startswith("--") and option not in skipped]
    for option, text in product(options, TEXTS):
        rest = list(given)
        if option in rest:
            del rest[rest.index(option) : rest.index(option) + 2]
        yield f"{option}={text!r}", [*rest[:start], f"{option}={text}", *rest[start:]]
    named = {i for i, word in enumerate(given) if word.startswith("--")}
    values = {i + 1 for i in named if given[i] in known}
    positions = set(range(start, len(given))) - named - values if name else ()
    for position, text in product(positions, TEXTS):
        yield f"argument {position}: {text!r}", [*given[:position], text, *given[position + 1 :]]


@pytest.fixture(scope="module")
def samples(tmp_path_factory, specimen, small_model):
    folder = tmp_path_factory.mktemp("samples")
    (folder / "in").mkdir()
    tifffile.imwrite(folder / "stack.tif", specimen[:4, :48, :48], photometric="minisblack")
    for name in ("scan.tif", "in/scan.tif"):
        tifffile.imwrite(folder / name, specimen[0, :48, :48])
    write_volume(folder / "volume.ome.zarr", specimen[:13, :48, :48], SIZE)
    write_volume(folder / "thin.ome.zarr", specimen[:13:6, :48, :48], (60.0, 10.0, 10.0))
    write_pairs(folder / "pairs.ome.zarr", [(specimen[0, :48, :48], specimen[0, :48, :48])])
    image_model(folder / "model")
    shutil.copytree(small_model, folder / "gaps")
    run(folder / "thin.ome.zarr", folder / "gaps", folder / "plan")
    return folder


def test_every_command_has_a_valid_example():
    assert GOOD.keys() == COMMANDS.keys(), "give each command a right use"


@pytest.fixture
def call(samples, tmp_path, monkeypatch):
    """Return a function that runs a command in a copy of the samples."""
    workspace = tmp_path / "a/b/c/w"  # a path that leads out of it leads nowhere else
    shutil.copytree(samples, workspace)
    monkeypatch.chdir(workspace)
    monkeypatch.setattr("emdiffuse.viewing.browser.wait", lambda: None)  # for Ctrl-C
    # simulating these takes seconds
    monkeypatch.setattr("emdiffuse.acquisition.samples._image_samples", tuple)
    monkeypatch.setattr("emdiffuse.acquisition.samples._volume_samples", tuple)
    for variable in ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"):
        monkeypatch.setenv(variable, "1")

    def call(arguments):
        try:
            with bounded():
                COMMANDS[""].main(arguments, standalone_mode=False)  # `app()` would rebuild every command
        except typer.Exit, typer.Abort:
            pass
        except Exception as error:
            if type(error).__module__.startswith(("click", "typer")):  # a sentence on how it is used
                raise ConfigError(" ".join(str(error).split()) or "it is used otherwise") from None
            raise

    return call


@pytest.mark.parametrize("name", GOOD)
def test_commands_handle_or_refuse_hostile_arguments(name, call, attempt):
    for what, arguments in tries(name):
        attempt(f"{name} {what}", lambda arguments=arguments: call(arguments))


@pytest.mark.parametrize("format", FORMATS)
def test_export_formats_handle_or_refuse_hostile_arguments(format, call, attempt):
    for what, arguments in tries("export", FORMATS[format].split()):
        attempt(f"{format} {what}", lambda arguments=arguments: call(arguments))
