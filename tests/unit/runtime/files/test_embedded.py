"""Each format shows in its own way that emdiffuse wrote a file."""

import errno
import json
import struct
import zipfile
from unittest.mock import Mock, call

import h5py
import pytest

from emdiffuse.runtime.files.embedded import embedded_text
from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.runtime.files.locks import lock


@pytest.mark.parametrize(("program", "text"), [("emdiffuse", ""), ("other", None)])
def test_archives_and_weights_name_their_program(program, text, tmp_path):
    with zipfile.ZipFile(tmp_path / "a.zip", "w") as archive:
        archive.comment = f"{program} 1.0".encode()
    header = json.dumps({"__metadata__": {"program": program}}).encode()
    (tmp_path / "a.safetensors").write_bytes(struct.pack("<Q", len(header)) + header + b"weights")
    assert [embedded_text(tmp_path / name) for name in ("a.zip", "a.safetensors")] == [text, text]


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ({"program": "emdiffuse", "stamp": "s"}, "s"),
        ({"format": "emdiffuse-model"}, ""),
        ({"restored_by": {"stage": "restore"}}, ""),
        ([{"path": "a.tif", "bytes": 1, "sha256": "0"}], ""),
        ([{"path": "a.tif"}], None),
        ({"made": {"by": "hand"}, "stamp": "s"}, None),
    ],
)
def test_json_names_the_program_or_has_its_provenance(content, text, tmp_path):
    (tmp_path / "a.json").write_text(json.dumps(content))
    assert embedded_text(tmp_path / "a.json") == text


def test_hdf5_that_another_program_has_locked_is_still_ours(tmp_path):
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file.attrs.update(program="emdiffuse", manifest="sum; ", description="history")
    with (tmp_path / "a.h5").open("ab") as file:
        lock(file, "testing")
        assert embedded_text(tmp_path / "a.h5") == "sum; history"


@pytest.mark.parametrize(
    "error", [OSError(errno.ENOLCK, "unable to lock file"), OSError("file locking flag values don't match")]
)
def test_hdf5_is_opened_without_a_lock_if_that_is_refused(error, monkeypatch):
    monkeypatch.setattr(h5py, "File", Mock(side_effect=[error, "opened"]))
    assert open_hdf5("a.h5", "a") == "opened"
    assert h5py.File.call_args == call("a.h5", "a", locking=False)


@pytest.mark.parametrize(
    "error", [OSError(errno.EAGAIN, "unable to lock file"), OSError(errno.EINVAL, "damaged")]
)
def test_other_failures_to_open_hdf5_are_raised(error, monkeypatch):
    monkeypatch.setattr(h5py, "File", Mock(side_effect=[error, "opened"]))
    with pytest.raises(OSError, match=error.strerror):
        open_hdf5("a.h5")
