"""Units of length, in nanometers, by their names in OME-Zarr and in the configuration."""

NANOMETERS_PER_UNIT = {
    "picometer": 1e-3,
    "angstrom": 0.1,
    "nanometer": 1.0,
    "micrometer": 1e3,
    "millimeter": 1e6,
    "centimeter": 1e7,
    "meter": 1e9,
}
UNIT_SPELLINGS = {
    "picometer": ("pm",),
    "angstrom": ("a", "å", "ang", "ångström", "ångstrom", "angstroem"),
    "nanometer": ("nm", "nanometre"),
    "micrometer": ("um", "µm", "μm", "micron", "micrometre"),
    "millimeter": ("mm", "millimetre"),
    "centimeter": ("cm", "centimetre"),
    "meter": ("m", "metre"),
}
UNIT_BY_SPELLING = {
    name + plural: unit
    for unit, aliases in UNIT_SPELLINGS.items()
    for name in (unit, *aliases)
    for plural in ("", "s" if len(name) > 2 else "")  # symbols such as "nm" have no plural
}
"""The name of a unit in OME-Zarr, by its spellings in lower case."""
NANOMETERS_BY_SPELLING = {"inch": 2.54e7} | {
    spelling: NANOMETERS_PER_UNIT[name] for spelling, name in UNIT_BY_SPELLING.items()
}
"""Nanometers per unit, by its spellings in lower case."""
