"""Every command, configuration key and Python function means the same by every spelling of a path."""

import copy
import functools
import inspect
import logging
import os
import pkgutil
import re
import shlex
import shutil
from pathlib import Path
from typing import Annotated, NamedTuple, get_args, get_origin

import numpy as np
import pytest
import tifffile
import yaml
from helpers import ROOT, without_bm3d
from learning import model_settings
from typer.main import get_command, get_command_name
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.cli.app import Application
from emdiffuse.cli.groups import parameters_of
from emdiffuse.config import Config, Dataset, read_config, validate
from emdiffuse.config.settings import Section, path_keys
from emdiffuse.config.shipped import SHIPPED_FOLDER, model_folder, model_ref
from emdiffuse.config.sources import source_text
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError


class Spelling(NamedTuple):
    """The working directory, and how a path in the folder `my data` is typed there."""

    directory: str
    template: str
    kind: type = str


SPELLINGS = {
    "relative": Spelling("my data", "{name}"),
    "absolute": Spelling("elsewhere", "{home}/my data/{name}"),
    "two dots and spaces": Spelling("elsewhere", "../my data/{name}"),
    "two dots within": Spelling("my data", "inner/../{name}"),
    "one dot": Spelling("my data", "./{name}"),
    "trailing slash": Spelling("my data", "{name}{slash}"),
    "home": Spelling("elsewhere", "~/my data/{name}"),
    "link": Spelling("elsewhere", "to_data/{name}"),
    "link and two dots": Spelling("elsewhere", "to_inner/../{name}"),
    "Path": Spelling("elsewhere", "../my data/{name}", Path),
}


class Place:
    """A home with a folder of data, in which calling the object spells the path of a file."""

    def __init__(self, home, spelling, patch):
        self.home, self.data, self.spelling = home, home / "my data", spelling
        (self.data / "inner").mkdir(parents=True)
        (home / "elsewhere").mkdir()
        (home / "elsewhere/to_data").symlink_to(self.data)
        (home / "elsewhere/to_inner").symlink_to(self.data / "inner")
        patch.setenv("HOME", str(home))
        patch.chdir(home / spelling.directory)

    def __call__(self, name):
        slash = "/" if Path(name).suffix in ("", ".zarr") else ""
        return self.spelling.kind(self.spelling.template.format(name=name, home=self.home, slash=slash))

    def strays(self):
        """Return what was written outside the folder of the data, except caches."""
        entries = {path.name for path in (*self.home.iterdir(), *(self.home / "elsewhere").iterdir())}
        return {name for name in entries if name[0] != "."} - {"my data", "elsewhere", "to_data", "to_inner"}


@pytest.fixture(params=SPELLINGS)
def place(request, tmp_path, monkeypatch):
    return Place(tmp_path, SPELLINGS[request.param], monkeypatch)


def contains(annotation, kind):
    return annotation is kind or any(contains(part, kind) for part in get_args(annotation))


def parameters():
    """Yield the command, the name, the type and Typer's declaration of every argument and option."""
    for command in app.registered_commands:
        for name, parameter in inspect.signature(command.callback).parameters.items():
            hint = parameter.annotation
            declaration = get_args(hint)[1] if get_origin(hint) is Annotated else None
            yield get_command_name(command.callback.__name__), name, hint, declaration


PATH_PARAMETERS = [
    (command, name, annotation)
    for command, name, annotation, declaration in parameters()
    if contains(annotation, Path) or getattr(declaration, "parser", None) in (source_text, model_ref)
]


@functools.cache
def spy_on(annotation_index):
    """Return a program with one parameter like that of a command, and the list of the values it received."""
    _, name, annotation = PATH_PARAMETERS[annotation_index]
    program, received = Application(add_completion=False), []

    def spy(**values):
        received.append(values[name])

    parameter = inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, annotation=annotation)
    spy.__signature__ = inspect.Signature([parameter])
    spy.__annotations__ = {name: annotation}
    program.command()(spy)
    return get_command(program), received


