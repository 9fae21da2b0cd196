"""The wrapper of a compiled network, with a substitute for PyTorch's compiler."""

import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

from emdiffuse.models.networks import compilation
from emdiffuse.models.networks.compilation import CompiledNetwork
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture
def compiler(monkeypatch):
    substitute = Mock()
    substitute._dynamo.config.recompile_limit = 8
    substitute.compile.side_effect = lambda network, mode: network
    monkeypatch.setattr(compilation, "torch", substitute)
    monkeypatch.setitem(sys.modules, "torch._dynamo.exc", SimpleNamespace(TorchDynamoException=OSError))
    return substitute


@pytest.mark.parametrize(("mode", "replays"), [("default", False), ("reduce-overhead", True)])
def test_output_of_a_replayed_graph_is_copied(compiler, mode, replays):
    x = torch.ones(2)
    output = CompiledNetwork(torch.nn.Identity(), mode)(x)
    assert output.equal(x) and (output is not x) == replays
    assert compiler.compiler.cudagraph_mark_step_begin.called == replays


def test_failed_compilation_gives_its_first_line_and_a_remedy(compiler):
    network = CompiledNetwork(Mock(side_effect=OSError("no compiler\nmore")), "default")
    with pytest.raises(ConfigError, match=r"cannot be compiled here \(no compiler\); install"):
        network(torch.ones(2))
