"""Skip emdiffuse's own files when a folder or a pattern is read.

Conventions
-----------
* Files whose names differ only in their numbers are a series, which is kept or skipped as a whole. So a
  denoised slice may replace its original, and a folder with a single series is listed without opening a file.
* If emdiffuse wrote all files, only those are skipped whose names mark them as results (`DERIVED_NAME`).
* If every file would be skipped, none is.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.wording import abbreviated_list

DERIVED_NAME = re.compile(r"(_restored|\.check|\.uncertainty|-earlier-\d+)\.")
"""What emdiffuse adds to the name of an input, or of an output that it sets aside."""


def without_own_files(paths: Sequence[Path], is_own: Callable[[Path], bool] = is_own_output) -> list[Path]:
    """Return the paths, in their order, without the files that emdiffuse wrote among them."""
    series: dict[str, list[Path]] = defaultdict(list)
    for path in paths:
        series[series_name(path)].append(path)
    if len(series) < 2:
        return list(paths)
    own = {path for files in series.values() if all(is_own(file) for file in files) for path in files}
    if len(own) == len(paths):
        own = {path for path in paths if DERIVED_NAME.search(path.name)}
    if len(own) in (0, len(paths)):
        return list(paths)
    _announce_once(abbreviated_list(sorted(own), 1), "them" if len(own) > 1 else "it")
    return [path for path in paths if path not in own]


def series_name(path: Path) -> str:
    """Return what the names of the files of a series have in common."""
    return re.sub(r"\d+", "0", path.name)


@cache
def _announce_once(files: str, pronoun: str) -> None:
    announce("%s: skipped, because emdiffuse wrote %s", files, pronoun)
