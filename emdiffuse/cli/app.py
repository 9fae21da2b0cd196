"""The Typer application, its global options, and error reporting."""

import atexit
import functools
import gc
import logging
import os
import shlex
import signal
import sys
import textwrap
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup

from emdiffuse.cli.groups import was_given
from emdiffuse.cli.switches import take_switch_values
from emdiffuse.cli.values import join_lists
from emdiffuse.config.extensions import FORMAT_BY_EXTENSION
from emdiffuse.config.sources import source_text
from emdiffuse.config.tables import without_digit_groups
from emdiffuse.config.text import read_text_file
from emdiffuse.enhance.calls import ShellCall
from emdiffuse.runtime import system
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.errors import ConfigError, LostPartsError
from emdiffuse.runtime.files.containers import require_outside_containers
from emdiffuse.runtime.files.disks import as_user_error
from emdiffuse.runtime.interruption import accept_sigterm, exit_on_sigterm
from emdiffuse.runtime.machine import limit_threads
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import logger, preserve_logger, report_error, setup_logging
from emdiffuse.runtime.remedies import advising

# Headings in the list of commands.
START_PANEL = "Start here"
PROJECTS_PANEL = "Large projects"
TOOLS_PANEL = "More tools"
STAGES_PANEL = "Stages that the workflow runs"
HELP_ALL_OPTION = "--help-all"
FIRST_COMMANDS = (
    "samples",
    "enhance",
    "check",
    "view",
    "init",
    "estimate",
    "progress",
    "doctor",
    "models",
    "adapt",
)
"""Commands at the beginning of the list, in the order in which people need them."""
COMMAND_SYNONYMS = {
    **dict.fromkeys(("denoise", "clean", "filter", "run"), "enhance"),
    **dict.fromkeys(("upscale", "upsample", "superres", "sharpen"), "enhance --model emdiffuse-r"),
    **dict.fromkeys(("interpolate", "isotropic", "fill"), "enhance --model vemdiffuse"),
    **dict.fromkeys(("open", "show", "look"), "view"),
    **dict.fromkeys(("test", "validate", "compare"), "check"),
    **dict.fromkeys(("new", "create", "setup", "start"), "init"),
    **dict.fromkeys(("finetune", "fine-tune"), "adapt"),
    **dict.fromkeys(("convert", "save"), "export"),
    **dict.fromkeys(("status", "list"), "progress"),
}
"""Commands that users are likely to guess, and the real equivalent."""
STAGE_EQUIVALENTS = {
    "acquire": "`emdiffuse export {}` to convert a file",
    "register": "`emdiffuse align {}`",
    "train": "`emdiffuse adapt {} --out model`, or `emdiffuse init` with `--train` for a project",
}
"""Stages whose names users are likely to guess, and what to use instead; {} stands for the arguments."""


def _write_sections(formatter: Any, rows: Iterable[tuple[str, str, str]]) -> None:
    """Write (heading, term, description) rows of a help page, grouped by heading."""
    sections: dict[str, list[tuple[str, str]]] = {}
    for heading, term, description in rows:
        sections.setdefault(heading, []).append((term, description))
    for heading, entries in sections.items():
        with formatter.section(heading):
            formatter.write_dl(entries, col_max=20)


