"""Blocks of thick sections are shared among the stacks, and hold only tissue."""

import logging

import numpy as np
import pytest
from helpers import raw_file, write_volume
from noise_volumes import assert_close, noise, numbered, stored

from emdiffuse.patches import sections
from emdiffuse.patches.sections import read_sections, write_sections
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
    sections.write_sections(tmp_path, [thick(tmp_path, values, "a", valid=(2, 34, 1, 35))])
    blocks, _ = sections.read_sections(tmp_path)
    assert_close(sorted(blocks[:, 0, 0, 0]), sorted(values[0, 2, 2:4]), 1e-3)


def test_nothing_is_stored_without_sections(tmp_path):
    path = write_volume(tmp_path / "a", noise(5, 32, 32), (19, 5, 10), thickness=1)
    assert sections.write_sections(tmp_path, [open_volume(path)]) == ()
    assert sections.read_sections(tmp_path) is None


def test_blocks_of_sections_come_from_thick_stacks_only(tmp_path):
    values = numbered((12, 32, 40))
    volumes = [
        stored(tmp_path, values, 40, "thick", thickness=0.8, missing=(6,)),
        stored(tmp_path, values, 50, "thin", thickness=0.7),
        stored(tmp_path, values, 10, "isotropic", thickness=1),
        stored(tmp_path, values[:4], 60, "short", thickness=1),
        stored(tmp_path, values[:, :24], 70, "narrow", thickness=1),
    ]
    write_sections(tmp_path, [open_volume(path) for path in volumes])
    blocks, factors = read_sections(tmp_path)
    assert blocks.shape == (3 * 9, 5, 32, 32) and set(factors) == {4}
    assert {round(100 * block[0].mean()) for block in blocks} == {0, 1, 7}
