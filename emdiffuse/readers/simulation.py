"""TIFF tags that say what is simulated in the example files of `emdiffuse samples`, and whose data they show.

Either the `SPECIMEN` or only its `DEGRADATION`, such as noise, may be simulated, or both. Restored TIFFs keep
the tag that says so.
"""

from collections.abc import Sequence
from itertools import chain, islice
from pathlib import Path

import tifffile

SPECIMEN = "specimen"
DEGRADATION = "degradation"
DOCUMENT_NAME_TAG = 269
"""The TIFF tag that records what was simulated in a sample."""
COPYRIGHT_TAG = 33432
"""The TIFF tag that records whose data a sample shows."""
ISLET_CREDIT = "Mouse pancreatic islet SEM, Arrojo e Drigo Lab, Vanderbilt University, CC BY 4.0; a part"
SIMULATION_PREFIX = "A sample of emdiffuse; simulated: "
MAX_SAMPLE_FILES = 8
"""Number of files that are read in a folder; no folder of samples has more."""


def simulation_tag(parts: Sequence[str]) -> tuple[int, str, int, str, bool]:
    """Return the tag that names the simulated parts, for the `extratags` of tifffile."""
    # Code, type (string), count (ignored for strings), value, and whether to write it to the first page only.
    return DOCUMENT_NAME_TAG, "s", 0, SIMULATION_PREFIX + (", ".join(parts) or "nothing"), True


def simulated_parts(source: str | Path) -> set[str]:
    """Return which of `SPECIMEN` and `DEGRADATION` are simulated in a file, or in a folder of samples.

    Whatever is not a readable sample counts as real.
    """
    texts = [text for text in _tag_values(source, DOCUMENT_NAME_TAG) if text.startswith(SIMULATION_PREFIX)]
    return {part for part in (SPECIMEN, DEGRADATION) if any(part in text for text in texts)}


def shows_islet(source: str | Path) -> bool:
    """Return whether a file or folder holds samples of the real islet."""
    return ISLET_CREDIT in _tag_values(source, COPYRIGHT_TAG)


def _tag_values(source: str | Path, code: int) -> set[str]:
    """Return the values of a TIFF tag in a file, or in the first files of a folder."""
    path = Path(source)
    try:
        if path.is_dir():
            files = chain(path.glob("*.[tT][iI][fF]"), path.glob("*/*.[tT][iI][fF]"))
            return {text for file in islice(files, MAX_SAMPLE_FILES) for text in _tag_values(file, code)}
        with tifffile.TiffFile(path) as tif:
            return {str(tif.pages.first.tags.valueof(code))}
    except OSError, ValueError, IndexError:
        return set()
