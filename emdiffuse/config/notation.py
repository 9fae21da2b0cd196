"""Parse the short text forms of `crop` and `raw`, as written on the command line.

`crop` selects a box of a source, and `raw` describes the layout of a file without a header.
Each parser takes a `prefix`, with which its error messages begin.
"""

from __future__ import annotations

import re
from typing import Any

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
