"""The commands for projects pass on their options, ask before deleting, and print what they find."""

import json
import shlex
from contextlib import nullcontext
from dataclasses import make_dataclass
from importlib import import_module
from pathlib import Path
from unittest.mock import ANY, Mock, call

import pytest
import typer.main

from emdiffuse.cli import app, project
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.reading import Raw, Reading
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.runtime.errors import ConfigError, StoreError

Stage = make_dataclass("Stage", ["name", "state"])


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
        "doctor.checks",
        "evaluation.findings",
        "project.creation.cluster",
        "project.creation.initialise",
        "project.creation.opening",
        "project.creation.proposal",
        "project.estimation.estimate",
        "project.estimation.speed",
        "project.estimation.stage_costs",
        "project.estimation.summary",
        "project.running.data.cleaning",
        "project.running.folder",
        "project.running.status.progress",
    ):
        import_module(f"emdiffuse.{name}")


def run(line):
    """Run a command without the global options, which set up the process; return any exit code."""
    name, *words = shlex.split(line)
    return typer.main.get_command(app).commands[name].main(words, name, standalone_mode=False)


@pytest.fixture
def initialise(stub):
    return stub("project.creation.initialise.initialise")


def test_every_option_of_init_reaches_the_project(initialise, stub):
    stub("project.creation.proposal.named_model", side_effect=lambda model, folder: model.upper())
    run(
        "init run --raw a1.tif a2.tif --instrument fib-sem --voxel-size 24,4,4 --images --thickness 0.5 "
        "--model m --denoiser d --train --task emdiffuse-n --recipe published --minutes 3 "
        "--roles fast,slow --sheet --partition p --gpu-partition g --account x --factor 6 "
        "--frames --tissue-mask t.tif --timepoint 1 --raw-layout 2,3,4,uint8 --repair --override"
    )
    reading = Reading(timepoint=1, frames=True, raw=Raw(shape=(2, 3, 4), dtype="uint8"))
    assert initialise.call_args.args[1] == InitOptions(
        raw=(("a1.tif", "a2.tif"),),
        instrument=(Instrument.fib_sem,),
        sizes=((24, 4, 4),),
        images=True,
        thickness=(0.5,),
        model="M",
        denoiser="D",
        train=True,
        task="emdiffuse-n",
        recipe="published",
        minutes=3,
        roles=("fast", "slow"),
        sheet=True,
        cluster=ClusterSettings("p", "g", "x"),
        opening=SourceOptions(reading, True, True, "t.tif", 6),
    )


@pytest.mark.parametrize("line", ["run --raw a --raw b c", "file.tif --raw a c", "in/b --raw in/a c"])
def test_expanded_pattern_is_refused_if_its_files_are_ambiguous(line, initialise):
    Path("file.tif").touch()
    with pytest.raises(ConfigError, match=r"^c: it is unclear where this path belongs"):
        run(f"init {line}")


@pytest.mark.parametrize(("option", "profile", "asks"), [("--yes", "local", False), ("", "local", True)])
def test_init_ends_with_the_commands_to_run(option, profile, asks, initialise, stub, monkeypatch, capsys):
    stub("cli.project.sys").stdin.isatty.return_value = True
    monkeypatch.setattr(project, "WINDOWS", True)
    run(f"init my/run --raw in/a b {option}")
    first, *commands, last = capsys.readouterr().out.splitlines()
    assert first == "my/run is ready. Check my/run/config.yaml, then run:" and last.startswith("Note that")
    snakemake = f"  snakemake --profile profiles/{profile}"
    assert commands == ["  cd my/run", f"{snakemake} --dry-run   # what would run", snakemake]
    assert initialise.call_args == call(Path("my/run"), ANY, project._ask if asks else None)


def test_questions_go_to_standard_error_and_need_a_terminal(stub):
    terminal, prompts = stub("cli.project.sys").stdin, stub("cli.project.typer")
    project._ask("Size?", "")
    project._ask("Size?", "4")
    assert prompts.prompt.call_args_list == [call("Size?", default=value, err=True) for value in (None, "4")]
    terminal.isatty.side_effect = [False, True]
    assert [bool(project._user_confirms("Delete?")) for _ in range(2)] == [False, True]
    prompts.confirm.assert_called_once_with("Delete?", err=True)


