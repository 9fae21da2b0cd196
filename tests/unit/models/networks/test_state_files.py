"""Every .pth file that users bring is read safely, or refused with a remedy."""

from pathlib import Path

import pytest
import torch

from emdiffuse.evaluation.metrics.perceptual import Lpips
from emdiffuse.models.networks.weights import import_published
from emdiffuse.registration.pairs.raft import load_raft
from emdiffuse.runtime.errors import EmdiffuseError

READERS = {
    "published model": lambda path: import_published(path, "emdiffuse-n"),
    "RAFT": lambda path: load_raft(str(path)),
    "AlexNet": Lpips,
}
WEIGHTS = {"weight": torch.zeros(3)}


class LeavesTrace:
    """An object whose unpickling would create a file."""

    def __init__(self, trace):
        self.trace = trace

    def __reduce__(self):
        return Path.touch, (self.trace,)


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("is_zipped", [True, False])
def test_nothing_in_a_file_is_executed(reader, is_zipped, tmp_path):
    content = {"weight": LeavesTrace(tmp_path / "trace")}
    torch.save(content, tmp_path / "a.pth", _use_new_zipfile_serialization=is_zipped)
    remedy = "state_dict" if is_zipped else r"PyTorch 2\.14"
    with pytest.raises(EmdiffuseError, match=rf"a\.pth .*{remedy}"):
        READERS[reader](tmp_path / "a.pth")
    assert not (tmp_path / "trace").exists()


@pytest.mark.parametrize("reader", READERS)
def test_truncated_file_is_to_be_copied_again(reader, tmp_path):
    torch.save(WEIGHTS, tmp_path / "a.pth")
    (tmp_path / "a.pth").write_bytes((tmp_path / "a.pth").read_bytes()[:300])
    with pytest.raises(EmdiffuseError, match=r"a\.pth .*copy it again"):
        READERS[reader](tmp_path / "a.pth")


@pytest.mark.parametrize("reader", READERS)
def test_training_state_is_not_taken_for_weights(reader, tmp_path):
    torch.save(WEIGHTS | {"epoch": 3}, tmp_path / "a.pth")
    with pytest.raises(EmdiffuseError, match=r"a\.pth .*state_dict"):
        READERS[reader](tmp_path / "a.pth")
