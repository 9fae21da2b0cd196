"""A temporary copy has no more readers than the output that it will replace."""

import os
from pathlib import Path

import pytest

from emdiffuse.runtime.files.permissions import hide_like


class OfAnotherGroup(Path):
    """A file that seems to belong to another group, which only root could arrange."""

    def stat(self, **options):
        mode, inode, device, links, user, group, *rest = super().stat(**options)
        return os.stat_result((mode, inode, device, links, user, group + 1, *rest))


@pytest.mark.skipif(os.name == "nt", reason="Windows has no modes")
@pytest.mark.parametrize(("kind", "mode"), [(Path, 0o640), (OfAnotherGroup, 0o600)])
def test_temporary_copy_is_closed_to_a_group_that_may_not_read_the_output(kind, mode, tmp_path):
    output, temporary = tmp_path / "output", tmp_path / "temporary"
    for file, permissions in ((output, 0o640), (temporary, 0o644)):
        file.touch()
        file.chmod(permissions)
    hide_like(kind(output), temporary)
    assert temporary.stat().st_mode & 0o777 == mode
