"""The application sets up its process, reports errors in one line, and lays out its help."""

from importlib import import_module
from pathlib import Path
from typing import Annotated
from unittest.mock import ANY, Mock, call

import pytest
import typer
from typer.testing import CliRunner

from emdiffuse.config.instruments import Drift
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.version import __version__

application = import_module("emdiffuse.cli.app")  # the package's attribute of this name is the application


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(application, name, mock)
        return mock

    return install


@pytest.fixture
def process(monkeypatch):
    """Return a mock whose attributes replace everything with which the application changes its process."""
    process = Mock()
    names = (
        "app",
        "atexit",
        "gc",
        "system",
        "threading",
        "exit_on_sigterm",
        "accept_sigterm",
        "report_error",
    )
    for name in (*names, "os", "logging", "setup_logging", "keep_freed_memory"):
        monkeypatch.setattr(application, name, getattr(process, name))
    return process


def test_main_prepares_the_process_and_reports_a_users_error(process):
    process.app.side_effect = error = DataError("unreadable")
    with pytest.raises(SystemExit, match="1"):
        application.main()
    assert process.mock_calls == [
        call.gc.set_threshold(100_000),
        call.atexit.register(process.gc.freeze),
        call.exit_on_sigterm(),
        call.system.prepare_console(),
        call.system.command_arguments(),
        call.app(ANY, windows_expand_args=False),
        call.report_error(error),
        call.accept_sigterm(),
    ]


@pytest.mark.parametrize(("code", "recorded"), [(143, [143]), (0, [0]), ("message", [])])
def test_program_records_its_exit_code_and_explains_a_termination(code, recorded, process, caplog):
    process.app.side_effect = SystemExit(code)
    with pytest.raises(SystemExit):
        application.run_program()
    assert process.atexit.register.call_args_list[0] == call(application._exit_at_once, recorded)
    assert ("stopped by SIGTERM" in caplog.text) is (code == 143)


def test_output_is_flushed_before_the_quick_exit(process, monkeypatch):
    monkeypatch.setattr(application, "sys", process.sys)
    application._exit_at_once([])
    application._exit_at_once([3])
    flushed = [call.logging.shutdown(), call.sys.stdout.flush(), call.sys.stderr.flush()]
    assert process.mock_calls == [*flushed, call.os._exit(3)]


def test_only_a_defect_in_a_thread_keeps_its_traceback(process, caplog):
    process.threading.__excepthook__ = hook = Mock()
    for error in (DataError("disk full"), KeyError("bug")):
        application._report_thread_error(failure := Mock(exc_value=error))
    assert (caplog.messages, hook.call_args_list) == (["disk full"], [call(failure)])


@pytest.mark.parametrize(("threads", "limit"), [(None, None), (3, "3")])
def test_global_options_set_up_the_log_and_the_threads(threads, limit, process):
    environment = process.os.environ = {}
    application.common(log=Path("log.txt"), threads=threads)
    assert process.mock_calls == [call.setup_logging(Path("log.txt")), call.keep_freed_memory()]
    assert (environment["OMP_WAIT_POLICY"], environment["OPENCV_FOR_THREADS_NUM"]) == ("PASSIVE", "1")
    assert environment.get("MKL_NUM_THREADS") == limit


def test_version_is_printed(capsys):
    with pytest.raises(typer.Exit):
        application._print_version(True)
    assert capsys.readouterr().out == f"emdiffuse {__version__}\n"


def test_text_may_come_from_a_file(tmp_path):
    (tmp_path / "a.txt").write_text("content")
    assert application.text_or_file(f"@{tmp_path / 'a.txt'}") == "content"


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["Denoise", "a.tif", "b"], "no command `Denoise`; use `emdiffuse enhance a.tif b`"),
        (["restore", "a.tif", "b"], "use `emdiffuse enhance a.tif b`"),
        (["register"], "use `emdiffuse align DATA`"),
    ],
)
def test_guessed_command_leads_to_the_real_one(words, advice):
    with pytest.raises(ConfigError, match=advice):
        typer.main.get_command(application.app).resolve_command(None, words)


@pytest.fixture
def invoke():
    """Return a function that runs a small application with one command."""
    small = application.Application(rich_markup_mode=None, add_completion=False)

    @small.command(epilog="try this")
    def count(
        first: Annotated[str, application.source_argument("IN", "The input.")],
        more: Annotated[list[str] | None, typer.Argument()] = None,
        secret: Annotated[
            str | None, application.source_option("FILE", "A file.", rich_help_panel="Rare")
        ] = None,
        number: int = 0,
        drift: Drift = Drift.keep,
    ):
        print(first, secret, number, drift)

    return lambda *words: CliRunner().invoke(small, words).output


def test_help_has_examples_then_arguments_then_options(invoke):
    lines = [" ".join(line.split()) for line in invoke("--help").splitlines() if line]
    assert lines[:5] == ["Usage: count IN [MORE...] [OPTIONS]", "Examples:", "try this", "Arguments:", ANY]
    assert lines[4].startswith("IN The input.") and lines[-2:] == ["Rare:", "--secret FILE A file."]


@pytest.mark.parametrize("number", [["--number", "1 000"], ["--number=1 000"]])
def test_values_may_be_typed_loosely(number, invoke):
    assert invoke("2 000", *number, "--drift", "REMOVE") == "2 000 None 1000 remove\n"


def test_sources_are_parsed_as_such():
    declared = (application.source_argument("IN"), application.source_option("FILE", "A file."))
    assert [each.parser for each in declared] == [application.source_text] * 2


def test_stage_with_its_own_arguments_is_not_redirected():
    assert application._equivalent_of_stage("restore", ["plan.json"]) is None
    assert application._equivalent_of_stage("stitch", ["a.tif"]) is None


def test_help_lists_commands_by_their_first_line_and_names_the_stages_whole():
    output = CliRunner().invoke(application.app, ["--help"]).output
    assert "Write a workflow folder for your data" in output and "keep-every," in output.split()
