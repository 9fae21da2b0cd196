"""The short text forms of settings on the command line: parsed for `crop` and `raw`, and written for all.

`crop` selects a box of a source, and `raw` describes the layout of a file without a header.
Each parser takes a `prefix`, with which its error messages begin.
"""

import re
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

from emdiffuse.config.tables import without_digit_groups
from emdiffuse.runtime.errors import ConfigError

_RAW_PATTERN = re.compile(
    r"(?P<shape>(?:\d{1,18},)*)(?P<dtype>[^,]+)(?:,(?P<byte_order>big|little))?(?:,(?P<offset>\d{1,18}))?"
)


def parse_crop(text: str, prefix: str = "--crop: ") -> dict[str, tuple[int, int]]:
    """Parse ``z=10:50,y=0:884`` into the keys of `Crop`."""
    parts = without_digit_groups(text).lower().split(",")
    matches = [re.fullmatch(r"([zyx])=(\d{1,18}):(\d{1,18})", part.strip()) for part in parts]
    crop = {match[1]: (int(match[2]), int(match[3])) for match in matches if match}
    if len(crop) != len(matches):
        raise ConfigError(f"{prefix}'{text}' is not of the form z=START:STOP,y=START:STOP,x=START:STOP")
    return crop


def parse_raw(text: str, prefix: str = "--raw: ") -> dict[str, Any]:
    """Parse ``Z,Y,X,TYPE[,big|little][,OFFSET]`` into the keys of `Raw`. TYPE may be a code such as >u2."""
    match = _RAW_PATTERN.fullmatch("".join(text.lower().split()))
    if match is None:
        raise ConfigError(
            f"{prefix}'{text}' is not of the form Z,Y,X,TYPE, such as 100,768,1024,uint16; the byte order "
            "and the header's length in bytes may follow: 100,768,1024,uint16,big,512"
        )
    raw: dict[str, Any] = {key: value for key, value in match.groupdict().items() if value}
    # A NumPy code consists of the byte order, the kind of number, and its size in bytes.
    if code := re.fullmatch(r"([<>])([uif])([1248])", raw["dtype"]):
        kind = {"u": "uint", "i": "int", "f": "float"}[code[2]]
        raw |= {"dtype": f"{kind}{8 * int(code[3])}", "byte_order": "big" if code[1] == ">" else "little"}
    # Every side is followed by a comma, so the last part of the split is empty.
    return raw | {"shape": match["shape"].split(",")[:-1]}


def option_name(key: str) -> str:
    """Return the option for a configuration key."""
    return f"--{key.replace('_', '-')}"


def option_words(key: str, value: Any) -> list[str]:
    """Return the words that give a setting a value in a command."""
    if value is True or value is None:
        return [option_name(key)]
    if value is False and key != "repair":  # which has no negative form
        return [option_name(f"no_{key}")]
    return [option_name(key), _format_value(key, value)]


def _format_value(key: str, value: Any) -> str:
    """Return a value as it is typed."""
    if isinstance(value, BaseModel):
        value = dict(value)
    if isinstance(value, Mapping):
        value = _items_as_typed(key, value)
    if isinstance(value, list | tuple):
        return ",".join(_format_value(key, item) for item in value)
    if isinstance(value, bool):
        return str(value).lower()
    return str(value).removesuffix(".0") if isinstance(value, float) else str(value)


def _items_as_typed(key: str, value: Mapping[str, Any]) -> list[Any]:
    """Return the items of the list that stands for a crop, a raw layout or a voxel size."""
    if key == "crop":
        return [f"{axis}={side[0]}:{side[1]}" for axis, side in value.items() if side]
    if "shape" in value:
        details = [value[name] for name in ("dtype", "byte_order", "offset") if name in value]
        return [*(str(side).upper() for side in value["shape"]), *details]
    return list(value.values()) if len(value) == 3 else [f"{axis}={side}" for axis, side in value.items()]
