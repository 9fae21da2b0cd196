"""The processes of a distributed training run, and their communication.

Conventions
-----------
* There is one process per GPU (NCCL), or several on CPUs (gloo). They find each other by torchrun's
  environment variables ``RANK``, ``WORLD_SIZE``, ``LOCAL_RANK``, ``MASTER_ADDR`` and ``MASTER_PORT``; without
  these there is one process.
* A process reads only its part of a batch (`feed`). N processes give the same result as one, up to rounding.
* Only the first process validates, saves and reports progress; its clock counts for all.
* A process that fails leaves without waiting for the others, and whatever started them ends them.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta

import numpy as np
import torch
import torch.distributed as dist
from numpy.typing import NDArray
from torch import Tensor, nn

from emdiffuse.core.devices import to_device
from emdiffuse.models.devices import resolve_device, upload, usable_gpus
from emdiffuse.runtime.errors import ConfigError, LaunchError
from emdiffuse.runtime.interruption import Interrupted

PEER_TIMEOUT = timedelta(hours=1)
"""Time that the others wait for the first process, which may be validating."""
_BACKEND = re.compile("nccl|gloo", re.IGNORECASE)
_PEER_ENDED = re.compile(r"Connection (closed|reset) by|Broken pipe|remote process exited|ncclRemoteError")


class LostProcess(LaunchError):
    """The consequence of another process's end, or of a broken connection to it."""


@dataclass(frozen=True)
class ProcessRank:
    """One process of a training run: its device, its rank, and the number of processes."""

    device: torch.device
    rank: int = 0
    size: int = 1

    @property
    def first(self) -> bool:
        """Whether this process validates and saves."""
        return self.rank == 0

    def part(self, batch: int) -> NDArray[np.int64]:
        """Return this process's rows of a batch: every size-th, which mixes kinds of examples.

        If there are more processes than rows, several compute the same row.
        """
        return np.arange(self.rank % batch, batch, self.size)

    def weight(self, batch: int) -> float:
        """Return the factor of this process's loss with which the mean of all is the loss of the batch."""
        copies = len(range(self.rank % batch, self.size, batch))
        return len(self.part(batch)) * self.size / (batch * copies)

    def broadcast_weights(self, network: nn.Module) -> None:
        """Give all processes the weights of the first."""
        if self.size <= 1:
            return
        for values in (*network.parameters(), *network.buffers()):
            shared = values.detach().contiguous()
            dist.broadcast(shared, src=0)
            values.detach().copy_(shared)

    def average_gradients(self, network: nn.Module) -> None:
        """Average the gradients over all processes; a weight that none of them used gets no gradient.

        Unlike `DistributedDataParallel`, this exchanges nothing during a backward pass, so a process that
        runs out of memory can repeat its pass alone.
        """
        if self.size == 1:
            return
        weights = list(network.parameters())
        used = [weight.grad is not None for weight in weights]
        gradients = [torch.zeros_like(weight) if weight.grad is None else weight.grad for weight in weights]
        # One exchange averages all gradients, and also the flags that say which weights were used.
        flags = upload(np.array(used, np.float32), self.device)
        flat = torch.cat([*(gradient.flatten() for gradient in gradients), flags])
        dist.all_reduce(flat.div_(self.size))
        *means, mean_flags = flat.split([*(weight.numel() for weight in weights), len(used)])
        if not all(used):  # reading the flags synchronises with the GPU, so do it only if necessary
            used = mean_flags.bool().tolist()
        for weight, gradient, mean, is_used in zip(weights, gradients, means, used, strict=True):
            weight.grad = gradient.copy_(mean.view_as(weight)) if is_used else None

    def gather(self, *values: float | Tensor) -> list[list[float]]:
        """Return the values of each process, in order of rank; this synchronises once with a GPU."""
        if self.size == 1:
            return [[float(value) for value in values]]
        local = torch.stack([to_device(torch.as_tensor(v, dtype=torch.float64), self.device) for v in values])
        gathered = [torch.empty_like(local) for _ in range(self.size)]
        dist.all_gather(gathered, local)
        return torch.stack(gathered).tolist()

    def wait(self) -> None:
        """Wait until every process has arrived."""
        self.gather(0)


@contextmanager
def process_group(device: str) -> Iterator[ProcessRank]:
    """Join the process group; unless `device` names one GPU, each process uses its own."""
    size = int(os.environ.get("WORLD_SIZE", 1))
    rank = int(os.environ.get("RANK", 0))
    if size > 1 and device.lower() in ("auto", "gpu", "cuda") and (usable := usable_gpus()):
        local_rank = int(os.environ.get("LOCAL_RANK", rank))
        if local_rank >= len(usable):
            raise ConfigError(f"{local_rank + 1} processes on a machine with {len(usable)} GPUs")
        device = f"cuda:{usable[local_rank]}"
    device_name = resolve_device(device)
    ranks = ProcessRank(torch.device(device_name), rank if size > 1 else 0, size)
    if device_name.startswith("cuda:"):  # otherwise pinned memory and NCCL also occupy GPU 0
        torch.cuda.set_device(ranks.device)
    if size == 1:
        yield ranks
        return
    # With NCCL, `destroy_process_group` waits for all processes, so it is called only where all of them stop.
    with _translate_communication_errors(ranks):
        dist.init_process_group("nccl" if ranks.device.type == "cuda" else "gloo", timeout=PEER_TIMEOUT)
        try:
            yield ranks
        except Interrupted:
            dist.destroy_process_group()
            raise
        dist.destroy_process_group()


@contextmanager
def _translate_communication_errors(ranks: ProcessRank) -> Iterator[None]:
    """Turn a failure of NCCL, of gloo or of the rendezvous into a `LaunchError` that quotes it."""
    try:
        yield
    except RuntimeError as error:
        text = " ".join(str(error).split())
        process = f"process {ranks.rank + 1} of {ranks.size}"
        if not isinstance(error, dist.DistError) and not _BACKEND.search(text):
            raise
        if _PEER_ENDED.search(text):
            raise LostProcess(f'{process} lost its connection to another one: "{text}"') from error
        details = "set NCCL_DEBUG=INFO for details" if "nccl" in text.lower() else "check the network"
        raise LaunchError(
            f'{process} cannot exchange data with the others: "{text}"; {details}, or train in one process'
        ) from error