def test_every_argument_and_option_arrives_as_the_same_path(place):
    (place.data / "folder").mkdir()
    assert len(PATH_PARAMETERS) > 90
    for index, (command, name, _) in enumerate(PATH_PARAMETERS):
        program, received = spy_on(index)
        option = [text for text in program.params[0].opts if text.startswith("--")][:1]
        program.main([*option, str(place("folder"))], standalone_mode=False)
        (path,) = value if isinstance(value := received.pop(), list) else [value]
        assert Path(path).samefile(place.data / "folder"), (command, name)
        assert "/../" not in str(path), (command, name)


def test_no_path_is_declared_as_plain_text():
    declared = {(command, name) for command, name, _ in PATH_PARAMETERS}
    for command, name, _, declaration in parameters():
        metavar = getattr(declaration, "metavar", None) or ""
        if re.fullmatch("FILE|FOLDER|PATH|INPUT|OUTPUT|MASK|STACK|VOLUME|MODEL", metavar):
            assert (command, name) in declared, f"give {name} the type Path, or `parser=source_text`"


def keys_with_paths(annotation=Config, location=()):
    """Yield the location of each key of the configuration that names a path."""
    if not (isinstance(annotation, type) and not get_origin(annotation) and issubclass(annotation, Section)):
        for part in get_args(annotation):
            yield from keys_with_paths(part, location)
        return
    yield from ((*location, key) for key in path_keys(annotation))
    for key, field in annotation.model_fields.items():
        yield from keys_with_paths(field.annotation, (*location, key))


SIZE = {"z": 10, "y": 10, "x": 10}
ENTRIES = {
    ("datasets",): {"source": "folder", "voxel_size": SIZE},
    ("datasets", "pairs"): {"pairs": {}, "voxel_size": SIZE},
    ("models",): {"task": "emdiffuse-n", "datasets": ["a"]},
    ("models", "weights"): {"task": "emdiffuse-n"},
    ("restorations",): {"dataset": "a", "model": "a"},
}
"""A valid entry around a key, by the beginning of its location."""


def configuration_with(location, value):
    """Return a configuration in which a key has a value, and the keys that lead to it."""
    entries = {key[0]: copy.deepcopy(entry) for key, entry in ENTRIES.items() if len(key) == 1}
    if location[:2] in ENTRIES:
        entries[location[0]] = copy.deepcopy(ENTRIES[location[:2]])
    config = {name: [entry] if name == "restorations" else {"a": entry} for name, entry in entries.items()}
    section, *keys = location
    if section != "restorations":
        del config["restorations"]
    keys = [section, 0 if section == "restorations" else "a", *keys] if keys else [section]
    node = config
    for key in keys[:-1]:
        node = node[key] if key == 0 else node.setdefault(key, {})
    node[keys[-1]] = value
    return config, keys


def test_every_configuration_key_finds_its_file(place, monkeypatch):
    """The keys are read from a file beside the data, and from Python, where they may be a `Path`."""
    monkeypatch.setattr("emdiffuse.config.whole.require_lpips", lambda *_: None)
    shutil.copytree(SHIPPED_FOLDER / "linear", place.data / "folder")
    (place.data / "file.tsv").write_text("name\tsource\tz\ty\tx\nb\tfolder\t1\t1\t1\n")
    locations = set(keys_with_paths())
    assert len(locations) >= 10
    for location in locations:
        name = "file.tsv" if location[-1] in ("sheet", "lpips", "plugins") else "folder"
        for text in (place(name), name):  # the second is relative to the configuration
            values, keys = configuration_with(location, [text] if location[-1] == "plugins" else text)
            found = validate(values, folders=[place("inner/..")])
            if location == ("sheet",):
                assert "b" in found.datasets
                continue
            value = functools.reduce(lambda node, key: node[key], keys, found.model_dump())
            assert Path(value if isinstance(value, str) else value[0]).samefile(place.data / name), location


