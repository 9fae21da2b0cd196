"""Blocks are stored in small shards, which take less time to write."""

import pytest

from emdiffuse.patches import blocks


@pytest.fixture(autouse=True)
def _small_shards_of_blocks(monkeypatch):
    monkeypatch.setattr(blocks, "VALUES_PER_CHUNK", 2**12)
    monkeypatch.setattr(blocks, "VALUES_PER_SHARD", 2**16)
