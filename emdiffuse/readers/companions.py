"""Tell which files of a folder only accompany others, and which are the detectors of one scan.

Conventions
-----------
* A file gives way to one of the same name that shows the same data, so that these count once. A NIfTI file
  also gives way if it holds labels. Every other file is data.
* TIA saves a *scan* as ``scan.emi``, which holds only settings, and ``scan_1.ser``, ``scan_2.ser`` and so on,
  one for each detector.
* Only NIfTI files that lie among others of different names are opened, because listing must be quick.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from emdiffuse.config.extensions import PICTURE_EXTENSIONS, extension_of, is_compressed, stem_of
from emdiffuse.readers.reasons import read_errors
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.own_files import series_name
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.wording import abbreviated_list

MAX_DETECTORS = 4
"""Highest number that counts as that of a detector if no ``.emi`` file says so."""
_DETECTOR_FILE = re.compile(r"(?P<scan>.+)_(?P<detector>\d)\.ser", re.IGNORECASE)
_NAMED_AS_LABELS = re.compile(r"label|seg|mask", re.IGNORECASE)


def without_companions(files: Sequence[Path]) -> list[Path]:
    """Return the files, in their order, without those that accompany others."""
    labels = _label_files(files)
    _announce_skipped(labels, "as labels")
    images = [file for file in files if file not in labels]
    duplicates = _duplicates(images)
    _announce_skipped(
        {file for file in duplicates if extension_of(file.name) != ".emi"}, "for an image of the same name"
    )
    return [file for file in images if file not in duplicates]


def detectors_of_scans(files: Sequence[Path]) -> dict[Path, int]:
    """Return the detector of each of the TIA files whose scan has several."""
    scans: dict[Path, dict[Path, int]] = defaultdict(dict)
    for file in files:
        if match := _DETECTOR_FILE.fullmatch(file.name):
            scans[file.with_name(f"{match['scan']}.emi")][file] = int(match["detector"])
    detectors: dict[Path, int] = {}
    for settings, numbers in scans.items():
        are_few = all(1 <= number <= MAX_DETECTORS for number in numbers.values())
        if len(numbers) > 1 and (are_few or settings.exists()):
            detectors |= numbers
    return detectors


def detector_of(file: Path) -> int | None:
    """Return the number of the detector in the name of a TIA file; None for any other name."""
    match = _DETECTOR_FILE.fullmatch(file.name)
    return int(match["detector"]) if match else None


def _duplicates(files: Sequence[Path]) -> set[Path]:
    """Return the files whose data another file of the same name shows too."""
    if len({file.suffix.lower() for file in files}) < 2:
        return set()
    by_name: dict[tuple[Path, str], list[Path]] = defaultdict(list)
    for file in files:
        by_name[file.parent, stem_of(file.name)].append(file)
        if match := _DETECTOR_FILE.fullmatch(file.name):
            by_name[file.parent, match["scan"]].append(file)
    duplicates = set()
    for (_, name), namesakes in by_name.items():
        # An export under the name of a scan shows only one of its detectors, and it is unknown which.
        detectors = [file for file in namesakes if stem_of(file.name) != name]
        candidates = set(namesakes).difference(detectors if len(detectors) > 1 else ())
        duplicates |= {file for file in candidates if any(_gives_way(file, other) for other in namesakes)}
    return duplicates


def _gives_way(file: Path, other: Path) -> bool:
    """Return whether a file is left out in favour of another one of the same name."""
    ours = extension_of(file.name)
    theirs = extension_of(other.name)
    if ours == theirs:
        return is_compressed(file.name) and not is_compressed(other.name)
    if ours in PICTURE_EXTENSIONS:  # the preview of a volume
        return theirs == ".nii"
    if ours == ".nii":
        return theirs not in (*PICTURE_EXTENSIONS, ".ser", ".emi")
    return ours == ".emi" or (ours == ".ser" and theirs != ".emi")  # the original of an export


def _label_files(files: Sequence[Path]) -> set[Path]:
    """Return the NIfTI files that hold labels, unless there is nothing else; a series counts as a whole."""
    series: dict[str, list[Path]] = defaultdict(list)
    for file in files:
        if extension_of(file.name) == ".nii":
            series[series_name(file)].append(file)
    candidates = [members for members in series.values() if len(members) < len(files)]
    labels = {file for members in candidates if all(map(_holds_labels, members)) for file in members}
    return labels if len(labels) < len(files) else set()


def _holds_labels(file: Path) -> bool:
    """Return whether a NIfTI file holds labels; its name decides only where its content cannot."""
    from emdiffuse.imaging.segmentations import is_segmentation

    is_named_so = _NAMED_AS_LABELS.search(file.name) is not None
    # The reader says what is wrong with the file, if that is taken.
    with suppress(DataError), read_errors(str(file), "NIfTI"):
        import nibabel

        image: Any = nibabel.load(file, keep_file_open=True)
        if image.header.get_intent()[0] == "label" or is_segmentation(_planes(image.dataobj)):
            return True
        # Ragged labels have few flat regions, but unlike in an image, most neighbours are equal.
        return is_named_so and all((plane[1:] == plane[:-1]).mean() > 0.5 for plane in _planes(image.dataobj))
    return is_named_so


def _planes(array: Any) -> Iterator[Any]:
    """Yield the planes of nibabel's array in the order in which they are stored."""
    import numpy as np

    for index in np.ndindex(array.shape[:1:-1]):
        yield array[:, :, *index[::-1]]


def _announce_skipped(files: set[Path], reason: str) -> None:
    if files:
        _announce_once(f"{abbreviated_list(sorted(files), 3)}: skipped {reason}")


@cache
def _announce_once(message: str) -> None:
    announce("%s", message)