def test_positions_are_found_like_other_files(place):
    (place.data / "z.txt").write_text("0\n50\n110\n")
    assert Dataset(source="a.tif", positions=place("z.txt")).positions == (0, 50, 110)
    (place.data / "folder").mkdir()
    values, _ = configuration_with(("datasets", "positions"), "z.txt")
    (place.data / "config.yaml").write_text(yaml.safe_dump(values))
    assert read_config(place("config.yaml")).datasets["a"].positions == (0, 50, 110)


SETTINGS = {
    "raw": {"source": "<slices>", "voxel_size": SIZE},
    "pairs": {"pairs": {"folder": "<pairs>"}, "voxel_size": SIZE},
    "model": model_settings(steps=2, warmup=1, validate_every=2).model_dump(mode="json", exclude_unset=True),
    "restoration": {"dataset": "thin", "model": "m", "sampler": {"samples": 2, "steps": 2}},
    "calibration": {"dataset": "thin", "alpha": 0.5, "block": 16},
    "config": {
        "datasets": {"a": {"source": "<stack.tif>", "voxel_size": {**SIZE, "z": 30}}},
        "models": {"m": {"task": "vemdiffuse-i", "weights": "<imported>"}},
    },
}
COMMANDS = """
--log <log.txt> enhance <slices> <out/slices.ome.zarr> --model <baseline> --voxel-size 30,10,10
enhance <stack.tif> --model <baseline> --voxel-size 30,10,10 --positions <z.txt>
enhance <slices> <masked.tif> --model <baseline> --factor 3 --damage-mask <mask.tif>
enhance <a.tif> <a.mrc> --model <denoiser> --samples 2 --steps 2 --uncertainty <spread.tif>
enhance <a.tif> <b.tif> --out <batch> --model <denoiser>
check <a.tif> --second-scan <b.tif> --model <denoiser> --out <checks_1.5kV> --json <checks_1.5kV>
watch <pairs/noisy> --out <watched> --model <denoiser> --once --settle 0
adapt <stack.tif> --out <adapted> --model <gaps> --factor 3 --minutes 0.01
init <project> --raw <out/slices.ome.zarr> --model <denoiser> --yes
estimate <project/config.yaml>
progress <project>
export <out/slices.ome.zarr> <exported.precomputed>
export <exported.precomputed> <exported.h5>
align <slices> <transforms.json> --method shift
align <slices> <aligned.tif> --transforms <transforms.json>
import-weights <baseline> --task vemdiffuse-i --out <imported>
acquire a <raw.ome.zarr> --settings @<raw.yaml> --done <done>
acquire p <pairs.zarr> --settings @<pairs.yaml>
register <raw.ome.zarr> <a.ome.zarr> <quality.json> <quality.png> --settings {}
split-pairs <pairs.zarr> <inputs.ome.zarr> <truth.ome.zarr> --settings "{method: check}"
move-slices <raw.ome.zarr> <moved.ome.zarr> --settings "{method: shift}"
keep-every <a.ome.zarr> 3 thin <thin.ome.zarr>
degrade <a.ome.zarr> noisy <noisy.zarr> --settings "{dataset: a, every: 12}"
patches <a.ome.zarr> --out <patches.zarr> --settings @<model.yaml>
train <patches.zarr> m <experiment> --settings @<model.yaml>
import-weights <baseline> --task vemdiffuse-i --out <decided/experiments/m/best>
decide <thin.ome.zarr> <decided> <steps.json> --settings "{dataset: {source: a}, model: m}"
plan <thin.ome.zarr> <gaps> <run/plan.json> --settings @<restoration.yaml>
restore <run/plan.json>
stitch <run/plan.json>
pyramid <run/plan.json>
export-result <run/restored.ome.zarr> <delivered.tif> --format tiff --done <exported.done>
verify <run/restored.ome.zarr>
provenance <run/restored.ome.zarr>
calibrate <run/restored.ome.zarr> <thin.ome.zarr> <a.ome.zarr> <scale.json> --settings @<calibration.yaml>
baselines <thin.ome.zarr> <a.ome.zarr> <baselines.json> --task vemdiffuse-i
evaluate <run/restored.ome.zarr> <thin.ome.zarr> <a.ome.zarr> <metrics.json> --baselines <baselines.json>
check-dataset <thin.ome.zarr> <baseline> <check.json> --settings "{dataset: thin, model: m}"
report <results> <experiments> <report.html> --settings @<config.yaml>
view <out/slices.ome.zarr>
samples <samples>
"""
"""Real calls of every command; `<...>` marks a path."""


