"""Blocks of thick sections are shared among the stacks, and hold only tissue."""

import logging

import numpy as np
import pytest
from helpers import raw_file, write_volume
from noise_volumes import assert_close, noise, stored

from emdiffuse.patches import sections
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.volume import open_volume


def thick(folder, values, name, spacing=20, **facts):
    return open_volume(stored(folder, values, spacing, name, thickness=1, sources=[raw_file(name)], **facts))


@pytest.mark.parametrize(("limit", "each"), [(1, 1), (7, 2)])
def test_stacks_share_the_blocks_and_a_blank_one_is_not_named(tmp_path, monkeypatch, caplog, limit, each):
    caplog.set_level(logging.INFO, "emdiffuse")
    monkeypatch.setattr(sections, "MAX_BLOCKS", limit)
    blank = thick(tmp_path, 0.03 * noise(5, 48, 48), "blank")
    narrow = thick(tmp_path, noise(5, 47, 64), "narrow")
    wide = thick(tmp_path, noise(5, 64, 64), "wide", spacing=35)
    files = sections.write_sections(tmp_path, [blank, narrow, wide])
    assert files == tuple(SourceFile(**raw_file(name), seen_as="noisy") for name in ("narrow", "wide"))
    blocks, factors = sections.read_sections(tmp_path)
    assert blocks.shape == (2 * each, 5, 32, 32) and factors.tolist() == [2] * each + [3.5] * each
    assert [message.partition(":")[0] for message in caplog.messages] == [str(narrow.path), str(wide.path)]


def test_blocks_lie_within_the_image_and_avoid_padding(tmp_path):
    values = noise(5, 40, 36)
    values[3, 20, 1] = np.nan
    volume = thick(tmp_path, values, "a", valid=(2, 34, 1, 35))
    assert sorted(sections._random_boxes(volume, 32, 50)) == [np.s_[0:5, 2:34, x : x + 32] for x in (1, 2, 3)]
    corners = [block[0, 0, 0] for block in sections._tissue_blocks(volume, 32, 50)]
    assert_close(sorted(corners), sorted(values[0, 2, 2:4]))


def test_nothing_is_stored_without_sections(tmp_path):
    path = write_volume(tmp_path / "a", noise(5, 32, 32), (19, 5, 10), thickness=1)
    assert sections.write_sections(tmp_path, [open_volume(path)]) == ()
    assert sections.read_sections(tmp_path) is None
