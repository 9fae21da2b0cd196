"""The description of a model, ``model.json``: read and validated without loading a network.

Terms:

* A *native* network gives the posterior mean in one evaluation. The *published* networks, those of the
  EMDiffuse paper, can only draw samples. A *shipped* model is one that comes with the package.
* A *gap* is the space between two measured slices, which a volume model fills. The anisotropy *factor* is the
  slice spacing divided by the pixel size.
* A `Sampler` holds the user's settings for running a model. It is *resolved* once the model's defaults are
  filled in. Its `texture` is the fraction of a sample's deviation from the mean that is added to the mean.

Conventions
-----------
* A model is a folder with ``model.safetensors`` (the weights) and ``model.json`` (the description: everything
  needed to rebuild and run the network). `models.networks.weights` writes them.
* A long list of training files is kept beside it, in ``sources.json``, which is read only where it is needed:
  see `training_sources`.
* The description is checked as strictly as the configuration, including sizes, before anything is allocated:
  an edited or foreign file is refused in one sentence.
* The kind of network is determined only from the description (`ModelDescription.native`).
* A field that is declared with `added_field` is written and hashed only if it differs from its default.
"""

import difflib
import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from fractions import Fraction
from functools import cache, lru_cache
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import Field, JsonValue, model_validator

from emdiffuse.config import MAXIMUM_FACTOR, MINIMUM_FACTOR, Sampler
from emdiffuse.config.settings import Record, added_field, parse_record
from emdiffuse.config.shipped import SHIPPED_TASKS, shipped_checksum, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.models.specs import LinearSpec, NativeSpec, NetworkSpec, PluginSpec, has_direct_mean
from emdiffuse.models.unfinished import unfinished_training_message
from emdiffuse.runtime.errors import ConfigError, ModelError
from emdiffuse.runtime.files.disks import read_regular_file
from emdiffuse.runtime.paths import PathLike
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.provenance import Provenance, SourceFile, file_sha256, stage_provenance

WEIGHTS_FILE = "model.safetensors"
DESCRIPTION_FILE = "model.json"
SOURCES_FILE = "sources.json"
MAX_INLINE_SOURCES = 100
"""Number of training files that are listed in ``model.json``."""


class Schedule(Record):
    """Training noise levels of a network: `core.schedules.linear_gammas`."""

    name: Literal["linear"] = "linear"
    beta_start: float = Field(gt=0, lt=1)
    beta_end: float = Field(gt=0, lt=1)
    steps: int = Field(ge=1)


PUBLISHED_SCHEDULE = Schedule(beta_start=1e-6, beta_end=1e-2, steps=2000)
"""Training levels of the published networks."""


class Objective(Record):
    """The prediction of a network, for other programs; emdiffuse derives it from the architecture."""

    prediction: Literal["epsilon", "flow"]
    schedule: Schedule | None = None
    clip: tuple[float, float] | None = None


class DefaultSampler(Record):
    """Default sampler of a model."""

    name: Literal["ddpm", "ddim", "dpm++", "unipc", "heun"]
    steps: int = Field(ge=1, le=100_000)


PUBLISHED_SAMPLER = DefaultSampler(name="ddim", steps=8)
"""Default sampler of published networks: the fewest network evaluations that matched their own process in
every metric (``benchmarks/README.md``)."""


TRAINING_RANGE_TOLERANCE = 2.0
"""Factor by which pixel size or noise may leave the training range before the user is warned."""
INPUT_NOISE_TOLERANCE = 1.3
"""The corresponding factor for `ModelDescription.input_noise`, which is a narrow range."""

NO_CLEAR_WIN = "not clearly better"
"""How the stored verdict of a training begins if it has neither won nor lost against the shipped model."""

CURRENT_REVISION = 2
"""The `ModelDescription.revision` of new models."""

UNHASHED_KEYS = {"format", "name", "factors", "objective", "sampler", "training", "augmentation", "sources"}
UNHASHED_KEYS |= {"emdiffuse", "made", "pixels", "noise", "input_noise", "shortfall"}
"""Keys that are left out of a model's hash, because they do not affect the restored voxels. The default
sampler is among them, as each restoration records the sampler that it uses."""


