"""Every entry point finds the same datasets in the usual layouts, and no stated option is lost on the way.

Each command runs through its real options up to the point where its datasets are settled.
"""

import functools
import glob
import itertools
import re
from pathlib import Path

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter
from typer.main import get_command

import emdiffuse
from emdiffuse.acquisition.pairs import pixels, purpose
from emdiffuse.cli import app
from emdiffuse.readers import source_files
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import EmdiffuseError

DEPTH = 5
LAYOUTS = {
    "a file": ("stack.tif", "volumes", ["stack.tif"]),
    "a folder of slices": ("block", "volumes", ["block/*"]),
    "a quoted pattern": ("block/*.tif", "volumes", ["block/*"]),
    "an expanded pattern": (["block/*.tif"], "volumes", ["block/*"]),
    "an expanded selection": (["long/s_[2-4].tif"], "volumes", ["long/s_[2-4].tif"]),
    "a folder of images": ("fields", "images", ["fields/*"]),
    "expanded images": (["fields/*.tif"], "images", ["fields/*"]),
    "subfolders of slices": ("organs", "volumes", ["organs/kidney/*", "organs/liver/*"]),
    "expanded subfolders": (["organs/*/*.tif"], "volumes", ["organs/kidney/*", "organs/liver/*"]),
    "subfolders of images": ("study", "images", ["study/control/*", "study/treated/*"]),
    "subfolders named like pairs": ("diet", "images", ["diet/high/*", "diet/low/*"]),
    "subfolders of pairs": ("scans", "pairs", ["scans/clean/*", "scans/noisy/*"]),
}
"""The path as it is typed (in a list if the shell expands it), its content, and the files of each series."""
OPTIONS = {
    "nothing": {},
    "instrument": {"instrument": "sbf-sem", "voxel_size": "40,10,10"},
    "model": {"model": "vemdiffuse", "voxel_size": "40,10,10"},
    "spacing": {"voxel_size": "40,10,10"},
    "without": {"without": "1"},
    "neighbours": {"neighbours": True},
    "images": {"images": True},
}
LACKS = {
    "init": {"neighbours"},
    "adapt": {"neighbours", "images"},
    **{entry_point: {"images"} for entry_point in ("enhance", "check", "restore")},
}
"""The options that each entry point does not have."""
COMMANDS = get_command(app).commands


@pytest.fixture(scope="module")
def raw(tmp_path_factory):
    folder = tmp_path_factory.mktemp("layouts")
    random = np.random.default_rng(0)

    def tissue(depth, along_z):
        values = gaussian_filter(random.normal(size=(depth, 64, 64)), (along_z, 1.5, 1.5))
        return 128 + 25 * values / values.std()

    def save(form, images, noise=3):
        for number, image in enumerate(images, 1):
            path = folder / form.format(number)
            path.parent.mkdir(parents=True, exist_ok=True)
            tifffile.imwrite(path, random.normal(image, noise).astype(np.uint8), photometric="minisblack")

    save("stack.tif", [tissue(DEPTH, 2)])
    save("long/s_{}.tif", tissue(6, 2))
    for name in ("block", "organs/liver", "organs/kidney"):
        save(name + "/slice_{:04}.tif", tissue(DEPTH, 2))
    for name in ("fields", "study/control", "study/treated", "diet/low", "diet/high"):
        save(name + "/img_{:03}.tif", tissue(DEPTH, 0))
    clean = tissue(DEPTH, 0)
    save("scans/noisy/{}.tif", clean, 12)
    save("scans/clean/{}.tif", clean, 1)
    return folder


class Settled(Exception):
    """Ends a command once its datasets are known."""