def functions(path):
    """Return real calls of the documented Python functions, by their names."""
    gaps, model = Enhancement(path("baseline"), voxel_size=(30, 10, 10)), model_settings(steps=2, warmup=1)
    return {
        "acquire": lambda f: f(path("slices"), (10, 10, 10), path("py/a.ome.zarr"), "a"),
        "acquire_pairs": lambda f: f(path("pairs"), (10, 10, 10), path("py/pairs.zarr"), "p"),
        "cut_patches": lambda f: f([path("a.ome.zarr")], model, path("py/patches.zarr")),
        "train": lambda f: f(path("patches.zarr"), model, "m", path("py/experiment")),
        "enhance": lambda f: f(path("stack.tif"), path("py/stack.ome.zarr"), gaps),
        "Enhancement": lambda f: f(path("baseline")).load_model(),
        "open": lambda f: f(path("out/slices.ome.zarr"))[0],
        "restore": lambda f: f(path("slices"), path("baseline"), factor=3, damage_mask=path("mask.tif")).save(
            path("py/slices.tif")
        ),
        "check": lambda f: f(path("a.tif"), path("denoiser"), second_scan=path("b.tif")).save(
            path("py/check.png")
        ),
        "open_source": lambda f: f(path("exported.precomputed")).read(0, 1),
        "source_files": lambda f: f(path("slices"))[0].stat(),
        "read_config": lambda f: f(path("project/config.yaml")),
        "view": lambda f: f(path("out/slices.ome.zarr")),
    }


PROMISED = {
    name.rpartition(".")[2]: name for name in (ROOT / "tests/compat/promised.txt").read_text().split()
}
PROMISED["check"] = "emdiffuse.check"
CHECKED_ELSEWHERE = {"validate", "view_in_napari", "aligned", "configuration", "only_one_run", "snakefile"}


def test_every_command_and_function_with_a_path_is_called():
    called = {word for line in COMMANDS.splitlines() for word in line.split()[:3]}
    # `doctor` only measures time, and the others need a run of Snakemake
    assert {command for command, _, _ in PATH_PARAMETERS} - called == {"doctor", "clean", "short-jobs"}
    for name, location in PROMISED.items():
        function = pkgutil.resolve_name(location)
        if inspect.isfunction(function) and "Path" in str(parameters_of(function)):
            assert name in {*functions(str), *CHECKED_ELSEWHERE}


def write_data(folder, tissue, models):
    stack = tissue[:25, :64, :64]
    images = {"stack": stack[:24:3], "a": tissue[0, :96, :96], "b": tissue[1, :96, :96], "large": tissue[0]}
    images |= {f"slices/{z}": image for z, image in enumerate(stack)}
    images |= {f"pairs/{role}/1": images[name] for role, name in (("noisy", "a"), ("clean", "b"))}
    images["mask"] = np.zeros_like(stack)
    images["mask"][5, 20:30] = 1
    for name, image in images.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(folder / f"{name}.tif", image, photometric="minisblack")
    (folder / "z.txt").write_text("\n".join(str(30 * z) for z in range(8)))
    for name, model in models.items():
        shutil.copytree(model, folder / name)