class ModelDescription(Record):
    """Everything needed to rebuild and run a model, and its provenance.

    * factors: anisotropy factors that it was trained for; empty if unknown.
    * learned_from: set for self-supervised models, which give the mean and draw no samples.
    * objective, training, augmentation, emdiffuse: for information.
    * pixels: smallest and largest pixel size of the training images, in nanometers.
    * noise: noise of the training slices relative to their contrast; volume models only.
    * input_noise: for a model of one kind of scan, the range of its noise along y, and that along x.
    * shortfall: how many dB worse it was than the shipped model on its held-out data; 0 if unclear.
    * corrects_slices: whether a volume model was trained on disturbed slices; see `corrections.trust`.
    * prefers_dark_membranes: whether slices with bright membranes are inverted for a volume model.
    * helps_in_narrow_gaps: whether it improves on interpolation even in gaps of less than two pixels.
    * keeps_texture: whether super-resolution gets the tighter bound of `corrections.dense_tissue`. That would
      undo the deblurring that real pairs teach, so users' own models have the ordinary one.
    * neighbours: whether stacks are denoised with their neighbouring slices by default.
    * student: whether `neighbours.student` does that, instead of this network and `neighbours.fusion`.
    * knows_resampling: has no effect, but is part of the hash of the models that state it.
    * untrained_sampler: whether the native network learned only the mean, and draws no samples itself.
    * published_range: whether it sees intensities as the authors scale them; see `needs_published_range`.
    * zoom: the magnification of a super-resolution model, unless it is 2.
    * denoiser, revision: parts of the hash that identifies a model in results; they have no effect on voxels.
    * sources: raw training files; only the first of a long list, which `training_sources` returns whole.
    * made: provenance; None for models of earlier versions.
    """

    written_as = "model"
    format: Literal["emdiffuse-model"] = "emdiffuse-model"
    name: str | None = None
    task: Literal["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"]
    factors: tuple[Annotated[int, Field(ge=1, le=MAXIMUM_FACTOR)], ...] = ()
    network: NetworkSpec
    learned_from: Literal["hidden pixels", "second scan"] | None = None
    objective: Objective | None = None
    sampler: DefaultSampler = PUBLISHED_SAMPLER
    training: dict[str, JsonValue] | None = None
    augmentation: dict[str, JsonValue] | None = None
    sources: tuple[SourceFile, ...] = ()
    emdiffuse: str | None = None
    made: Provenance | None = None
    pixels: tuple[float, float] | None = added_field(None)
    noise: float | None = added_field(None)
    input_noise: tuple[tuple[float, float], tuple[float, float]] | None = added_field(None)
    shortfall: float | None = added_field(None)
    denoiser: str = added_field("emdiffuse-n@2")
    corrects_slices: bool = added_field(False)
    prefers_dark_membranes: bool = added_field(False)
    helps_in_narrow_gaps: bool = added_field(False)
    keeps_texture: bool = added_field(False)
    neighbours: bool = added_field(False)
    student: bool = added_field(False)
    knows_resampling: bool = added_field(False)
    untrained_sampler: bool = added_field(False)
    revision: int = added_field(0, ge=0, le=CURRENT_REVISION)
    zoom: Literal[3, 4] | None = added_field(None)
    published_range: bool = added_field(False)

    @model_validator(mode="after")
    def _check_consistency(self) -> ModelDescription:
        if not self.network.fits(self.fills_gaps):
            raise ValueError(f"`network` does not match the images of {self.task}")
        if self.zoom and self.task != "emdiffuse-r":
            raise ValueError("`zoom` is for emdiffuse-r")
        if self.published_range and self.native:
            raise ValueError("`published_range` is for the published network")
        if self.learned_from and not (self.native and self.task == "emdiffuse-n"):
            raise ValueError("`learned_from` is for native networks of emdiffuse-n")
        if (self.learned_from == "hidden pixels") != (getattr(self.network, "blind_spot", None) is not None):
            raise ValueError(
                "`network.blind_spot` is required for, and only for, networks that learned from hidden pixels"
            )
        has_weights = not isinstance(self.network, LinearSpec)
        if has_weights and self.native and self.fills_gaps and not self.factors:
            raise ValueError(
                "`factors` is missing: give the anisotropy factors that the model was trained for"
            )
        return self

    @property
    def scale(self) -> int:
        """Output pixels per input pixel, along y and x."""
        return self.zoom or TASKS[self.task].scale

    @property
    def native(self) -> bool:
        """Whether the network gives the posterior mean in one evaluation."""
        return has_direct_mean(self.network)

    @property
    def needs_published_range(self) -> bool:
        """Whether the network was trained in the authors' range (`stores.intensity.to_published_range`).

        Checkpoints that were imported before version 0.5.0 lack the key, but only they state a schedule.
        """
        is_imported = self.objective is not None and self.objective.schedule is not None
        return self.published_range or is_imported

    @property
    def fills_gaps(self) -> bool:
        """Whether the model computes the slices between the measured ones."""
        return TASKS[self.task].volumetric

    @property
    def denoises_images(self) -> bool:
        """Whether the model gives the posterior mean of a single noisy image."""
        return self.task == "emdiffuse-n" and self.native and not self.context

    @property
    def replaces_denoiser(self) -> bool:
        """Whether the model can take the place of the shipped denoiser in every step, also on stacks."""
        return self.denoises_images and not self.learned_from

    @property
    def usage_option(self) -> str:
        """The option that uses the model in place of the shipped one, with the same steps."""
        return "--denoiser" if self.replaces_denoiser else "--model"

    @property
    def prefers_scans_along_rows(self) -> bool:
        """Whether slices that were scanned along columns are transposed for this model.

        They are not for a denoiser that was trained on a lab's own scans, in their own direction.
        """
        if self.fills_gaps:
            return self.corrects_slices
        return self.denoises_images and not self._is_trained_on_recorded_scans

    @property
    def _is_trained_on_recorded_scans(self) -> bool:
        """Whether a denoiser was trained on the noise of recorded scans, in their own direction."""
        if self.input_noise or self.learned_from:
            return True
        # Not every such model has recorded its `input_noise`, so look at the settings of its training: it
        # was trained on recorded scans if the images were never transposed, and no noise was simulated.
        training: dict[str, Any] = self.made.settings if self.made else {}
        augmentation = training.get("augmentation", {})
        has_simulated_noise = "examples" in training or "scan_noise" in augmentation
        return augmentation.get("transposition") is False and not has_simulated_noise

    def discounts_noisy_slices(self, denoising_step: bool) -> bool:
        """Return whether noisy thick slices constrain the result less than clean ones."""
        return self.corrects_slices or denoising_step

    def interpolates(self, factor: Fraction | float, sampler: Sampler) -> bool:
        """Return whether the gaps are so narrow that interpolation is used, alone or with the network.

        Interpolation is not used if the sampler asks for texture or sharpening.
        """
        exact = Fraction(factor).limit_denominator(1000)
        wants_texture = bool(sampler.texture or sampler.sharpen)
        return exact < MINIMUM_FACTOR and not self.is_trained_for(exact) and not wants_texture

    @property
    def has_variance(self) -> bool:
        """Whether the model predicts the variance of its error, and so gives a map without samples."""
        return isinstance(self.network, NativeSpec) and self.network.uncertainty

    @property
    def sees_removed(self) -> bool:
        """Whether the model was trained on denoised slices, and also sees what the denoiser removed."""
        return isinstance(self.network, NativeSpec) and self.network.sees_removed

    @property
    def draws_residuals(self) -> bool:
        """Whether samples are drawn around the mean, and scaled by the predicted variance."""
        return self.has_variance and not self.fills_gaps

    @property
    def has_reverse_process(self) -> bool:
        """Whether the mean network sharpens and draws samples itself; see `core.reverse`."""
        return isinstance(self.network, NativeSpec) and self.network.reverse_process

    @property
    def mean_only(self) -> bool:
        """Whether the model cannot draw samples."""
        is_deterministic = isinstance(self.network, PluginSpec | LinearSpec)
        lacks_sampler = self.untrained_sampler and not self.draws_residuals
        return is_deterministic or lacks_sampler or bool(self.learned_from)

    @property
    def context(self) -> int:
        """Number of neighbouring slices on each side that the network gets with an image."""
        return 1 if isinstance(self.network, NativeSpec) and self.network.conditions == 3 else 0

    def resolve(self, sampler: Sampler) -> Sampler:
        """Fill in the defaults of a sampler's settings: whether samples are drawn, and how.

        A native model gives the posterior mean in one evaluation, unless samples are requested.
        """
        self._require_supported(sampler)
        name = sampler.name or self.sampler.name
        if self.has_reverse_process:  # such a model has only one sampling method
            name = self.sampler.name
        steps = sampler.steps or self._default_steps(sampler, name)
        texture = self._texture_fraction(sampler, steps)
        if self.has_reverse_process and not self.shows_sample(sampler):
            # The image is the mean, and the spread of samples is scaled to the predicted error in any case.
            steps = min(steps, self.sampler.steps)
        resolved = sampler.but(name=name, steps=steps, texture=texture)
        if self.native and steps == 1:  # samples would not differ
            resolved = resolved.but(samples=1)
        if sampler.samples > 1:  # their spread is the uncertainty
            resolved = resolved.but(uncertainty=False)
        # Empty regions, such as resin, are only marked if the result is a smooth mean. Otherwise they get the
        # plain estimate, which is an interpolation or average without generated detail.
        if sampler.empty is None:
            has_grain = bool(texture or sampler.sharpen)
            is_smooth = self.native and not self.fills_gaps and not has_grain
            resolved = resolved.but(empty="mark" if is_smooth else "plain")
        return resolved

    def _require_supported(self, sampler: Sampler) -> None:
        """Refuse sampler settings that this model does not support."""
        if self.mean_only and sampler.draws:
            raise ConfigError(
                f"sampler: {self.name or 'this model'} {self._mean_only_reason}, so it gives the mean "
                "and draws no samples; remove `samples`, `steps`, `texture` and `sharpen`"
            )
        if sampler.uncertainty and sampler.samples == 1:
            self.require_variance()
        if sampler.sharpen and not self.native:
            raise ConfigError(
                f"sampler.sharpen: {self.name or 'this model'} is a published network, which does not give "
                "the mean directly; use `texture`"
            )

    @property
    def _mean_only_reason(self) -> str:
        if isinstance(self.network, LinearSpec):
            return "only interpolates"
        if self.untrained_sampler:
            return "was trained with `mean_share: 1`"
        if self.learned_from:
            return "learned from noisy images alone"
        return "has a plug-in network"

    def _default_steps(self, sampler: Sampler, method: str) -> int:
        """Return the default number of steps of a sampling method; the mean of a native model takes one."""
        wants_samples = sampler.samples > 1 or bool(sampler.texture or sampler.sharpen)
        if self.native and not wants_samples:
            return 1
        return TASKS[self.task].published_steps if method == "ddpm" else self.sampler.steps

    def _texture_fraction(self, sampler: Sampler, steps: int) -> float:
        """Return the fraction of a sample's deviation from the mean that is added to the result."""
        sample_is_mean = steps == 1 if self.native else sampler.samples == 1
        if sample_is_mean:
            return 0.0
        if sampler.texture is not None:
            return sampler.texture
        # A user who sets only the steps of a native model wants to see the sample.
        wants_the_sample = self.native and sampler.samples == 1 and not sampler.sharpen
        return 1.0 if wants_the_sample else 0.0

    def shows_sample(self, sampler: Sampler) -> bool:
        """Return whether sampling changes the image, which is otherwise the mean of a native network."""
        steps = sampler.steps or self._default_steps(sampler, self.sampler.name)
        return not self.native or bool(sampler.sharpen or self._texture_fraction(sampler, steps))

    def require_variance(self) -> None:
        """Refuse a request for uncertainty without samples, unless the model has a variance head."""
        if not self.has_variance:
            remedy = "use another model" if self.mean_only else "set `samples` to 2 or more for their spread"
            raise ConfigError(f"`uncertainty`: {self.name or 'this model'} has no variance head; {remedy}")

    def gives_mean(self, resolved: Sampler) -> bool:
        """Return whether the one-evaluation posterior mean is computed."""
        needs_mean = resolved.texture != 1 or resolved.uncertainty or self.draws_residuals
        return self.native and needs_mean

    def samples_drawn(self, resolved: Sampler) -> int:
        """Return the number of samples drawn: none if only the mean of a native network is requested."""
        mean_only = self.native and resolved.samples == 1 and not resolved.texture
        return 0 if mean_only else resolved.samples

    def calls(self, sampler: Sampler) -> int:
        """Return the number of network evaluations per tile."""
        resolved = self.resolve(sampler)
        sampler_runs = self.samples_drawn(resolved) + bool(resolved.sharpen)  # sharpening takes one run
        sampling_calls = _evaluations_per_sample(resolved) * sampler_runs
        mean_calls = 1 if self.gives_mean(resolved) else 0
        return sampling_calls + mean_calls

    def estimator(self, sampler: Sampler) -> str:
        """Describe the estimate that a sampler produces, for reports and metadata."""
        sampler = self.resolve(sampler)
        if isinstance(self.network, LinearSpec):
            return "linear interpolation of the measured slices"

        # Results that consist of samples.
        method = "reverse process from the scan" if self.has_reverse_process else sampler.name
        cost = f"{plural(_evaluations_per_sample(sampler), 'network evaluation')} ({method})"
        samples = f"{sampler.samples} samples" if sampler.samples > 1 else "one sample"
        if not self.native:
            texture = f", plus {sampler.texture:g} of the texture of the first" if sampler.texture else ""
            mean = f"mean of {samples}" if sampler.samples > 1 else samples
            return f"{mean} of {cost}{texture}"
        if sampler.texture == 1:
            return f"first of {samples} of {cost}" if sampler.samples > 1 else f"one sample of {cost}"

        # Results that are based on the posterior mean.
        text = "posterior mean in one network evaluation"
        if isinstance(self.network, PluginSpec):
            text = f"one evaluation of the network {self.network.name}"
        if isinstance(self.network, NativeSpec) and self.network.mean and not self.has_reverse_process:
            text += ", by a network of its own"
        if not self.fills_gaps:
            text += ", with texture put back where it exceeds the noise"
        if sampler.texture:
            text += f", plus {sampler.texture:g} of the texture of a sample of {cost}"
        if sampler.sharpen and self.has_reverse_process:
            text += f", sharpened by {sampler.sharpen:g} in {cost}"
        elif sampler.sharpen:
            text += f", sharpened from noise of level {sampler.sharpen:g} in {cost}"
        if self.learned_from:
            text += "; learned from noisy images alone, so there are no samples"
        if sampler.samples > 1:
            text += f"; uncertainty from {samples} of {cost}"
        if sampler.uncertainty:
            text += "; uncertainty from the variance head"
        return text

    def pixel_size_warning(self, size: float) -> str | None:
        """Return a warning if the output pixel size, in nanometers, is far outside the training range."""
        if self.pixels is None:
            return None
        low, high = self.pixels
        if low / TRAINING_RANGE_TOLERANCE <= size <= high * TRAINING_RANGE_TOLERANCE:
            return None
        trained_range = f"{low:g}" if low == high else f"{low:g} to {high:g}"
        bin_first = ", bin the images first" if size < low else ""
        return (
            f"its pixels are {size:g} nm, but {self.name or 'the model'} learned from pixels of "
            f"{trained_range} nm, where tissue looks different: compare the result with the input"
            f"{bin_first}, or fine-tune the model on such data with `emdiffuse adapt`, for which a "
            "denoiser needs pairs"
        )

    def noise_warning(self, noise: float) -> str | None:
        """Return a warning if the noise, relative to contrast, far exceeds that of the training data."""
        if self.noise is None or noise <= self.noise * TRAINING_RANGE_TOLERANCE:
            return None
        return (
            f"it is noisier than what {self.name or 'the model'} learned from, so noise may come out as "
            "detail: denoise it first (`--denoise-first`), or train the model on such images"
        )

    def input_noise_warning(self, noise: Iterable[float]) -> str | None:
        """Return a warning if the noise along y and x is unlike that which the model was trained for."""
        axes = list(zip(noise, self.input_noise or (), strict=False))
        has_less_noise = any(value < low / INPUT_NOISE_TOLERANCE for value, (low, _) in axes)
        has_more_noise = any(value > high * INPUT_NOISE_TOLERANCE for value, (_, high) in axes)
        if has_less_noise and has_more_noise:
            difference = "another kind of"
        elif has_less_noise:
            difference = "less"
        elif has_more_noise:
            difference = "more"
        else:
            return None
        return (
            f"it has {difference} noise than "
            f"{self.name or 'the model'} was trained for, which may do harm; compare the result with that of "
            f"{self.task}, or add such images to the training data"
        )

    @property
    def underperformance_warning(self) -> str | None:
        """A warning if the model was no better than the shipped one on its held-out data."""
        if self.shortfall is None:
            return None
        outcome = f"{self.shortfall:.2f} dB worse" if self.shortfall else NO_CLEAR_WIN
        return (
            f"{self.name} was {outcome} than the pretrained {shipped_model_for(self.task)} on its held-out "
            "data; use that model, or fine-tune it for longer"
        )

    def is_trained_for(self, factor: Fraction) -> bool:
        """Return whether the model was trained for an anisotropy factor, or for factors around it."""
        return not self.factors or min(self.factors) <= factor <= max(self.factors)


