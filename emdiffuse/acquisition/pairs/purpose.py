"""Decide whether the matching images of a folder are training pairs, and whether their sides are in order.

A pair has two *sides*: a noisy or coarse input ("moving") and a clean target ("fixed") of the same field of
view. A *role* is the folder or word that marks a side, and a *listing* holds the pairs found in a folder.

A project's configuration states that a folder holds pairs. The commands `init` and `adapt` have to find out,
since matching images may also be two detectors of one volume, or repeated scans of which neither is clean.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import median

from emdiffuse.acquisition.frames.sources import count_frames, open_pair_image
from emdiffuse.acquisition.pairs.layouts import (
    PUBLISHED_NAME_ENDING,
    SAMPLED_PAIRS,
    DetectorsError,
    EqualScansError,
    NoPairsError,
    PairListing,
    RuledOut,
    TwoMagnificationsError,
    detectors_message,
    find_fields,
    is_numbered_stack,
)
from emdiffuse.acquisition.pairs.names import InputSide, Roles
from emdiffuse.acquisition.pairs.pixels import PairComparison, compare_files, read_centre
from emdiffuse.acquisition.pairs.words import (
    distinguishing_words,
    has_scan_word,
    names_magnification,
    names_repeats,
)
from emdiffuse.config.reading import DEFAULT_READING, Reading
from emdiffuse.readers import continuity
from emdiffuse.readers.listing import is_slice_file
from emdiffuse.readers.tiles import refuse_tiles_in_subfolders
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.mentions import announce, warn_no_effect
from emdiffuse.runtime.progress import logger, silence_logging
from emdiffuse.runtime.wording import natural_key

MAX_TARGET_NOISE_RATIO = 1.4
"""Ratio of the noise of the targets to that of the inputs from which their order is questioned."""
MIN_VOLUME_SLICES = 3
"""Number of related fields from which they count as the slices of a volume."""
MAX_SESSIONS = 20
"""Number of subfolders up to which each may have its own layout."""


@dataclass(frozen=True)
class PairSearch:
    """How to look for pairs at a path that may also hold volumes or separate images.

    * roles: the folder or word that marks the inputs, and that of the targets, if the user gave them.
    * is_wanted: whether the user has asked to train or to score a model. Otherwise two magnifications are
      pairs only if their names say so.
    * is_declared_otherwise: whether the user has described the data as something else. They are then pairs
      only if both their names and their images say so.
    * has_slices: whether an option implies that the data have slices. Numbers in the names then count these.
    """

    roles: Roles | None = None
    reading: Reading = DEFAULT_READING
    is_wanted: bool = True
    is_declared_otherwise: bool = False
    has_slices: bool = False


def session_folders(folder: Path, search: PairSearch) -> list[str]:
    """Return the subfolders of a folder if each holds pairs, and they differ in names or in scale."""
    entries = [path for path in sorted(folder.glob("*")) if not path.name.startswith(".")]
    subfolders = [path for path in entries if path.is_dir()]
    if any(map(is_slice_file, entries)) or not 1 < len(subfolders) <= MAX_SESSIONS:
        return []
    namings = set()
    for subfolder in subfolders:
        try:
            with silence_logging():
                paths = find_pair_listings(subfolder, search)[0].pairs[0].paths
                coarse, fine = (open_pair_image(path, search.reading).shape[2] for path in paths)
        except DataError, IndexError:
            return []
        names = [str(path.relative_to(subfolder)) for path in paths]
        namings.add((round(fine / coarse), names[0].count(os.sep), *distinguishing_words(names)))
    return list(map(str, subfolders)) if len(namings) > 1 else []


def find_pair_listings(folder: Path, search: PairSearch) -> list[PairListing]:
    """Return a listing for each kind of pairs in a folder; none if it holds volumes or separate images."""
    reading = search.reading
    if search.roles:
        with suppress(NoPairsError):  # the roles may be meant for another folder
            return [find_fields(folder, roles=search.roles, reading=reading)]
    own_images = [path.name for path in folder.glob("*") if is_slice_file(path)]
    if is_numbered_stack(folder, own_images, reading):
        return []
    try:
        listings = _detect_listings(folder, search, nested=not own_images)
    except NoPairsError:
        return []
    except DataError as error:
        # The files look like pairs but cannot be used as such. That is an error if they lie only in
        # subfolders, unless the user has described them as something else.
        if not own_images:
            refuse_tiles_in_subfolders(str(folder))
        needs_choice = isinstance(error, DetectorsError) and search.has_slices  # both show one volume
        if not own_images and (needs_choice or not search.is_declared_otherwise):
            raise
        if own_images or isinstance(error, DetectorsError):
            logger.warning("%s; they are not taken for pairs", error)
        return []
    if search.is_declared_otherwise and not _are_clearly_pairs(listings[0], reading):
        roles = listings[0].side_words or ("INPUT", "TARGET")
        message = "%s: taken as the options describe it; if it holds training pairs instead, add `roles: %s`"
        announce(message, folder, list(roles[:2]))
        return []
    if not search.is_wanted and _may_be_overviews(listings[0], reading):
        message = "%s: some of its images may be pairs of two magnifications; to train on them, add `--train`"
        announce(message, folder)
        return []
    if _has_plain_names(listings[0]) and are_consecutive(listings[0], reading):
        logger.warning("%s; they are taken for pairs", detectors_message(folder, listings[0]))
    return listings


def _may_be_overviews(listing: PairListing, reading: Reading) -> bool:
    """Return whether the inputs have larger pixels, but their names do not say that they are inputs."""
    first = listing.pairs[0]
    words = distinguishing_words([str(first.moving), str(first.fixed)])
    is_named = has_scan_word(words) and not names_magnification(first.moving.parts[-2:])
    if is_named or PUBLISHED_NAME_ENDING.search(first.name):
        return False
    return _is_majority([pair.is_coarser for pair in _compare_sample(listing, reading)])


def _are_clearly_pairs(listing: PairListing, reading: Reading) -> bool:
    """Return whether the names of pairs say how they were scanned, and their images show the same fields."""
    if _has_plain_names(listing):
        return False
    return listing.pairs[0].wide or not _show_different_fields(_compare_sample(listing, reading))


def _has_plain_names(listing: PairListing) -> bool:
    """Return whether the names of the sides do not say that they were scanned differently."""
    return bool(listing.side_words) and not has_scan_word(listing.side_words)


def _detect_listings(folder: Path, search: PairSearch, nested: bool) -> list[PairListing]:
    """Detect the pairs of a folder. `nested` says that all its images lie in subfolders."""
    reading = search.reading
    are_slices = search.is_declared_otherwise or search.has_slices
    ruled_out: RuledOut = ("detectors", "numbers") if are_slices else ("detectors",)
    try:
        return [find_fields(folder, reading=reading, ruled_out=ruled_out)]
    except TwoMagnificationsError:
        return [find_fields(folder, scale=scale, reading=reading) for scale in (1, 2)]
    except EqualScansError as error:
        listing = find_fields(folder, scans=error.scans, reading=reading)
        if any(comparison.are_copies for comparison in _compare_sample(listing, reading)):
            raise DataError(
                f"{folder}: '{error.scans[0]}' and '{error.scans[1]}' are copies of the same scans, so "
                "nothing can be learned from them as pairs; give only one of them"
            ) from None
        if listing.pairs[0].page is not None and names_repeats(error.scans):
            return [listing]
        # within one folder, equally noisy images that match are more often the slices of a volume
        several_fields = len({pair.field for pair in listing.pairs}) > 1
        if not nested and (not several_fields or are_consecutive(listing, reading, min_fields=2)):
            raise
        return [listing]


def are_consecutive(listing: PairListing, reading: Reading, min_fields: int = MIN_VOLUME_SLICES) -> bool:
    """Return whether each field resembles the next, as the slices of a volume do."""
    one_per_field = {pair.field: pair for pair in listing.pairs}
    if len(one_per_field) < min_fields:
        return False
    fields = sorted(one_per_field, key=natural_key)
    # Compare a few consecutive fields from the middle.
    first = max(len(fields) // 2 - SAMPLED_PAIRS // 2 - 1, 0)
    pairs = [one_per_field[field] for field in fields[first : first + SAMPLED_PAIRS + 1]]
    images = [
        read_centre(open_pair_image(pair.fixed, reading), pair.page or 0, continuity.COMPARISON_WINDOW)
        for pair in pairs
    ]
    if len({image.shape for image in images}) > 1:
        return False
    similarities = [continuity.similarity(one, other) for one, other in pairwise(images)]
    return median(similarities) >= continuity.MIN_SIMILARITY


def check_sides(folder: Path | str, listing: PairListing, reading: Reading = DEFAULT_READING) -> None:
    """Refuse inputs with finer pixels than their targets, and warn of noisy targets and idle keys."""
    first = listing.pairs[0]
    if reading.step and not any(path.is_dir() for path in first.paths):
        warn_no_effect(["step"], "no side of these pairs is a folder of frames")
    if reading.without and all(count_frames(path, reading) == 1 for path in first.paths):
        warn_no_effect(["without"], "no side of these pairs is a stack")
    if listing.scans or first.wide:
        return
    comparisons = _compare_sample(listing, reading)
    moving, fixed = (path.relative_to(folder).as_posix() for path in first.paths)
    has_frames = first.page is None and count_frames(first.fixed, reading) > 1  # of which one was compared
    remedy = "swap their names"
    if listing.roles:
        remedy = f"name the input first, as in `roles: {list(listing.roles[::-1])}`"

    if _is_majority([pair.is_coarser and pair.side is InputSide.SECOND for pair in comparisons]):
        raise DataError(
            f"{folder}: the targets, such as {fixed}, have larger pixels than the inputs, such as {moving}; "
            f"{remedy}"
        )
    if _show_different_fields(comparisons):
        logger.warning(
            "%s: the targets, such as %s, seem to show other fields than the inputs, such as %s; if these "
            "are separate data, give each folder or pattern on its own",
            folder, fixed, moving,
        )  # fmt: skip
    elif _is_majority(
        [pair.noise_ratio > MAX_TARGET_NOISE_RATIO and not pair.first_is_blurred for pair in comparisons]
    ):
        logger.warning(
            "%s: the targets, such as %s, are far noisier than the inputs, such as %s; if they are in the "
            "wrong order, %s",
            folder, fixed, moving, remedy,
        )  # fmt: skip
    elif not has_frames and _is_majority([_are_equal_scans(pair) for pair in comparisons]):
        logger.warning(
            "%s: the targets, such as %s, are as noisy as the inputs, so their noise will count as error; "
            "leave out `roles`, or name repeated scans with `pairs.scans`",
            folder, fixed,
        )  # fmt: skip


def _show_different_fields(comparisons: Sequence[PairComparison]) -> bool:
    return _is_majority([pair.side is InputSide.UNRELATED for pair in comparisons])


def _are_equal_scans(comparison: PairComparison) -> bool:
    return comparison.side is InputSide.UNCLEAR and not (comparison.first_is_blurred or comparison.are_copies)


def _compare_sample(listing: PairListing, reading: Reading) -> list[PairComparison]:
    """Compare the files of a few pairs; unreadable ones are reported when they are converted."""
    comparisons = []
    for paths in dict.fromkeys(pair.paths for pair in listing.sample(SAMPLED_PAIRS)):
        try:
            comparisons.append(compare_files(paths, reading))
        except DataError:
            continue
    return comparisons


def _is_majority(votes: Sequence[bool]) -> bool:
    return 2 * sum(votes) > len(votes)
