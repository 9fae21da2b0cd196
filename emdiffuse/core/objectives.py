"""Prediction types, training targets and losses, and the conversion of networks to denoisers.

Conventions
-----------
* A network sees the variance-preserving image ``x = alpha * x0 + sigma * eps`` and its gamma, whatever it
  predicts:

  - ``epsilon``: the noise (arXiv 2006.11239); gives no estimate of x0 at gamma = 0.
  - ``flow``: ``eps - x0``, the velocity of the straight path ``(1 - t) * x0 + t * eps`` (rectified flow,
    arXiv 2209.03003). That path is the variance-preserving one, rescaled:
    ``t = sigma / (alpha + sigma)`` and ``x_flow = x / (alpha + sigma)``.
  - ``velocity``: ``alpha * eps - sigma * x0``, that of the variance-preserving path (arXiv 2202.00512).

* At gamma = 0 a flow network trained with the squared error gives the posterior mean in one evaluation.
* Images are (N, C, ...), levels are tensors of shape (N,); losses are scalars in float32.
"""

from collections.abc import Callable
from typing import Literal, get_args

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.schedules import Level, alpha_sigma

PredictionType = Literal["epsilon", "flow", "velocity"]
NetworkFunction = Callable[[Tensor, Tensor], Tensor]
Denoiser = Callable[[Tensor, Tensor], Tensor]

MIN_DIFFICULTY = 1e-3
"""Lower bound of the difficulty phi, which bounds the difficulty-aware loss from below."""


def as_denoiser(
    network: NetworkFunction, prediction: PredictionType, clip: tuple[float, float] | None = None
) -> Denoiser:
    """Turn a network into a denoiser, so that every sampler works with every prediction.

    ``network(x, gamma)`` is already bound to its condition. `clip` limits x0; the published range is (-1, 1).
    """
    _require_prediction(prediction)

    def denoise(x: Tensor, gamma: Tensor) -> Tensor:
        if prediction == "epsilon" and not bool(gamma.all()):
            raise ValueError("a network that predicts the noise has no estimate at gamma = 0; start above it")
        output = network(x, gamma.to(x.dtype)).to(x.dtype)
        alpha, sigma = alpha_sigma(gamma, x)
        if prediction == "epsilon":
            x0 = (x - sigma * output) / alpha
        elif prediction == "velocity":
            x0 = alpha * x - sigma * output
        else:
            x0 = (x - sigma * output) / (alpha + sigma)
        return x0 if clip is None else x0.clamp(*clip)

    return denoise


def training_target(prediction: PredictionType, x0: Tensor, eps: Tensor, gamma: Level = 0.0) -> Tensor:
    """Return the target of a network for the input ``q_sample(x0, gamma, eps)``."""
    _require_prediction(prediction)
    if prediction == "velocity":
        alpha, sigma = alpha_sigma(gamma, x0)
        return alpha * eps - sigma * x0
    return eps if prediction == "epsilon" else eps - x0


def split_difficulty(output: Tensor) -> tuple[Tensor, Tensor]:
    """Split the output of a network with twice the channels into its prediction and its difficulty map.

    The difficulty is a float32 softplus above `MIN_DIFFICULTY`, which cannot overflow.
    """
    prediction, raw = output.chunk(2, dim=1)
    return prediction, F.softplus(raw.float()) + MIN_DIFFICULTY


def masked_mse(output: Tensor, target: Tensor) -> Tensor:
    """Return the mean over examples of the mean squared error where `target` (N, ...) is not NaN."""
    valid = ~target.isnan()
    axes = tuple(range(1, target.ndim))
    # replace NaN before the difference, because masking it afterwards leaves a NaN gradient
    errors = (output.float() - target.nan_to_num(0.0)).square() * valid
    return (errors.sum(axes) / valid.sum(axes).clamp(min=1)).mean()


def difficulty_aware_loss(target: Tensor, output: Tensor) -> Tensor:
    """Return the difficulty-aware loss: the mean of ``|target - prediction|^2 / phi^2 + log(phi)``.

    The network predicts the difficulty of every pixel; difficult pixels have less weight. At the optimum
    phi^2 is twice the expected squared error of the pixel (Lu et al., doi 10.1038/s41467-024-49125-z).
    """
    prediction, difficulty = split_difficulty(output)
    error = (target.float() - prediction.float()) / difficulty
    return torch.mean(error.square() + difficulty.log())


def _require_prediction(prediction: str) -> None:
    if prediction not in get_args(PredictionType):
        raise ValueError(f"a network predicts 'velocity', 'epsilon' or 'flow', not {prediction!r}")
