"""Paths mean what they mean to the shell."""

from pathlib import Path

import pytest

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.paths import local_path


def test_parents_are_collapsed_but_follow_a_link(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("far/away").mkdir(parents=True)
    Path("link").symlink_to("far/away")
    found = [local_path(text) for text in ("a/b/../c", "a/../../../c", "/../c", "link/../c", ".")]
    assert found == [Path("a/c"), Path("../../c"), Path("/c"), Path.cwd() / "far/c", Path.cwd()]


def test_url_is_refused_with_the_command_that_copies_it():
    with pytest.raises(ConfigError, match=r"^s3://bucket/a: .* `aws s3 cp`$"):
        local_path("s3:/bucket/a")
