"""A trained model, ready to restore: the network, its process, and the averaging of samples.

A *process* defines how a network is called to get a mean or a sample. A *batch* holds the network's input,
the *condition*: N noisy images, or the measured slices around N gaps in a volume. A result has the shape
(N, D, H, W), with D restored slices for each. A *native* network is one of emdiffuse's own architecture.

Conventions
-----------
* Images are scaled to [-1, 1]; see `core.batch` and `core.process` for batches and samples.
* The restored image is the posterior mean, in one evaluation of a native network; samples are drawn for
  texture. The uncertainty comes from the variance head, or is the spread of samples.
* Mean and standard deviation over samples are streamed: only the first and the current one are in memory.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from math import isfinite
from pathlib import Path

import torch
from torch import Tensor, nn

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import SHIPPED_FOLDER, model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import to_device
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork
from emdiffuse.core.process import NoiseSource, Process, report_evaluation
from emdiffuse.core.reverse import SAMPLE_TEMPERATURE, ReverseProcess
from emdiffuse.core.uncertainty import sample_around_mean
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.devices import device_lock, total_memory, translate_device_errors
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.compilation import CompiledNetwork
from emdiffuse.models.networks.precision import arithmetic_settings, autocast_for, dtype_for
from emdiffuse.models.processes import DirectProcess, process_of
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.threads import ThreadSafeCache

SampleNoiseSource = Callable[[int, int], Tensor]
"""``white(sample, step)`` returns standard normal noise with the shape of the restored slices."""

_MODEL_CACHE: ThreadSafeCache[RestorationModel] = ThreadSafeCache(3)


@dataclass(frozen=True)
class RestorationModel:
    """A trained network in eval mode, with its diffusion process and description.

    * memory: the total memory of its NVIDIA GPU in bytes, and 0 on other devices.
    * uncertainty: the variance head, which predicts the error of the mean, if the network has one.
    """

    network: nn.Module
    process: Process
    description: ModelDescription
    device: torch.device
    directory: Path = Path()
    precision: str = "auto"
    memory: int = 0
    uncertainty: UncertaintyNetwork | None = None

    @classmethod
    @torch.inference_mode(False)  # a denoiser may be loaded during a restoration, in inference mode
    def load(cls, directory: Path, device: str = "cpu", precision: str = "auto") -> RestorationModel:
        """Open a model written by training or `import-weights`."""
        description = read_description(directory)
        target = torch.device(device)
        with device_lock(target), translate_device_errors("choose another GPU"):
            network = load_network(directory, device)
            memory = total_memory(target)
        if description.student and not _has_student(Path(directory)):
            description = description.but(student=False)
        process = process_of(description)
        uncertainty = getattr(network, "uncertainty", None)
        return cls(network, process, description, target, directory, precision, memory, uncertainty)

    def compiled(self, mode: str) -> RestorationModel:
        """Return the model with its network compiled (see `networks.compilation`)."""
        return replace(self, network=CompiledNetwork(self.network, mode))

    def uncompiled(self) -> RestorationModel:
        """Return the model as it was before `compiled`."""
        if isinstance(self.network, CompiledNetwork):
            return replace(self, network=self.network.original)
        return self

    @property
    def uses_half_precision(self) -> bool:
        """Whether the network runs in half precision."""
        return dtype_for(self.device, self.precision) is not torch.float32

    @property
    def working_device(self) -> torch.device:
        """The device that prepares the model's inputs and receives its results."""
        return torch.device("cpu") if self.device.type == "mps" else self.device

    @torch.inference_mode()
    def call(self, network: Callable[[Tensor], Tensor], inputs: Tensor) -> Tensor:
        """Run another network that is on the model's device, in the model's precision; return float32."""
        with self._inference_context():
            result = network(to_device(inputs, self.device)).float()
            self._require_finite(result)
            return result.to(self.working_device)

    @torch.inference_mode()
    def restore(
        self, batch: Batch, sampler: Sampler, white: SampleNoiseSource, mean: Tensor | None = None
    ) -> tuple[Tensor, Tensor]:
        """Return the restored slices and their uncertainty, a standard deviation, each (N, D, H, W).

        * batch: the condition; H and W are multiples of the network's stride.
        * sampler: resolved settings, like those of a plan (`ModelDescription.resolve`).
        * white: ``white(sample, step)`` returns standard normal noise (N, D, H, W).
        * mean: if given, it is used instead of the network's mean.

        The result is the mean, plus the fraction `sampler.texture` of the first sample's deviation from it.
        Raises `ModelError` if the output is not finite.
        """
        with self._inference_context():
            mean = mean if mean is None else to_device(mean, self.device)
            restored, deviation = self._restore(batch.to(self.device), sampler, white, mean)
            return restored.to(self.working_device), deviation.to(self.working_device)

    @contextmanager
    def _inference_context(self) -> Iterator[None]:
        autocast, _ = autocast_for(self.device, self.precision)
        with (
            translate_device_errors(),
            arithmetic_settings(self.device, self.precision, reproducible=True),
            autocast,
        ):
            yield

    def _restore(
        self, batch: Batch, sampler: Sampler, white: SampleNoiseSource, mean: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        """Do the work of `restore`, with all tensors on the model's device."""
        # Start from the posterior mean, sharpened if requested, and an uncertainty of zero.
        if mean is None and self.description.gives_mean(sampler):
            mean = self._mean(batch)
        restored = mean
        deviation = torch.zeros((), device=self.device).expand(batch.shape)
        if sampler.sharpen:
            restored = self._draw(batch, sampler, mean, partial(white, 0), sharpen=True)

        # Draw samples, for the texture and for their spread.
        if samples := self.description.samples_drawn(sampler):
            drawn = (self._draw(batch, sampler, mean, partial(white, number)) for number in range(samples))
            first, average, deviation = _sample_statistics(drawn)
            if self.description.has_reverse_process:
                # This process draws samples with a scaled spread, so undo that scaling.
                deviation = deviation / SAMPLE_TEMPERATURE
            restored = average if restored is None else restored
            if sampler.texture:
                restored = torch.lerp(restored, first, sampler.texture)
        assert restored is not None
        if sampler.uncertainty:
            assert self.uncertainty is not None and mean is not None
            deviation = self.uncertainty.deviation(batch, mean)
        self._require_finite(restored + deviation if samples or sampler.uncertainty else restored)
        return restored, deviation

    def _require_finite(self, values: Tensor) -> None:
        if not isfinite(values.sum()):
            raise ModelError(
                f"{self.directory}: the network returns NaN or infinity; its weights are damaged, or "
                "its training diverged; use another copy, or train again at a lower learning rate",
                self.directory,
            )

    def _draw(
        self, batch: Batch, sampler: Sampler, mean: Tensor | None, white: NoiseSource, sharpen: bool = False
    ) -> Tensor:
        """Return a sample, or the sharpened mean."""
        if self.description.draws_residuals:
            assert self.uncertainty is not None and mean is not None
            if isinstance(self.process, ReverseProcess):
                deviation = self.uncertainty.deviation(batch, mean)
                noise = None if sharpen else white
                return self.process.run_later_steps(
                    self.network, batch.condition, mean, deviation, sampler, noise
                )
            time = sampler.sharpen if sharpen else 1.0  # the noise level to start from; 1 is pure noise
            return sample_around_mean(self.uncertainty, batch, mean, sampler, white, time)
        if sharpen:
            assert isinstance(self.process, NativeProcess) and mean is not None
            return self.process.sharpen(self.network, batch, sampler, mean, white).float()
        return self.process.sample(self.network, batch, sampler, white).float()

    def _mean(self, batch: Batch) -> Tensor:
        """Return the posterior mean in one evaluation."""
        assert isinstance(self.process, NativeProcess | DirectProcess)
        mean = self.process.mean(self.network, batch).float()
        report_evaluation()
        return mean


def load_cached_model(
    folder: Path, device: str, precision: str = "auto", identity: str = ""
) -> RestorationModel:
    """Load a model once per process; a folder whose model may change needs its hash as `identity`."""
    load = partial(RestorationModel.load, folder, device, precision)
    return _MODEL_CACHE.get((folder, device, precision, identity), load)


def _sample_statistics(samples: Iterator[Tensor]) -> tuple[Tensor, Tensor, Tensor]:
    """Return the first sample, and the mean and standard deviation of all (Welford's method)."""
    first = mean = next(samples)
    squares = torch.zeros_like(first)
    count = 1
    for count, values in enumerate(samples, 2):
        delta = values - mean
        mean = mean + delta / count
        squares = squares + delta * (values - mean)
    return first, mean, (squares / max(count - 1, 1)).sqrt()


def blend_with_scan(
    scan: Tensor, restored: Tensor, deviation: Tensor, weight: float, predicted: bool
) -> tuple[Tensor, Tensor]:
    """Return an image that is restored only in part, and its `uncertainty_of_blend`."""
    if weight == 1:
        return restored, deviation
    deviation = uncertainty_of_blend(deviation, scan - restored, weight, predicted)
    return torch.lerp(scan, restored, weight), deviation


def uncertainty_of_blend(
    deviation: Tensor, removed: Tensor, weight: float | Tensor, predicted: bool
) -> Tensor:
    """Return the uncertainty of an image that is restored only in part.

    * deviation: the uncertainty of the fully restored image.
    * removed: the scan minus that image.
    * weight: from 0 (the scan) to 1 (fully restored).
    * predicted: whether the uncertainty is a predicted error, which grows by the noise that is put back.
      Otherwise it is the spread of samples, which shrinks.
    """
    return torch.hypot(deviation, (1 - weight) * removed) if predicted else deviation * weight


def _has_student(folder: Path) -> bool:
    """Return whether the student network may stand in for the denoiser in a folder.

    The student (`neighbours.student`) is a small network for stacks. It may replace only a denoiser that has
    the weights of the shipped one.
    """
    if folder.is_relative_to(SHIPPED_FOLDER):
        return True
    return have_same_weights(folder, model_folder("emdiffuse-n"), ignored=UNCERTAINTY_PREFIX)
