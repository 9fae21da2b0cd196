"""Messages are rewritten and hidden only if they are emdiffuse's own."""

import logging
from pathlib import Path

import pytest

from emdiffuse.runtime.mentions import filter_messages, with_user_paths


@pytest.mark.parametrize("name", ["", "host", "emdiffuse_scripts"])
def test_messages_of_the_calling_program_are_left_alone(name, caplog):
    with (
        caplog.at_level(logging.INFO),
        with_user_paths({Path("a"): "b"}, quiet=True),
        filter_messages(lambda _: False),
    ):
        logging.getLogger(name).info("a %s", "step")
        logging.getLogger("emdiffuse.stage").info("routine")
    assert caplog.messages == ["a step"]
