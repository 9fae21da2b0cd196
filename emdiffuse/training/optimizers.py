"""The update step of all our networks, and its optimizers: AdamW, and Muon for convolutions.

Muon turns the averaged gradient of a convolution, as a matrix, into the nearest one whose rows are orthogonal
and equally long, so that rare directions are learned as fast as frequent ones (Jordan et al. 2024,
kellerjordan.github.io/posts/muon). The size of an update is like that of AdamW (Liu et al. 2025, arXiv
2502.16982), so learning rates mean the same.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor, nn

from emdiffuse.config import Training
from emdiffuse.models.networks.precision import arithmetic_settings

MAX_GRADIENT_NORM = 1.0
"""Norm to which gradients are clipped."""
MOMENTUM = 0.95
"""Decay per step of Muon's average of the gradients."""
UPDATE_RMS = 0.2
"""Root mean square of an update, in units of the learning rate: that of AdamW."""
NEWTON_SCHULZ_COEFFICIENTS = ((3.4445, -4.7750, 2.0315),) * 5
"""Coefficients of the Newton-Schulz iteration."""


def learning_rate(training: Training, step: int, fraction: float) -> float:
    """Return the learning rate with warm-up and cosine decay; `fraction` is the progress, from 0 to 1."""
    warmup_factor = min(1.0, (step + 1) / max(training.warmup, 1))
    decay_factor = 0.01 + 0.99 * 0.5 * (1 + math.cos(math.pi * fraction))  # falls from 1 to 0.01
    return training.learning_rate * warmup_factor * decay_factor


def optimizer_step(
    network: nn.Module,
    optimizer: torch.optim.Optimizer,
    rate: float,
    scaler: torch.amp.GradScaler | None = None,
) -> None:
    """Clip the gradients of a network, and take one step; `scaler` is the one that scaled the loss."""
    scaler = scaler or torch.amp.GradScaler(enabled=False)
    for group in optimizer.param_groups:
        group["lr"] = rate
    scaler.unscale_(optimizer)
    nn.utils.clip_grad_norm_(network.parameters(), MAX_GRADIENT_NORM)
    scaler.step(optimizer)
    scaler.update()


@torch.no_grad()
def update_average(average: nn.Module, network: nn.Module, decay: float, step: int) -> None:
    """Update the moving average of a network's weights, which follows them closely in the first steps."""
    decay = min(decay, (1 + step) / (10 + step))
    torch._foreach_lerp_([*average.parameters()], [*network.parameters()], 1 - decay)
    for copy, buffer in zip(average.buffers(), network.buffers(), strict=True):
        copy.copy_(buffer)  # such as the running statistics of batch normalisation


def new_optimizer(network: nn.Module, training: Training) -> torch.optim.Optimizer:
    """Create the optimizer that the training settings name."""
    if training.optimizer == "muon":
        return Muon(network.parameters(), training.learning_rate, training.weight_decay)
    return torch.optim.AdamW(network.parameters(), training.learning_rate, weight_decay=training.weight_decay)


class Muon(torch.optim.AdamW):
    """Muon for convolutions with many channels, AdamW for all other weights.

    The group key "turned", which checkpoints store, marks the weights with orthogonalised updates.
    """

    def __init__(
        self, parameters: Iterable[nn.Parameter], learning_rate: float, weight_decay: float = 0.0
    ) -> None:
        weights = list(parameters)
        # Convolution kernels with more than four input and output channels.
        large = [p for p in weights if p.ndim > 2 and min(p.shape[:2]) > 4]
        large_ids = {id(weight) for weight in large}
        groups = [
            {"params": [p for p in weights if id(p) not in large_ids], "turned": False},
            {"params": large, "turned": True},
        ]
        nonempty_groups = [group for group in groups if group["params"]]
        super().__init__(nonempty_groups, learning_rate, betas=(0.9, 0.98), weight_decay=weight_decay)

    @torch.no_grad()
    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Take a step."""
        groups = self.param_groups
        for group in (group for group in groups if group["turned"]):
            by_shape = defaultdict(list)  # weights of one shape are updated together, to launch fewer kernels
            for weight in group["params"]:
                if weight.grad is not None:
                    by_shape[weight.shape].append(weight)
            for weights in by_shape.values():
                self._step_together(weights, group["lr"], group["weight_decay"])
        # Let AdamW update only the other weights.
        self.param_groups = [group for group in groups if not group["turned"]]
        try:
            return super().step(closure)
        finally:
            self.param_groups = groups

    def _step_together(self, weights: list[Any], rate: float, decay: float) -> None:
        """Update weights of one shape."""
        for weight in weights:
            if not self.state[weight]:  # AdamW looks for a step in a saved state
                self.state[weight].update(average=torch.zeros_like(weight), step=torch.zeros(()))
        # Orthogonalise the Nesterov momentum, and apply it with decoupled weight decay.
        averages = [self.state[w]["average"] for w in weights]
        gradients = [w.grad for w in weights]
        torch._foreach_lerp_(averages, gradients, 1 - MOMENTUM)
        updates = orthogonalise(torch.stack(torch._foreach_lerp(gradients, averages, MOMENTUM)))
        # A semi-orthogonal matrix has a root mean square of 1 / sqrt(its longer side), which is undone here.
        rows = len(weights[0])
        columns = weights[0][0].numel()
        longer_side = max(rows, columns)
        torch._foreach_mul_(weights, 1 - rate * decay)
        torch._foreach_add_(weights, list(updates), alpha=-rate * UPDATE_RMS * longer_side**0.5)


def orthogonalise(gradients: Tensor) -> Tensor:
    """Approximate the semi-orthogonal matrix nearest to each of N gradients (N, C, ...), in their shape.

    The Newton-Schulz iteration acts on the Gram matrix, which is small, but too ill-conditioned for TF32.
    """
    matrix = gradients.flatten(2).float()
    is_tall = matrix.shape[1] > matrix.shape[2]
    matrix = matrix.mT if is_tall else matrix
    matrix = matrix / (torch.linalg.matrix_norm(matrix, keepdim=True) + 1e-12)
    with arithmetic_settings(matrix.device):
        gram = matrix @ matrix.mT
        identity = torch.eye(matrix.shape[1], device=matrix.device)
        result = identity
        # Each iteration multiplies the matrix by a * I + b * gram + c * gram @ gram. These factors are
        # collected in `result`, and applied to the large matrix only once.
        for a, b, c in NEWTON_SCHULZ_COEFFICIENTS:
            factor = torch.baddbmm(gram, gram, gram, beta=b, alpha=c).add_(identity, alpha=a)
            result = factor @ result
            gram = factor @ gram @ factor
        matrix = result @ matrix
    return (matrix.mT if is_tall else matrix).reshape(gradients.shape).to(gradients.dtype)
