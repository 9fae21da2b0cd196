"""Compile a network for its device with PyTorch.

Conventions
-----------
* The modes are those of `torch.compile`: ``default``; ``reduce-overhead``, which replays a call as one CUDA
  graph; ``max-autotune``, which also tries several kernels for each operation. On a CPU there are no graphs.
* The first call, and the first with another number of tiles, compiles, which takes minutes.
* The result differs from the eager network only by rounding.
"""

import torch
from torch import Tensor, nn

from emdiffuse.runtime.errors import ConfigError

RECOMPILE_LIMIT = 64
"""Number of graphs after which PyTorch stops compiling. Each number of slices in a gap between measured
slices needs its own graph, so the default of 8 is too low."""


class CompiledNetwork(nn.Module):
    """A network that is compiled when first called."""

    def __init__(self, network: nn.Module, mode: str) -> None:
        super().__init__()
        self.original = network
        self.compiled = torch.compile(network, mode=mode)
        self.uses_cuda_graphs = mode != "default"

    def forward(self, *inputs: Tensor) -> Tensor:
        """Call the network."""
        from torch._dynamo.exc import TorchDynamoException  # importing takes a second

        config = torch._dynamo.config  # whose settings apply to the calling thread alone
        config.recompile_limit = max(RECOMPILE_LIMIT, config.recompile_limit)
        if self.uses_cuda_graphs:
            torch.compiler.cudagraph_mark_step_begin()
        try:
            output: Tensor = self.compiled(*inputs)
        except TorchDynamoException as error:
            reason = next(iter(str(error).splitlines()), type(error).__name__)
            raise ConfigError(
                f"--compile: the network cannot be compiled here ({reason}); install a C++ compiler (and "
                "Triton, for a GPU), or omit --compile"
            ) from None
        # the next graph replay overwrites the same memory
        return output.clone() if self.uses_cuda_graphs else output
