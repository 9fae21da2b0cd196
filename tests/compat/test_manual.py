"""Programs that follow the manual of the last release keep working, unless the changelog says otherwise.

The examples of the manual run in `tests/package/test_docs.py`.
"""

import re

from helpers import ROOT
from manual import RECORDED, offered_names


def words_under_upgrading():
    """Return the names that the newest entry of the changelog sets as code in its upgrade steps."""
    newest_entry = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
    steps = newest_entry.partition("### Upgrading")[2].partition("\n### ")[0]
    code = re.findall(r"`([^`]+)`", steps)
    return {*code, *re.findall(r"[\w-]+", " ".join(code))}


def is_announced(name, announced):
    """A Python module stands for all its names."""
    module, _, member = name.split()[-1].rpartition(".")
    return member in announced or module in announced


def test_name_leaves_the_manual_only_with_an_upgrade_step():
    gone = set(RECORDED.read_text().splitlines()) - set(offered_names())
    announced = words_under_upgrading()
    without_their_members = [name for name in gone if name.rpartition(" ")[0] not in gone]
    assert not [name for name in without_their_members if not is_announced(name, announced)]
