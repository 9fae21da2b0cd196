"""Infer the purpose of matching images from the words in their names.

A *role* is the part of a path that tells the two images of a pair apart, such as "fast" and "slow".
"""

import re
from collections import Counter
from collections.abc import Sequence

from emdiffuse.acquisition.pairs.names import WORD_PATTERN, Roles

INPUT_WORDS = ("wf", "img", "image", "input", "noisy", "raw", "lr", "low", "moving")
TARGET_WORDS = ("gt", "target", "clean", "truth", "hr", "high", "fixed")
REPEAT_WORDS = ("scan", "repeat", "even", "odd", "half")
SCAN_WORDS = (
    "fast", "slow", "quick", "short", "long", "coarse", "fine", "blurred", "sharp", "source", "reference",
    "ref", "dose", "dwell", "ns", "us", "µs", "avg", "average", "averaged", "frame", "frames",
    *REPEAT_WORDS,
)  # fmt: skip
"""Further words that say how an image was scanned."""
DETECTOR_PATTERN = re.compile(
    r"(?<![a-z])"
    r"(?:se|sed|sei|sesi|bse|bsd|bsed|bed|bei|secondary|backscatter(?:ed)?"  # the signal
    r"|in[ _-]?lens|esb|asb|etd|tld|icd|cbs|abs|ued|led|onpoint"  # Zeiss, Thermo Fisher, JEOL and Gatan
    r"|haadf|adf|abf|bf|df"  # STEM
    r"|(?:ch|chan|channel|det|detector)(?:[ _-]?(?:[a-d]|\d+))?)"
    r"\d*(?![a-z])"
)
TEST_PATTERN = re.compile(
    r"(?:test|testing|val|valid|validation|eval|evaluation|holdout|heldout)(?:s|set|data)?"
)
TRAINING_PATTERN = re.compile(r"train(?:ing)?(?:set|data)?")


def are_detector_names(roles: Roles) -> bool:
    """Return whether two roles are different detectors, such as ESB and SE2, or ch0 and ch1."""
    first, second = (DETECTOR_PATTERN.findall(role.lower()) for role in roles)
    return bool(first) and bool(second) and first != second


def has_scan_word(roles: Sequence[str]) -> bool:
    """Return whether some role says how its images were scanned, or how good they are."""
    return not set(_split_words(" ".join(roles))).isdisjoint([*INPUT_WORDS, *TARGET_WORDS, *SCAN_WORDS])


def names_repeats(roles: Sequence[str]) -> bool:
    """Return whether roles differ as those of repeated scans do, such as "even" and "odd", or "half1"."""
    return not set(REPEAT_WORDS).isdisjoint(_split_words(" ".join(roles)))


def names_magnification(names: Sequence[str]) -> bool:
    """Return whether names speak of a magnification, as in "low_mag"."""
    return not {"mag", "magnification", "zoom"}.isdisjoint(_split_words(" ".join(names)))


def differ_in_bare_number(roles: Roles) -> bool:
    """Return whether two roles differ only in a number that has no unit, unlike 1us and 30us."""
    first, second = (re.sub(r"\d+", "0", role) for role in roles)
    return first == second and not has_scan_word(roles)


def distinguishing_words(names: Sequence[str]) -> list[str]:
    """Return the words that only some of the names have."""
    counts = Counter(word for name in names for word in set(_split_words(name)))
    return sorted(word for word, count in counts.items() if count < len(names))


def is_test_name(text: str) -> bool:
    """Return whether a name says that its data are for testing or validation, and not for training."""
    return any(TEST_PATTERN.fullmatch(word) for word in _split_words(text)) and not is_training_name(text)


def is_training_name(text: str) -> bool:
    """Return whether a name says that its data are for training."""
    return any(TRAINING_PATTERN.fullmatch(word) for word in _split_words(text))


def find_test_names(names: Sequence[str]) -> dict[str, str]:
    """Return the names that are marked as test data, each with the folder or name that marks it.

    A word such as "test" counts in the name of a folder. In that of a file, it counts only if other files say
    "train". If all names are marked, none is returned.
    """
    has_training_names = any(is_training_name(name) for name in names)
    marks = {}
    for name in names:
        parts = name.split("/")
        relevant_parts = parts if has_training_names else parts[:-1]
        for depth, part in enumerate(relevant_parts, start=1):
            if is_test_name(part):
                marks[name] = "/".join(parts[:depth])
                break
    return marks if len(marks) < len(set(names)) else {}


def _split_words(text: str) -> list[str]:
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", text)  # TestImages
    return WORD_PATTERN.findall(spaced.lower())
