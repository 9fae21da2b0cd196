"""Changes of files are noticed from their directory entries."""

import os

from emdiffuse.readers.state import fingerprint_files, total_bytes


def test_fingerprint_and_size_cover_every_file_below_a_folder(tmp_path):
    (tmp_path / "inner").mkdir()
    (tmp_path / "a").write_bytes(b"12")
    (tmp_path / "inner/b").write_bytes(b"345")
    before = fingerprint_files([tmp_path])
    assert (fingerprint_files([tmp_path]), total_bytes(tmp_path)) == (before, 5)
    os.utime(tmp_path / "inner/b", (0, 0))
    assert fingerprint_files([tmp_path]) != before
