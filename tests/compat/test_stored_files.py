"""What users stored with any release opens whole, and new keys change no hash; see `replay.py`."""

import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
ALONE = {"d7a827b": ["opens", "restoration"]}
"""Checks of a kit that differ from those of the others; by default all."""


@pytest.mark.parametrize("kit", sorted(HERE.glob("*.tar.xz")), ids=lambda kit: kit.name.split(".tar")[0])
def test_files_of_a_release_still_serve(kit):
    # a process of its own, since it changes the base class of all settings
    words = ALONE.get(kit.name.split(".")[0], [])
    done = subprocess.run([sys.executable, HERE / "replay.py", kit, *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout or done.stderr