def _evaluations_per_sample(resolved: Sampler) -> int:
    """Return the network evaluations per sample; Heun's method needs two per step, but one in the last."""
    steps = resolved.steps or 1
    return 2 * steps - 1 if resolved.name == "heun" else steps


def _suggest_model(name: str) -> str:
    """Suggest a shipped model for an unknown name, as the end of a message."""
    if name in SHIPPED_TASKS:
        return " at this path; for the pretrained one, give its name and not a path"
    if similar_names := difflib.get_close_matches(name.lower(), SHIPPED_TASKS, 1):
        return f"; did you mean {similar_names[0]}?"
    return f"; give a folder with a {DESCRIPTION_FILE}, or a pretrained model: {', '.join(SHIPPED_TASKS)}"


_READ_FILE: ContextVar[Callable[[Path], bytes]] = ContextVar("read_file", default=read_regular_file)


@contextmanager
def descriptions_read_once() -> Iterator[None]:
    """Read each ``model.json`` only once within a block, during which no model is written."""
    with _READ_FILE.set(cache(_READ_FILE.get())):  # an inner block gets what an outer one has read
        yield


def read_description(directory: PathLike) -> ModelDescription:
    """Read ``model.json``."""
    path = Path(directory) / DESCRIPTION_FILE
    try:
        text = _READ_FILE.get()(path)
    except OSError as error:
        if isinstance(error, FileNotFoundError) and (message := unfinished_training_message(Path(directory))):
            raise ModelError(message, path) from None
        if not Path(directory).exists():
            raise ModelError(
                f"there is no model '{directory}'{_suggest_model(str(directory))}", path
            ) from None
        raise ModelError(f"{path} cannot be read: {error.strerror}", path) from error
    return _parse_description(text, path)