class PlainHelpCommand(TyperCommand):
    """A command with plain help in sections; Rich's tables truncate long option names at 80 columns."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, accepting `HELP_ALL_OPTION`, lists with spaces, and values of switches."""
        ctx.meta[HELP_ALL_OPTION] = HELP_ALL_OPTION in args
        args = ["--help"] if HELP_ALL_OPTION in args else join_lists(args)
        if self.rich_help_panel == STAGES_PANEL:  # a dataset may have any name, such as "on"
            return self._parse_numbers_with_spaces(ctx, args)
        args, switches = take_switch_values(args, self.params)
        rest = self._parse_numbers_with_spaces(ctx, args)
        ctx.params.update(switches)
        return rest

    def _parse_numbers_with_spaces(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, list(args))
        except typer.BadParameter as error:
            # Try again without spaces in the value of the option that was refused. That value is either the
            # word after the option, or part of a word like --option=value.
            refused_options = set(error.param.opts if error.param else ())
            normalised = [
                without_digit_groups(word) if refused_options & {previous, word.partition("=")[0]} else word
                for previous, word in pairwise(["", *args])
            ]
            if normalised == args:
                error.message = error.message.removeprefix("Value error, ")  # from Typer's use of pydantic
                raise
            return self._parse_numbers_with_spaces(ctx, normalised)

    def invoke(self, ctx: Any) -> Any:
        """Run the command, whose messages then give their remedies as whole commands."""
        with advising(self._typed_call(ctx)):
            return super().invoke(ctx)

    def _typed_call(self, ctx: Any) -> ShellCall:
        """Return what the user has asked for, from the parsed values of the arguments and options."""
        values = ctx.params
        paths = [values[each.name] for each in self.params if each.param_type_name == "argument"]
        more = tuple(paths.pop() or ()) if "more" in values else ()
        paths = [path for path in paths if path is not None]
        options = [each for each in self.params if each.param_type_name == "option"]
        keys = {each.name: each.opts[0].removeprefix("--").replace("-", "_") for each in options}
        settings = {key: values[name] for name, key in keys.items() if was_given(ctx, name)}
        call = ShellCall(
            name=ctx.info_name, inputs=(*paths, *more), settings=settings, keys=set(keys.values())
        )
        if self.name == "init":
            sources = settings.pop("raw")
            settings["raw"] = settings.pop("raw_layout", None)
            inputs = (*sources, *more) if len(sources) == 1 else ()
            return replace(call, inputs=inputs, outputs=(paths[0],))
        # The paths after the first one are outputs, unless the command may have several inputs.
        if more or settings.keys() & {"out", "frames"}:
            return call
        return replace(call, inputs=tuple(paths[:1]), outputs=tuple(paths[1:]))

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """Return the arguments for the usage line, optional ones in brackets."""
        pieces = []
        for argument in self.params:
            if argument.param_type_name == "argument" and not getattr(argument, "hidden", False):
                word = argument.metavar or str(argument.name).upper()
                if argument.nargs == -1:
                    word += "..."
                pieces.append(word if argument.required else f"[{word}]")
        return [*pieces, "[OPTIONS]"]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """List the examples, which are the epilog, then the arguments, basic options and advanced ones."""
        if self.epilog:
            with formatter.section("Examples"):
                formatter.write_text(text=self.epilog)
        advanced = []
        basic = []
        for parameter in self.get_params(ctx):
            if record := parameter.get_help_record(ctx):
                term, description = record
                if panel := getattr(parameter, "rich_help_panel", None):
                    advanced.append((panel, term, description))
                elif parameter.param_type_name == "argument":
                    basic.append(("Arguments", term.partition(" <")[0], description))  # without its type
                else:
                    basic.append(("Options", term, description))
        if len(advanced) > len(basic) and not ctx.meta.get(HELP_ALL_OPTION):
            advanced = [("Options", HELP_ALL_OPTION, f"Also show the {len(advanced)} advanced options.")]
        _write_sections(formatter, [*basic, *advanced])

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        """Write nothing, because the examples come before the options."""


class CommandGroup(TyperGroup):
    """The group of all commands. It lists the most used ones first, and suggests one for a synonym."""

    def list_commands(self, ctx: typer.Context) -> list[str]:  # type: ignore[override]
        """Return the names of the commands for the help."""
        return [*FIRST_COMMANDS, *(name for name in self.commands if name not in FIRST_COMMANDS)]

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """List the commands that people type under their headings, and only name the stages."""
        commands: list[Any] = [self.commands[name] for name in self.list_commands(ctx)]
        rows = [
            (command.rich_help_panel, command.name, command.help.partition("\n")[0]) for command in commands
        ]
        _write_sections(formatter, (row for row in rows if row[0] != STAGES_PANEL))
        stages = ", ".join(name for heading, name, _ in rows if heading == STAGES_PANEL)
        text = f"The workflow runs these stages, each of which has its own --help: {stages}."
        formatter.write(f"\n{textwrap.fill(text, formatter.width, break_on_hyphens=False)}\n")

    def resolve_command(self, ctx: typer.Context, args: list[str]) -> Any:  # type: ignore[override]
        """Find the command that the user typed."""
        word = args[0].lower()
        if word in COMMAND_SYNONYMS and word not in self.commands:
            command = f"emdiffuse {COMMAND_SYNONYMS[word]} {shlex.join(args[1:])}".rstrip()
            raise ConfigError(f"there is no command `{args[0]}`; use `{command}`")
        if equivalent := _equivalent_of_stage(word, args[1:]):
            raise ConfigError(f"`{word}` is a stage of the workflow; use {equivalent}")
        return super().resolve_command(ctx, args)


