"""The archives of files that earlier releases stored, which only the git history holds.

They would make the tree three times as large. `tests/compat/make.py` says how to add one.
"""

import subprocess
from pathlib import Path

import programs

CLONE = Path(__file__).parents[2]
BLOBS = {
    "d972d96": "249386e284ee2fa05822f41763809b93eff0ed08",
    "efc07a6": "2c691f15137adb48e84ba3cbb89f566d42584c1e",
    "d7a827b": "8f6d0de9c6fec4d48f2c19563356d4092424b39a",
    "v0.2.0": "dee14c0249f291eaa10367787c362fbecd769295",
    "v0.3.0": "ae7765f6ef196699181e2dee51e011e751278653",
    "v0.4.0": "474d67f2318c2d95693fafa5ef89a7760e38af93",
    "v0.5.0": "cb787aaf79b339660697fc29f6ab1898894e5394",
    "v0.6.0": "70f5122b2d70e6322cb2223d05a785d8675342e7",
    "v0.7.0": "3857ab6e694610cf61b532174972817b93c7c1f6",
    "v0.8.0": "bd71408de07c06118a0920c977aef7c424207abe",
    "v0.9.0": "ce9d9b0d49b693787f9f3b0cfe1cf61815512a5f",
    "v0.10.0": "c22c4d25c9a6ca45fddbefe2d430af0bbfb76b18",
}
"""The hash of each archive, by the commit or release that wrote its files."""
BEFORE_VERSION_1 = "d972d96"
"""The archive that predates the formats' version 1, and has no commands to repeat."""


def archive_of(release: str, folder: Path) -> Path:
    """Write the archive of a release into a folder, and return its path."""
    blob = subprocess.run(["git", "-C", CLONE, "cat-file", "blob", BLOBS[release]], capture_output=True)
    if blob.returncode:
        programs.report_missing(programs.HISTORY)
    path = folder / f"{release}.tar"
    path.write_bytes(blob.stdout)
    return path
