"""What the tests of a run share."""

import pytest


@pytest.fixture(autouse=True)
def _wide_terminal():
    """Keep the workflow from wrapping the messages that the tests look for."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("COLUMNS", "2000")
        yield