def _equivalent_of_stage(name: str, arguments: list[str]) -> str | None:
    """Return what to use instead of a stage that was given the user's own data; None for a proper call."""
    if name == "restore" and arguments:
        is_data = arguments[0].lower().endswith((*FORMAT_BY_EXTENSION, ".zarr", "/"))
        return f"`emdiffuse enhance {shlex.join(arguments)}`" if is_data else None
    is_proper = any(word.startswith(("--settings", "--help", "-h")) for word in arguments)
    if name in STAGE_EQUIVALENTS and not is_proper:
        return STAGE_EQUIVALENTS[name].format(shlex.join(arguments) or "DATA")
    return None


class Application(typer.Typer):
    """A Typer application whose commands are of the class `PlainHelpCommand`, and receive local paths."""

    def command[Function: Callable[..., Any]](
        self, name: str | None = None, **options: Any
    ) -> Callable[[Function], Function]:
        """Return the decorator that registers a command."""
        any_case = {"token_normalize_func": str.lower}  # choices may be typed in upper or lower case
        register = super().command(name, cls=PlainHelpCommand, context_settings=any_case, **options)

        def decorate(command: Function) -> Function:
            @functools.wraps(command)
            def run(**values: Any) -> Any:
                with _overwrite_context(values):
                    return command(**{key: _with_local_paths(value) for key, value in values.items()})

            register(run)
            return command

        return decorate


def _overwrite_context(values: dict[str, Any]) -> AbstractContextManager[None]:
    """Return a context in which a command's ``--overwrite`` applies, if the command has that option."""
    if "overwrite" not in values:
        return nullcontext()
    from emdiffuse.runtime.files.replacing import overwrite_option

    return overwrite_option(values["overwrite"])


def _with_local_paths(value: Any) -> Any:
    """Return the value of an argument or option, with `local_path` applied to each path in it."""
    if isinstance(value, list):
        return [_with_local_paths(item) for item in value]
    return local_path(value) if isinstance(value, Path) else value


app = Application(
    rich_markup_mode=None,
    cls=CommandGroup,
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)


def folder(text: str) -> Path:
    """Parse the path of a folder; a path to its zarr.json or model.json also gives the folder."""
    path = local_path(text)
    return path.parent if path.name in ("zarr.json", "model.json") else path


def text_or_file(text: str) -> str:
    """Return a text, or the content of the file if it is ``@FILE``."""
    return read_text_file(local_path(text[1:])) if text.startswith("@") else text


def require_outputs(*paths: Path | None) -> None:
    """Refuse any of the given outputs that lies inside a store or a file."""
    for path in filter(None, paths):
        require_outside_containers(path)


def source_argument(metavar: str, help: str | None = None, **options: Any) -> Any:
    """Declare an argument that names a file, a folder, a pattern or a URL."""
    return typer.Argument(metavar=metavar, parser=source_text, help=help, **options)


def source_option(metavar: str, help: str, **options: Any) -> Any:
    """Declare an option that names a file, a folder, a pattern or a URL."""
    return typer.Option(metavar=metavar, parser=source_text, help=help, **options)


DEVICE_HELP = "auto, cpu, gpu, the number of a GPU, or PyTorch's name for it, such as cuda:0 or mps."
DeviceOption = Annotated[str, typer.Option(help=DEVICE_HELP)]
OverwriteOption = Annotated[
    bool,
    typer.Option(
        "--overwrite",
        help="Replace an output even if it is not an earlier result of the same input, task and region.",
    ),
]
"""A command only has to declare this option; `Application` applies it to everything that it writes."""


def _print_version(requested: bool) -> None:
    if requested:
        from emdiffuse.version import __version__

        print(f"emdiffuse {__version__}")
        raise typer.Exit