def run_everything(place, tissue, models):
    """Run all commands and functions; return the names of all files, and the voxels of those with voxels."""

    def spelled(text):
        return re.sub("<(.+?)>", lambda match: os.fspath(place(match[1])), text)

    write_data(place.data, tissue, models)
    for name, settings in SETTINGS.items():
        (place.data / f"{name}.yaml").write_text(spelled(yaml.safe_dump(settings, width=1000)))
    for line in COMMANDS.strip().splitlines():
        result = CliRunner().invoke(
            app, [spelled(word) for word in shlex.split(line)], catch_exceptions=False
        )
        assert result.exit_code == 0, (line, result.output)
    logging.getLogger("emdiffuse").handlers.clear()  # of the commands, whose streams are closed
    for name, call in functions(place).items():
        call(pkgutil.resolve_name(PROMISED[name]))
    assert not place.strays()
    paths = {path.relative_to(place.data).as_posix(): path for path in place.data.rglob("*")}
    names = {name for name in paths if name.count("/") < 2 and not re.search(r"(^|/)\.", name)}
    volumes = [name for name in names if name.endswith((".tif", ".mrc", ".h5", ".precomputed", ".ome.zarr"))]
    finished = [name for name in volumes if paths[name].is_file() or any(paths[name].glob("[iz]*[on]"))]
    return names, {
        name: np.asarray(emdiffuse.open(paths[name] / "restored" if name.startswith("run/") else paths[name]))
        for name in finished
    }


@pytest.fixture(scope="module")
def run(specimen, small_model, image_models, tmp_path_factory):
    models = {"baseline": SHIPPED_FOLDER / "linear", "gaps": small_model}
    models["denoiser"] = image_models / "emdiffuse-n"

    @functools.cache
    def run(spelling):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("emdiffuse.viewing.browser.wait", lambda: None)
            # Simulating these takes seconds; the islet remains.
            for kind in ("_image_samples", "_volume_samples"):
                patch.setattr(f"emdiffuse.acquisition.samples.{kind}", tuple)
            without_bm3d(patch)
            return run_everything(
                Place(tmp_path_factory.mktemp("home"), SPELLINGS[spelling], patch), specimen, models
            )

    return run


@pytest.mark.slow
def test_commands_and_functions_follow_a_link_before_two_dots(run):
    """A path that is merely shortened leads elsewhere, where no input is found and an output is a stray."""
    _, voxels = run("link and two dots")
    assert len(voxels) > 32


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.parametrize("spelling", list(SPELLINGS)[1:])
def test_commands_and_functions_give_the_same_results(spelling, run):
    (expected_names, expected_voxels), (names, voxels) = run("relative"), run(spelling)
    assert names == expected_names
    for name, values in expected_voxels.items():
        np.testing.assert_array_equal(voxels[name], values, name)


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    "arguments",
    ["enhance a.tif {}", "enhance a.tif --out {}", "export a.tif {}", "align a.tif {}", "--log {} schema"],
)
@pytest.mark.parametrize(("url", "remedy"), [("s3://bucket/a.zarr", "aws s3"), ("gs://b/a.tif", "gcloud")])
def test_output_at_a_url_is_refused(arguments, url, remedy, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("a.tif", np.zeros((40, 40), np.uint8))
    with pytest.raises(ConfigError, match=f"^{url}: .*{remedy}"):
        CliRunner().invoke(app, arguments.format(url).split(), catch_exceptions=False)
    assert list(tmp_path.iterdir()) == [tmp_path / "a.tif"]


def test_pinned_model_stays_pinned():
    assert not model_ref(model_folder("emdiffuse-n")).pinned
    assert Enhancement(model_ref(str(model_ref("emdiffuse-n@10")))).given_model.pinned


def test_folder_with_the_name_of_a_shipped_model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("vemdiffuse").mkdir()
    assert model_folder(str(model_folder("./vemdiffuse"))) == tmp_path / "vemdiffuse"
    assert model_folder("vemdiffuse") == SHIPPED_FOLDER / "vemdiffuse"
