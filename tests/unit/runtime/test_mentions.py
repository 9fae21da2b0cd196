"""Messages are rewritten and hidden only if they are emdiffuse's own."""

import logging
from pathlib import Path

import pytest

from emdiffuse.runtime import mentions
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.mentions import filter_messages, with_user_paths
from emdiffuse.runtime.progress import logger, preserve_logger


@pytest.mark.parametrize("name", ["", "host", "emdiffuse_scripts"])
def test_messages_of_the_calling_program_are_left_alone(name, caplog):
    with (
        caplog.at_level(logging.INFO),
        with_user_paths({Path("a"): "b"}, quiet=True),
        filter_messages(lambda _: False),
    ):
        logging.getLogger(name).info("a %s", "step")
        logging.getLogger("emdiffuse.stage").warning("filtered")
    assert caplog.messages == ["a step"]


def test_python_spells_options_and_keys_as_keywords():
    with pytest.raises(ConfigError) as caught, mentions.python_wording():
        raise ConfigError("--voxel-size: set `slice_thickness: 1`, `--nan mask`, `crop: [` or `repair`")
    assert str(caught.value) == "`voxel_size`: set `thickness=1`, `nan='mask'`, `crop='['` or `repair`"


def test_option_stays_as_written_where_options_are_used():
    def as_option(mention):
        return None if mention.key == "other" else f"--{mention.key}"

    assert mentions.respell_settings("`--nan mask`, `nan: mask`, `other: 1`", as_option) == (
        "`--nan mask`, `--nan`, `other: 1`"
    )


def test_outermost_rewrite_comes_last_and_ends_with_its_block(caplog):
    with with_user_paths({Path("b"): "c"}), with_user_paths({Path("a"): "b"}):
        logger.warning("%s", "a")
    logger.warning("a")
    assert caplog.messages == ["c", "a"]


@pytest.mark.parametrize("options", [{}, {"quiet": True}])
def test_quiet_block_keeps_warnings_announcements_and_unfinished_progress(options, caplog):
    with caplog.at_level(logging.INFO, "emdiffuse"), with_user_paths({}, **options):
        logger.info("routine")
        logger.info("finished", extra={"share": 1})
        logger.info("running", extra={"share": 0.9})
        mentions.announce("decided")
        logger.warning("doubted")
    assert caplog.messages == ["routine", "finished"] * (not options) + ["running", "decided", "doubted"]


def test_viewer_gets_warnings_and_announcements_within_the_block():
    shown = []
    with preserve_logger():
        logger.setLevel(logging.WARNING)
        with mentions.forward_messages(shown.append):
            logger.info("routine")
            mentions.announce("decided %s", "so")
            mentions.warn_no_effect(["voxel_size"], "of this")
        logger.warning("later")
        assert logger.level == logging.WARNING
    assert shown == ["decided so", "`--voxel-size` has no effect, because of this"]


def test_message_is_rewritten_also_for_a_program_without_logging(monkeypatch):
    last_resort = logging.NullHandler()
    monkeypatch.setattr(logging, "lastResort", last_resort)
    record = logging.makeLogRecord({"name": "emdiffuse", "msg": "a", "levelno": logging.WARNING})
    with with_user_paths({Path("a"): "b"}):
        last_resort.filter(record)
    assert record.getMessage() == "b"
