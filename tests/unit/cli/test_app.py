"""The command line: a user's mistake gives one line and exit code 1; published weights can be imported."""

import errno
import json
import logging
import os
import signal
import subprocess
import sys
import threading

import pytest
import torch
from typer.testing import CliRunner

from benchmarks.support.plain_unet import PlainUNet, random_weights
from emdiffuse.cli import app, main
from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.networks.build import load_network
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.version import __version__


@pytest.fixture
def emdiffuse(monkeypatch, capsys):
    """Run the command line in this process, without its handlers; return the exit code and the messages."""
    for name in ("exit_on_sigterm", "accept_sigterm"):
        monkeypatch.setattr(sys.modules["emdiffuse.cli.app"], name, lambda: None)
    monkeypatch.setattr(threading, "excepthook", threading.excepthook)

    def run(*arguments):
        monkeypatch.setattr(sys, "argv", ["emdiffuse", *map(str, arguments)])
        with pytest.raises(SystemExit) as end:
            main()
        return end.value.code, capsys.readouterr().err

    yield run
    logging.getLogger("emdiffuse").handlers.clear()


MISTAKES = {
    "no such file": (
        ("acquire", "a", "out", "--settings", "{source: no.tif, voxel_size: {z: 1, y: 1, x: 1}}"),
        "no.tif",
    ),
    "unknown key": (("acquire", "a", "out", "--settings", "{sauce: no.tif}"), "datasets.a: sauce"),
    "no plan": (("restore", "nowhere/plan.json"), "nowhere/plan.json"),
    "odd batch": (("restore", "plan.json", "--batch", "many"), "--batch: 'many'"),
    "odd worker": (("stitch", "plan.json", "--worker", "3-of-2"), "--worker: '3-of-2'"),
    "no model": (("plan", "a", "b", "plan.json", "--settings", "{dataset: a, model: b}"), "error: a: "),
    "not a checkpoint": (("import-weights", __file__, "--task", "emdiffuse-n", "--out", "m"), "test_app.py"),
    "a file for a folder": (("--log", f"{__file__}/a.log", "schema"), "test_app.py: "),
    "unknown task": (("import-weights", __file__, "--task", "emdiffuse-z", "--out", "m"), "emdiffuse-z"),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_user_error_gives_one_line(name, tmp_path, monkeypatch, emdiffuse):
    monkeypatch.chdir(tmp_path)
    arguments, message = MISTAKES[name]
    code, errors = emdiffuse(*arguments)
    assert code == 1 and errors.startswith("error: ") and len(errors.splitlines()) == 1
    assert message in errors
    assert not [p for p in tmp_path.rglob("*") if p.is_file()]


@pytest.mark.slow
def test_published_weights_are_imported_and_run(tmp_path, emdiffuse):
    shapes = {name: list(value.shape) for name, value in UNet(in_channels=2).state_dict().items()}
    weights = random_weights(shapes, seed=0)
    state = {f"denoise_fn.{name}": value for name, value in weights.items()}
    torch.save({**state, "gammas": torch.ones(2000)}, tmp_path / "published.pth")
    out = tmp_path / "experiments" / "published" / "best"
    code, errors = emdiffuse(
        "import-weights", tmp_path / "published.pth", "--task", "emdiffuse-n", "--out", out
    )
    assert code == 0, errors
    assert json.loads((out / "model.json").read_text())["task"] == "emdiffuse-n"
    x, gamma = torch.randn(1, 2, 32, 32), torch.tensor([0.3])
    with torch.inference_mode():
        ours, theirs = load_network(out)(x, gamma), PlainUNet(weights)(x, gamma)
    assert (ours - theirs).abs().max() <= 1e-5 * theirs.abs().max()


def test_help_describes_the_commands_that_people_type_and_names_the_stages():
    text = CliRunner().invoke(app, ["--help"]).output
    described, _, stages = text.partition("The workflow runs")
    assert "\n  enhance " in described and "\n  restore " not in described
    assert "restore," in stages and len(stages.splitlines()) < 6


def test_help_of_enhance_begins_with_examples_and_basic_options():
    text = CliRunner().invoke(app, ["enhance", "--help"]).output
    assert text.splitlines()[0].endswith("enhance INPUT [OUTPUT] [OPTIONS]")
    assert text.index("emdiffuse enhance scan.png") < text.index("--model MODEL") < text.index("--help-all")
    assert "INPUT" in text.partition("Arguments")[2]
    assert "--crop" not in text and "--crop" in CliRunner().invoke(app, ["enhance", "--help-all"]).output


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "code"), [("schema", 0), ("provenance nothing", 1), ("--unknown", 2)])
def test_quick_exit_keeps_the_exit_code_the_output_and_exit_handlers(arguments, code):
    script = (
        "import atexit, emdiffuse.cli as cli, sys; module = sys.modules['emdiffuse.cli.app'];"
        "module.main = lambda: (atexit.register(print, 'handled', end=''), cli.main()); cli.run_program()"
    )
    done = subprocess.run([sys.executable, "-c", script, *arguments.split()], capture_output=True, text=True)
    assert done.returncode == code and done.stdout.endswith("handled")


