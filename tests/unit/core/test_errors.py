"""The errors that a user sees."""

import pickle
from pathlib import Path

from emdiffuse.core.errors import DataError


def test_error_is_one_printable_line_also_in_another_process():
    error = pickle.loads(pickle.dumps(DataError("a\nb\x1b\udcff é", Path("a.tif"))))
    assert (type(error), str(error), error.path) == (DataError, r"a\nb\x1b\udcff é", Path("a.tif"))