@pytest.fixture
def datasets_of(raw, tmp_path, monkeypatch):
    """Return a function that runs an entry point, and gives the files of each dataset, or "pairs"."""
    monkeypatch.chdir(raw)
    monkeypatch.setattr(machine, "gpu_names", list)
    compare_once = functools.cache(pixels.compare_files)  # each cell would compare the same files again
    for module in (pixels, purpose):
        monkeypatch.setattr(module, "compare_files", compare_once)
    sources = []

    def settle(datasets, *_):
        sources.extend("pairs" if data.kind == "pairs" else data.typed_path for data in datasets)
        raise Settled

    def record_batch(files, *_):
        sources.extend(files)

    def record_one(source, *_, **__):
        sources.append(source)
        raise Settled

    monkeypatch.setattr("emdiffuse.project.creation.initialise.choose_models", settle)
    monkeypatch.setattr("emdiffuse.project.creation.adaptation.choose_models", settle)
    monkeypatch.setattr("emdiffuse.enhance.many_files.for_each_file", record_batch)
    monkeypatch.setattr("emdiffuse.enhance.settings.Enhancement.load_model", lambda _: None)
    monkeypatch.setattr("emdiffuse.enhance.check_files.for_each_file", record_batch)
    monkeypatch.setattr("emdiffuse.enhance.check_files.Restored", record_one)
    monkeypatch.setattr("emdiffuse.enhance.lazy.Restored.__init__", lambda _, *rest: record_one(*rest))

    def run(entry_point, paths, options):
        out = str(tmp_path / "out")
        if entry_point == "init" and "voxel_size" not in options:  # which a project needs
            options = options | {"voxel_size": "10,10,10"}
        words = [f"--{key.replace('_', '-')}={value}".removesuffix("=True") for key, value in options.items()]
        words += [out, "--yes", "--raw", *paths] if entry_point == "init" else [*paths, "--out", out]
        sources.clear()
        try:
            if entry_point == "restore":
                emdiffuse.restore(paths if paths[1:] else paths[0], **options)
            else:
                COMMANDS[entry_point].main(words, standalone_mode=False)
        except Settled:
            pass
        return sorted(source if source == "pairs" else files_of(source) for source in sources)

    return run


def files_of(source):
    return " ".join(file.as_posix() for file in source_files(source))


def expanded(pattern):
    return sorted(Path(path).as_posix() for path in glob.glob(pattern))  # noqa: PTH207 (as the shell does)


def expected(layout, option, entry_point):
    """Return the datasets of a cell, and what a message must say about it."""
    path, content, patterns = LAYOUTS[layout]
    stacks = [" ".join(expanded(pattern)) for pattern in patterns]
    singles = sorted(file for pattern in patterns for file in expanded(pattern))
    says_what_they_are = option in ("instrument", "model", "images")
    if entry_point in ("init", "adapt") and content == "pairs":
        is_lost = option in ("instrument", "images", "without")
        is_said_later = (entry_point, option) == ("adapt", "without")  # as it converts the pairs
        return ["pairs"], option if is_lost and not is_said_later else ""
    if entry_point in ("init", "adapt") and "like pairs" in layout and not says_what_they_are:
        return ["pairs"], "other fields" if entry_point == "init" else ""
    if option != "nothing" or len(singles) == 1:
        return stacks, ""
    if content != "volumes":
        return singles, ""
    # Without any option, a command that makes a result for each file leaves it at that, and says so.
    is_batch = entry_point == "enhance" or (entry_point == "check" and isinstance(path, list))
    return (singles, "--neighbours") if is_batch else (stacks, "")


CELLS = [cell for cell in itertools.product(LAYOUTS, OPTIONS, LACKS) if cell[1] not in LACKS[cell[2]]]


@pytest.mark.slow
@pytest.mark.parametrize("layout", LAYOUTS)
def test_entry_points_agree(layout, datasets_of, caplog):
    caplog.set_level("INFO")
    path, *_ = LAYOUTS[layout]
    paths = expanded(*path) if isinstance(path, list) else [path]
    wrong = []
    for _, option, entry_point in (cell for cell in CELLS if cell[0] == layout):
        datasets, message = expected(layout, option, entry_point)
        if entry_point == "restore" and len(datasets) > 1:  # which cannot be one array
            datasets, message = "refused", "datasets.*--out"
        caplog.clear()
        try:
            found = datasets_of(entry_point, paths, OPTIONS[option])
            said = caplog.text
        except Exception as error:  # so that all wrong cells are listed
            found = "refused" if isinstance(error, EmdiffuseError) else repr(error)
            said = str(error)
        if found != datasets or not re.search(message, said):
            wrong.append(f"{layout} | {option} | {entry_point}: {found}; {said[-200:]!r}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("option", [{"instrument": "fib-sem"}, {"factor": 4}, {"neighbours": True}], ids=str)
def test_option_for_volumes_gets_a_message_about_a_single_image(option, raw, caplog):
    emdiffuse.restore(raw / "fields/img_001.tif", **option)
    assert f"`{next(iter(option))}` has no effect" in caplog.text


@pytest.mark.parametrize(
    ("path", "options"),
    [
        ("block/*.tif", {"factor": 4}),
        ("block/*.tif", {"voxel_size": "z=40"}),
        ("block/*.tif", {"neighbours": True}),
        ("block/*.tif", {}),
        ("block", {}),
    ],
    ids=str,
)
def test_numbered_images_of_an_instrument_are_a_volume(datasets_of, path, options):
    assert datasets_of("enhance", [path], {"instrument": "fib-sem", **options}) == [files_of("block")]
