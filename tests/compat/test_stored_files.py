"""What users stored with any release opens whole, and new keys change no hash; see `replay.py`."""

import subprocess
import sys
from pathlib import Path

import pytest
from stored_releases import BEFORE_VERSION_1, BLOBS, archive_of

HERE = Path(__file__).parent
ALONE = {"d7a827b": ["opens", "restoration"]}
"""Checks of a kit that differ from those of the others; by default all."""


@pytest.mark.parametrize("release", [name for name in BLOBS if name != BEFORE_VERSION_1])
def test_files_of_a_release_still_serve(release, tmp_path):
    kit = archive_of(release, tmp_path)
    # a process of its own, since it changes the base class of all settings
    words = ALONE.get(release, [])
    done = subprocess.run([sys.executable, HERE / "replay.py", kit, *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout or done.stderr