@pytest.mark.parametrize(
    ("machine", "models", "output", "code"),
    [("ab", "cd", "ab c d", None), ("aB", "cd", "aB", 1), ("ab", "Cd", "ab C d", 1)],
)
def test_doctor_tries_the_models_unless_the_machine_fails(machine, models, output, code, stub, capsys):
    """A capital letter stands for a fatal check."""
    for name, letters in (("check_machine", machine), ("check_models", models)):
        stub(f"doctor.checks.{name}", [Mock(text=letter, fatal=letter.isupper()) for letter in letters])
    stub("doctor.checks.format_checks", side_effect=lambda checks: "".join(check.text for check in checks))
    assert run("doctor") == code and capsys.readouterr().out.split() == output.split()


@pytest.fixture
def stages(stub):
    """Return the mock that reads the stages of a run, whose disk use grows by one with each measurement."""
    stub("project.running.folder.is_running", False)
    stub("project.running.status.progress.run_folder", (Path(), Path("results")))
    stub("project.running.status.progress.disk_use", side_effect=range(9))
    stub("project.running.status.progress.format_progress", "table")
    stub("evaluation.findings.findings_by_dataset", side_effect=lambda results, datasets: list(datasets))
    for name in ("findings_as_json", "finding_lines"):
        stub(f"evaluation.findings.{name}", side_effect=list)
    stub("cli.project.time")
    return stub("project.running.status.progress.read_stages")


def test_watching_ends_with_the_work_and_measures_the_disk_rarely(stages, monkeypatch, capsys):
    monkeypatch.setattr(project, "UPDATES_PER_DISK_SCAN", 2)
    states = ["queued", "running", "running", "done"]
    stages.side_effect = [[Stage("a/x", "done"), Stage("b/y", state)] for state in states]
    run("progress --watch --json")
    updates = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [update["disk"] for update in updates] == [0, 0, 1, 2] and updates[0]["findings"] == ["a", "b"]
    assert project.time.sleep.call_args_list == [call(5)] * 3


@pytest.mark.parametrize(("option", "state"), [("", "running"), ("--watch", "done")])
def test_progress_does_not_clear_a_screen_that_is_no_terminal(option, state, stages, capsys):
    stages.side_effect = [[Stage("a/x", state)]]
    run(f"progress {option}")
    assert capsys.readouterr().out == "table\na\n"


@pytest.mark.parametrize(
    ("option", "confirms", "is_kept", "ending"),
    [
        ("--yes", False, False, "Deleted 1 store.\n"),
        ("", True, False, "Deleted 1 store.\n"),
        ("", False, False, "Nothing was deleted. To delete these stores, add --yes.\n"),
        ("--dry-run --yes", True, False, ""),
        ("--yes", True, True, ""),
    ],
)
def test_clean_deletes_only_unneeded_stores_and_only_with_consent(
    option, confirms, is_kept, ending, stub, capsys
):
    Path("results").mkdir()
    stub("project.running.status.progress.run_folder", (Path(), Path("results")))
    stub("project.running.folder.enter_run_folder", nullcontext((None, None)))
    locked = stub("project.running.folder.hold_lock")
    cleaner = Mock(stores=lambda: [Mock(path="needed", kept=True), Mock(path="old", kept=is_kept)])
    stub("project.running.data.cleaning.StoreCleaner", cleaner)
    stub("project.running.data.cleaning.format_cleaning_plan", "plan")
    stub("cli.project._user_confirms", confirms)
    run(f"clean {option}")
    assert capsys.readouterr().out == f"plan\n{ending}"
    assert cleaner.delete.call_args == (call(["old"]) if ending.startswith("Deleted") else None)
    assert locked.called is ("--dry-run" not in option)
    Path("results").rmdir()
    with pytest.raises(StoreError, match="there is no such folder"):
        run("clean")
