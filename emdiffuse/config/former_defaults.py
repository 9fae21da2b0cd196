"""Tell the settings that a user has written from the defaults of earlier releases, by their values alone."""

from typing import Any

FIXED_DEFAULTS = (
    *("crop", "without", "step", "positions", "axes", "series", "channel", "timepoint", "frames"),
    *("invert", "square_pixels", "repair", "slice_thickness", "keep_every", "degrade", "calibration"),
    *("pairs.pattern", "pairs.scans", "pairs.roles", "pairs.only", "pairs.without", "alignment.drift"),
    *("sampler.strength", "sampler.sharpen", "sampler.seed", "sampler.samples", "sampler.uncertainty"),
)
"""The keys and sections whose default all releases share. For others, see `FORMER_DEFAULTS`."""

FORMER_DEFAULTS = {"alignment.method": ("auto", "check", "warp", "if-needed"), "sampler.texture": (0,)}
"""All values that some keys have had in any release without being written."""


def was_never_default(key: str, value: Any) -> bool:
    """Return whether a recorded value, which is not today's default, was no release's default."""
    if key in FORMER_DEFAULTS:
        return value not in (None, *FORMER_DEFAULTS[key])
    # An earlier release records nothing for the keys that it lacked.
    is_set = any(value) if key == "repair" and value else bool(value)
    return is_set and any(f"{key}.".startswith(f"{fixed}.") for fixed in FIXED_DEFAULTS)
