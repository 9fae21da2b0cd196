"""Rewrite, filter and forward messages, above all so that each interface spells settings its own way.

A message puts a setting in backticks, as a configuration key (`nan: mask`), an option (`--nan mask`) or a
keyword (`nan='mask'`), with or without the value. Other text, such as a file name, is left alone.

An *announcement* is an informational message that is shown even where routine ones are hidden (`announce`).
"""

import contextlib
import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from emdiffuse.runtime.errors import EmdiffuseError, escape_controls

_MENTION_PATTERN = re.compile(
    r"`(?:--(?P<option>[a-z][a-z-]*)|(?:sampler\.)?(?P<key>[a-z_]+))"  # an option, or a key or keyword
    r"(?:(?(option) |(?:: |=))(?P<value>[^`]+))?`"  # its value, after a space, a colon or an equals sign
    r"(?: of the dataset| to it\b)?"  # words that apply only to a configuration
    r"|^--(?P<subject>[a-z][a-z-]*)(?=[: ])"  # or an option without backticks that starts the message
)
_OPTION_NAMES = {"slice_thickness": "thickness"}
"""Configuration keys whose option and keyword have another name."""
logger = logging.getLogger("emdiffuse")


class SettingMention(NamedTuple):
    """A setting's name, with underscores, and the value that the message suggests, if any."""

    key: str
    value: Any = None


def respell_settings(message: str, spell: Callable[[SettingMention], str | None]) -> str:
    """Replace each setting that a message mentions by the result of `spell`, unless that is None."""

    def replacement(match: re.Match[str]) -> str:
        key = (match["option"] or match["key"] or match["subject"]).replace("-", "_")
        spelling = spell(SettingMention(_OPTION_NAMES.get(key, key), _parse_value(match["value"])))
        is_option = match["key"] is None
        # An option stays as it was written if the interface uses options too.
        unchanged = spelling is None or (is_option and spelling.startswith("--"))
        return match[0] if unchanged else f"`{spelling}`"

    return _MENTION_PATTERN.sub(replacement, message)


def _parse_value(text: str | None) -> Any:
    if not text:
        return text
    try:
        return yaml.safe_load(text)
    except yaml.YAMLError, ValueError:
        return text


@contextlib.contextmanager
def rewrite_messages(
    rewrite: Callable[[str], str], keep: Callable[[logging.LogRecord], bool] = lambda record: True
) -> Iterator[None]:
    """Rewrite emdiffuse's errors and log messages within a `with` block.

    Log records for which `keep` returns False are dropped. In nested blocks, the outermost rewrite is applied
    last.
    """

    def log_filter(record: logging.LogRecord) -> bool:
        if record.name.partition(".")[0] != "emdiffuse":  # of the calling program, or of a library
            return True
        record.msg = rewrite(record.getMessage())
        record.args = ()
        return keep(record)

    handlers = [*logger.handlers, *logging.getLogger().handlers]
    if logging.lastResort:
        handlers.append(logging.lastResort)
    for handler in handlers:
        handler.filters.insert(0, log_filter)
    try:
        yield
    except EmdiffuseError as error:
        error.args = (rewrite(str(error)),)
        raise
    finally:
        for handler in handlers:
            handler.removeFilter(log_filter)


def filter_messages(keep: Callable[[logging.LogRecord], bool]) -> AbstractContextManager[None]:
    """Log only those messages of a block for which `keep` returns True."""
    return rewrite_messages(rewrite=str, keep=keep)  # `str` leaves the text unchanged


@contextlib.contextmanager
def forward_messages(show: Callable[[str], object]) -> Iterator[None]:
    """Also pass the warnings and announcements of a block to a function, so that a viewer can show them."""

    class Forwarder(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if is_important(record):
                show(record.getMessage())

    handler = Forwarder()
    level = logger.level
    # Announcements have the level INFO, which otherwise only the command line enables.
    logger.setLevel(min(logger.getEffectiveLevel(), logging.INFO))
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)


def with_user_paths(names: Mapping[Path, Path | str], quiet: bool = False) -> AbstractContextManager[None]:
    """Replace the paths of temporary files in messages by the names that the user gave.

    With `quiet`, only warnings, announcements and the progress of unfinished work are logged.
    """

    def rename(message: str) -> str:
        for temporary, name in names.items():
            message = message.replace(str(temporary), str(name))
        return message

    def keep(record: logging.LogRecord) -> bool:
        # Lines of progress carry their completed fraction as `share`.
        return not quiet or is_important(record) or getattr(record, "share", 1) < 1

    return rewrite_messages(rename, keep)


def announce(message: str, *values: object) -> None:
    """Log a decision or a doubt that affects the result, even where routine messages are hidden."""
    logger.info(message, *values, extra={"announcement": True})


def is_important(record: logging.LogRecord) -> bool:
    """Return whether a message is a warning or an announcement."""
    return record.levelno > logging.INFO or hasattr(record, "announcement")


def warn_no_effect(keys: Iterable[str], reason: str) -> None:
    """Warn that each of the given settings has no effect, because of `reason`."""
    for key in keys:
        logger.warning("`--%s` has no effect, because %s", key.replace("_", "-"), reason)


def python_wording() -> AbstractContextManager[None]:
    """Spell the settings in messages as keyword arguments, and escape their control characters."""
    return rewrite_messages(lambda message: escape_controls(respell_settings(message, _as_keyword)))


def _as_keyword(mention: SettingMention) -> str:
    return mention.key if mention.value is None else f"{mention.key}={mention.value!r}"