def test_interrupt_during_the_imports_shows_no_traceback(tmp_path):
    (tmp_path / "typer.py").write_text("raise KeyboardInterrupt", encoding="utf-8")
    done = subprocess.run([sys.executable, "-m", "emdiffuse.cli"], cwd=tmp_path, capture_output=True)
    assert (done.returncode, done.stderr) == (130, b"")


@pytest.mark.parametrize(
    ("typed", "advised"),
    [
        ("Denoise a.tif b", "enhance a.tif b"),
        ("upscale scan.tif", "enhance --model emdiffuse-r scan.tif"),
        ("train pairs", "adapt pairs --out model"),
        ("register", "align DATA"),
        ("acquire a.tif a.ome.zarr", "export a.tif a.ome.zarr"),
        ("restore slices/", "enhance slices/"),
    ],
)
def test_guessed_command_leads_to_the_real_one(typed, advised):
    with pytest.raises(ConfigError, match=f"use `emdiffuse {advised}`"):
        CliRunner().invoke(app, typed.split(), catch_exceptions=False)


def test_stage_whose_name_is_often_guessed_has_its_help():
    assert "Usage" in CliRunner().invoke(app, ["train", "--help"]).output


def test_unknown_choice_is_refused_with_the_known_ones(emdiffuse):
    code, errors = emdiffuse("enhance", "a.tif", "--instrument", "3view")
    assert code == 2 and "'3view'" in errors and "sbf-sem" in errors and "Value error" not in errors


def test_version_is_printed():
    assert CliRunner().invoke(app, ["--version"]).output == f"emdiffuse {__version__}\n"


def test_threads_are_limited_for_the_numerical_libraries(emdiffuse, monkeypatch):
    variables = ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS")
    for name in variables:
        monkeypatch.setenv(name, "1")
    emdiffuse("--threads", 3, "models")
    assert {os.environ[name] for name in variables} == {"3"}


def test_settings_may_come_from_a_file(emdiffuse, tmp_path):
    (tmp_path / "a.yaml").write_text("sauce: no.tif")
    _, errors = emdiffuse("acquire", "a", tmp_path / "out", "--settings", f"@{tmp_path / 'a.yaml'}")
    assert "datasets.a: sauce" in errors


def test_stop_by_sigterm_says_how_to_go_on_and_keeps_its_exit_code(emdiffuse, monkeypatch):
    monkeypatch.setattr("builtins.print", lambda *_, **__: sys.exit(128 + signal.SIGTERM))
    code, errors = emdiffuse("models")
    assert code == 128 + signal.SIGTERM and "same command again" in errors


def test_full_disk_in_the_thread_of_a_library_is_reported_without_a_traceback(emdiffuse, caplog):
    def write():
        raise OSError(errno.ENOSPC, "No space left on device", "curves")

    emdiffuse("--version")  # which installs the handler
    thread = threading.Thread(target=write)
    thread.start()
    thread.join()
    assert "curves" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("options", "is_shown"), [([], False), (["-W", "default"], True)])
def test_warnings_of_libraries_are_shown_only_on_request(options, is_shown):
    script = (
        "import sys, warnings; from emdiffuse import cli; module = sys.modules['emdiffuse.cli.app']; "
        "module.main = lambda: warnings.warn('an old interface', FutureWarning); cli.run_program()"
    )
    done = subprocess.run(
        [sys.executable, *options, "-c", script], capture_output=True, text=True, check=True
    )
    assert ("an old interface" in done.stderr) == is_shown
