"""What documented functions return keeps its members from release to release, and pickled checks load."""

import inspect
import json
import lzma
import pickle
import pkgutil
import re
from fractions import Fraction
from pathlib import Path

import pytest
from members import PROMISED, RECORDED, members, promised_classes

from emdiffuse.core.former_names import FormerName
from emdiffuse.core.slice_grid import SliceGrid

MEMBERS = json.loads(RECORDED.read_text())
PICKLES = sorted(Path(__file__).parent.glob("checks-*.pickle.xz"))
"""The results of `emdiffuse.check` on the simulated specimen, each with its `as_json`, by kind."""


def test_no_member_of_an_earlier_release_is_gone():
    gone = {name: set(earlier) - members(pkgutil.resolve_name(name)) for name, earlier in MEMBERS.items()}
    assert not {name: lost for name, lost in gone.items() if lost}, "keep the old name as a FormerName"


def test_former_names_stand_for_present_members():
    for cls in map(pkgutil.resolve_name, MEMBERS):
        targets = {value.name for value in vars(cls).values() if isinstance(value, FormerName)}
        assert targets <= members(cls)


def test_former_name_reads_writes_and_calls():
    class Scan:
        size = 1
        length = FormerName("size")

    scan = Scan()
    scan.length = 2
    assert (scan.size, scan.length, Scan.length) == (2, 2, 1)
    grid = SliceGrid(4, Fraction(3), missing=(1,))
    assert (grid.good, grid.preceding(7)) == (grid.bounding_slices, grid.preceding_slice(7))


def test_every_class_that_a_promised_function_returns_is_recorded():
    defined = (
        re.findall(r"(?m)^class (\w+)", file.read_text(encoding="utf-8"))
        for file in Path(inspect.getfile(FormerName)).parents[1].rglob("*.py")
    )
    ours = {name for names in defined for name in names} - {
        "Image",
        "Path",
        "Spectrum",
    }  # these name other types too
    promised = map(pkgutil.resolve_name, [*PROMISED.read_text().split(), "emdiffuse.check"])
    returns = [
        str(inspect.signature(each).return_annotation) for each in promised if inspect.isfunction(each)
    ]
    returned = ours.intersection(re.findall(r"\w+", " ".join(returns)))
    assert returned <= {name.rpartition(".")[2] for name in [*MEMBERS, *promised_classes()]}


@pytest.mark.parametrize("file", PICKLES, ids=lambda file: file.name)
def test_pickled_checks_of_earlier_releases_work(file):
    for check, earlier in pickle.loads(lzma.decompress(file.read_bytes())).values():
        assert check.as_json().keys() >= earlier.keys()
        assert check.verdict == earlier["verdict"] and check.conclusion in str(check)
        require_members(check)


def require_members(value):
    """Read every recorded member of an object, and of the objects within it."""
    name = f"{type(value).__module__}.{type(value).__name__}"
    if name in MEMBERS:
        for member in MEMBERS[name]:
            require_members(getattr(value, member))
    elif isinstance(value, list | tuple) and value:
        require_members(value[0])