@lru_cache(8)  # most commands read the same description several times
def _parse_description(text: bytes, path: Path) -> ModelDescription:
    try:
        content: Any = json.loads(text)
    except ValueError, RecursionError:
        raise ModelError(f"{path} is not valid JSON, perhaps truncated", path) from None
    if not isinstance(content, dict) or content.get("format") != "emdiffuse-model":
        raise ModelError(f"{path} does not describe an emdiffuse model", path)
    return parse_record(ModelDescription, content, path, ModelError)


def training_sources(directory: PathLike) -> tuple[SourceFile, ...]:
    """Return the raw files that a model was trained on."""
    path = Path(directory) / SOURCES_FILE
    if not (path.exists() or shipped_checksum(directory, SOURCES_FILE)):
        return read_description(directory).sources
    try:
        return tuple(SourceFile(**file) for file in json.loads(path.read_bytes()))
    except (OSError, ValueError, TypeError) as error:
        raise ModelError(f"{path} cannot be read; install or train the model again", path) from error


def weights_hash(directory: PathLike) -> str:
    """Return the SHA-256 of a model's weights; for a shipped model, verify it against the listed one."""
    return verified_sha256(Path(directory) / WEIGHTS_FILE, shipped_checksum(directory, WEIGHTS_FILE))


def verified_sha256(path: Path, expected: str | None) -> str:
    """Return the SHA-256 of a model's file; for a shipped file, it must equal the `expected` checksum."""
    remedy = "install emdiffuse again" if expected else "train or import the model first"
    try:
        checksum = _installed_sha256(path, path.stat().st_mtime_ns) if expected else file_sha256(path)
    except OSError as error:
        raise ModelError(f"{path} cannot be read: {error.strerror}; {remedy}", path) from error
    if expected and checksum != expected:
        raise ModelError(f"{path} differs from the file that was shipped; {remedy}", path)
    return checksum


@lru_cache(8)  # a run asks about ten times
def _installed_sha256(path: Path, _modified: int) -> str:
    """Return the cached checksum of a file; its modification time only serves as part of the cache key."""
    return file_sha256(path)


def model_provenance(directory: PathLike) -> Provenance:
    """Return the provenance of a model, which covers its network, its weights and how it was made."""
    return network_provenance(read_description(directory), weights=weights_hash(directory))


def network_provenance(description: ModelDescription, **more_settings: str) -> Provenance:
    """Return the provenance of a model as far as its description states it."""
    settings = description.model_dump(mode="json", exclude=UNHASHED_KEYS, exclude_none=True)
    inputs = () if description.made is None else (description.made,)
    name = description.name or description.task
    return stage_provenance("model", name, settings | more_settings, *inputs)