def _finish_job(_: object, job: Path | None, **options: object) -> None:
    if job is not None:
        from emdiffuse.project.jobs.orders import finish_job

        finish_job(job)


@app.callback(result_callback=_finish_job)
def common(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version, and exit."
        ),
    ] = False,
    log: Annotated[Path | None, typer.Option(help="Also write the messages to this file.")] = None,
    threads: Annotated[
        int | None, typer.Option(min=1, help="Threads for numerical work; all cores by default.")
    ] = None,
    job: Annotated[
        Path | None,
        typer.Option(hidden=True, help="The marker of the workflow's job that this command does."),
    ] = None,
) -> None:
    """Isotropic reconstruction, denoising and super-resolution for FIB-SEM, SBF-SEM and serial sections.

    To try it: emdiffuse samples, then emdiffuse enhance samples/sbf.tif --instrument sbf-sem
    """
    setup_logging(local_path(log) if log else None)
    keep_freed_memory()
    # spinning threads slow each other down severely when cores are shared
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")
    # Our own thread pools parallelise the work. OpenCV's pool would ignore `threads`, and would mostly
    # busy-wait between small images.
    os.environ.setdefault("OPENCV_FOR_THREADS_NUM", "1")
    if threads is not None:
        limit_threads(threads)
    if job is not None:
        from emdiffuse.project.jobs.orders import begin_job

        if not begin_job(job):
            raise typer.Exit


def _report_thread_error(failure: threading.ExceptHookArgs) -> None:
    """Log a machine failure in a library's thread, such as a full disk in TensorBoard's writer."""
    user_error = as_user_error(failure.exc_value) if failure.exc_value else None
    if user_error:
        logger.warning("%s", user_error)
    else:
        threading.__excepthook__(failure)


def main() -> None:
    """Run the command line."""
    # Imported objects live until exit; scanning PyTorch's for garbage would cost 0.4 s.
    gc.set_threshold(100_000)
    atexit.register(gc.freeze)
    exit_on_sigterm()
    threading.excepthook = _report_thread_error
    system.prepare_console()
    try:
        run_command(system.command_arguments())
    finally:
        accept_sigterm()


@preserve_logger()
def run_command(arguments: list[str] | None) -> None:
    """Run one command, which ends by `SystemExit`. A user's mistake gives one line."""
    try:
        # Do not expand wildcards on Windows, because a pattern may name the files of a single stack.
        app(arguments, windows_expand_args=False)
    except SystemExit as exit_request:
        if exit_request.code == 128 + signal.SIGTERM:  # the shell's convention for an exit by a signal
            logger.warning("stopped by SIGTERM before the work was finished; run the same command again")
        raise
    except Exception as error:
        user_error = as_user_error(error)
        if user_error is None:
            raise
        if isinstance(user_error, LostPartsError):
            from emdiffuse.project.running.data.remaking import with_possible_remedy

            user_error = with_possible_remedy(user_error)
        report_error(user_error)
        sys.exit(user_error.exit_code)


def run_program() -> None:
    """Run the command line as a process of its own, and exit without unloading Python's modules.

    Unloading would take 0.3 s with PyTorch. Threads are still awaited, and libraries' exit handlers run.
    """
    _hide_library_warnings()
    exit_codes: list[int] = []
    atexit.register(_exit_at_once, exit_codes)  # handlers run in reverse order, so this one runs last
    try:
        main()
    except SystemExit as exit_request:
        if isinstance(exit_request.code, int):
            exit_codes.append(exit_request.code)
        raise


def _hide_library_warnings() -> None:
    """Hide Python's warnings unless PYTHONWARNINGS asks for them; what concerns users is logged instead."""
    if not sys.warnoptions:
        logging.captureWarnings(True)  # unlike a filter, this also holds for libraries that add their own
        os.environ["PYTHONWARNINGS"] = "ignore"  # for the processes that this one starts


def _exit_at_once(exit_codes: list[int]) -> None:
    """Flush the output and end the process, if `run_program` has recorded an exit code."""
    if exit_codes:
        logging.shutdown()
        # If a stream fails, fall back to Python's normal exit, which reports that.
        with suppress(OSError, ValueError, AttributeError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(exit_codes[0])
