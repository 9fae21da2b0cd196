"""A linked copy has the content of its original, and follows no symbolic link out of it."""

import errno
import os

import pytest
from helpers import snapshot

from emdiffuse.runtime.files.links import link_tree


@pytest.mark.parametrize("has_hard_links", [True, False])
def test_tree_is_replicated_with_its_links(tmp_path, monkeypatch, has_hard_links):
    def refuse(*arguments, **options):
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    source, target = tmp_path / "source", tmp_path / "target"
    (source / "labels").mkdir(parents=True)
    (source / "labels/0").write_text("voxels")
    (source / "alias").symlink_to("labels")
    (source / "broken").symlink_to("nowhere")
    if not has_hard_links:
        monkeypatch.setattr(os, "link", refuse)
    link_tree(source, target)
    assert snapshot(target) == snapshot(source)
    assert (target / "labels/0").samefile(source / "labels/0") == has_hard_links
    link_tree(source / "alias", tmp_path / "alias")
    assert (tmp_path / "alias").is_symlink()
