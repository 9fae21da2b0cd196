"""Write the result of a training run: its best state, or the starting model if that is not beaten.

The *starting model* is the one that was fine-tuned, and the *shipped model* is the pretrained default for the
task. A model has two outputs: the posterior *mean*, and random *samples*. A *description* is the content of
its ``model.json``. Throughout, `model` is the user's settings, and `facts` is the patch store's metadata.

* The comparison with the starting model (`comparison`) decides which weights are kept (`choice`).
* A starting model with another *zoom* (super-resolution factor) cannot be kept. The gain is then stated over
  the best that the user could have done without training.
* A model that is trained on side views (*lateral planes*) must also win along z; only that gain is stated.
* The *verdict* is the one comparison with the shipped model, which the log, the table at the end of a run and
  the report all quote.
* A model that loses to the shipped one records by how much, and warns whenever it is used.
"""

from collections.abc import Iterator
from dataclasses import replace
from math import sqrt
from pathlib import Path
from typing import Any

import imagecodecs
import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from emdiffuse.config import Model, Training
from emdiffuse.config.shipped import model_folder, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.process import Process
from emdiffuse.core.published import PublishedProcess
from emdiffuse.core.reverse import ReverseProcess
from emdiffuse.imaging.noise import directional_noise_ratios, haar_noise_ratio, tissue_pixels
from emdiffuse.imaging.polarity import BRIGHT_MEMBRANE_THRESHOLD, membrane_darkness
from emdiffuse.models.description import (
    NO_CLEAR_WIN,
    PUBLISHED_SAMPLER,
    DefaultSampler,
    ModelDescription,
    Objective,
    training_sources,
)
from emdiffuse.models.importing import is_copy
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import PluginSpec
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.held_out import read_regions
from emdiffuse.patches.lateral import RESTORER
from emdiffuse.patches.provenance import Reference, reference_of
from emdiffuse.runtime.errors import DataError, ModelError
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.mentions import filter_messages
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.provenance import SourceFile, read_provenance
from emdiffuse.training.choice import MIN_GAIN_DB, Improvement, Measurement, WeightsChoice, choose
from emdiffuse.training.comparison import (
    BlockScores,
    interpolation_scores,
    kept_share,
    region_trials,
    restoration_scores,
    sample_errors,
    trials_along_z,
    with_target_noise,
    without_input_share,
)
from emdiffuse.training.convergence import assess_convergence
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.finishing import TrainedModel
from emdiffuse.training.run import TrainingRun
from emdiffuse.training.state import LEARNED_FROM_SCANS, TrainingState
from emdiffuse.training.validation import PREVIEW_ROWS, batch_picture, restored_patches
from emdiffuse.version import __version__

NATIVE_SAMPLER = DefaultSampler(name="unipc", steps=8)
"""Default sampler of a native model: see ``benchmarks/README.md``."""
REVERSE_SAMPLER = DefaultSampler(name="ddim", steps=4)
"""The steps of a reverse process after its first; it has only one method."""

MAX_FILTER_COST_DB = 0.1
"""A denoiser keeps the filter that preserves periodic structure, unless that costs at least this many dB."""
MIN_KEPT_SHARE = 0.04
"""Share of the input's noise from which a denoiser keeps clearly more of it than its starting model."""
KEEPS_NOISE = "it only keeps more noise, as if each target were an average that includes its input"

NOISE_SAMPLE_COUNT = 1000
"""Number of training images whose noise is measured."""
NOISE_QUANTILE = 0.95
"""Quantile of their noise levels that the model records."""


def finish(run: TrainingRun, best: Path) -> None:
    """Write the model into a folder, and draw its first examples beside the saved state; the others wait."""
    if run.ranks.first:
        slots = np.arange(min(run.model.training.batch, PREVIEW_ROWS))
        examples = draw_batch(run.patches, run.model, step=0, slots=slots)
        with atomic_file(run.folder / "batch.png") as picture:
            picture.write_bytes(imagecodecs.png_encode(batch_picture(*examples)))
        _write_model(run, best)
        run.status.unlink(missing_ok=True)
    run.ranks.wait()


def _write_model(run: TrainingRun, best: Path) -> None:
    """Write the chosen weights with their description, history and card, and log the assessment."""
    state = run.state
    name = run.provenance.name
    weights = torch.load(run.folder / "best.pt", map_location="cpu", weights_only=True)
    state.average.load_state_dict(weights)
    if not all(bool(torch.isfinite(value).all()) for value in weights.values()):
        raise DataError(f"{run.folder.parent}: the weights are not finite; lower `training.learning_rate`")
    metrics = {
        "steps": state.step,
        "seconds": round(state.seconds, 1),
        "device": str(run.ranks.device),
        **({"learned": LEARNED_FROM_SCANS} if run.patches.facts.noisy else {}),
        # The targets of lateral planes were restored by a model.
        "targets": "estimated" if run.patches.facts.lateral else _reference(run.patches),
        "outlook": assess_convergence(state.history, run.stop_reason).as_json(),
        "history": state.history,
    }
    other = "starting" if state.start else "shipped"
    logger.info("%s: comparing it with the %s model on the held-out data", name, other)
    work = run.folder / "comparison"
    remove(work)  # in case an earlier run was killed during the comparison
    with filter_messages(lambda record: False):  # the messages would be about temporary files
        kept = _compared(TrainedModel(state.average, _describe_trained_model(run), metrics), run, work)
    remove(work)
    kept.write(best)

    outlook = kept.metrics["outlook"]
    for message in outlook["sentences"]:
        logger.info("%s: %s", name, message)
    if kept.description.underperformance_warning:
        logger.warning("%s", kept.description.underperformance_warning)
    else:
        logger.info("%s is %s", name, kept.metrics["verdict"])
    if outlook["verdict"] == "more":
        logger.info("%s: to continue this training, raise the limit that ended it, and start again", name)


def _compared(trained: TrainedModel, run: TrainingRun, work: Path) -> TrainedModel:
    """Return the better of a trained model and its starting model, with its verdict."""
    kept = trained
    start = run.state.start
    shipped = model_folder(shipped_model_for(run.model.task))
    pretrained = f"the pretrained {shipped.name}"
    if start:
        comparison = _ModelComparison(start, run.model, run.patches, work)
        description, choice = comparison.choose(trained.network, trained.description)
        description = description.but(sources=trained.description.sources)  # it was read from disk
        is_verdict = is_copy(start.directory, shipped) and not description.zoom
        if is_verdict:
            choice = choice._replace(measurement=choice.measurement._replace(baseline=pretrained))
        kept = replace(trained, description=description).with_choice(choice, start.directory)
        if is_verdict:
            return _with_verdict(kept, choice.verdict, deficit=None)

    baseline = RestorationModel.load(shipped, str(run.ranks.device))
    comparison = _ModelComparison(baseline, run.model, run.patches, work / "shipped", step=3)
    gain = comparison.gain(kept.network, kept.description)
    deficit = round(-gain.decibels, 2) if -gain.decibels > MIN_GAIN_DB else None
    outcome = f"{deficit:.2f} dB worse" if deficit else NO_CLEAR_WIN
    if deficit is None and gain.is_clear:
        outcome = f"{comparison.measurement(gain).stated_gain:.2f} dB better"
    return _with_verdict(kept, f"{outcome} than {pretrained} on its held-out data", deficit)


def _with_verdict(model: TrainedModel, verdict: str, deficit: float | None) -> TrainedModel:
    description = model.description.but(shortfall=deficit)
    return replace(model, description=description, metrics=model.metrics | {"verdict": verdict})


def _reference(patches: PatchStore) -> Reference:
    return reference_of(read_provenance(patches.path))


class _ModelComparison:
    """Compares trained weights with another model on the held-out data.

    * start: the other model, usually the starting one.
    * work: folder for temporary files.
    * step: only every `step`-th region is used.
    """

    def __init__(
        self, start: RestorationModel, model: Model, patches: PatchStore, work: Path, step: int = 1
    ) -> None:
        self.start = start
        self.model = model
        self.patches = patches
        self.work = work
        self.published = model.network.architecture in ("unet", "unet3d")  # which are too slow for regions
        self.regions = [] if self.published else read_regions(patches.path)[::step]
        self.trials = list(region_trials(self.regions, model, work))
        if patches.facts.noisy_targets or not patches.facts.measured:
            self.trials = [with_target_noise(trial) for trial in self.trials]

    def choose(
        self, network: nn.Module, description: ModelDescription
    ) -> tuple[ModelDescription, WeightsChoice]:
        """Return the description of a network, and whether to keep its weights.

        The description enables the filter for periodic structure if the starting model has it, and if it
        costs little.
        """
        try:
            return self._compare(network, description)
        except ModelError:  # finite weights can still overflow
            if description.scale != self.start.description.scale:
                raise
            reason = "the training diverged, so lower `training.learning_rate`"
            return description, WeightsChoice.unmeasured(reason)

    def _compare(
        self, network: nn.Module, description: ModelDescription
    ) -> tuple[ModelDescription, WeightsChoice]:
        trained = self._save_and_load(network, description, "trained")
        scores = self._scores(trained)
        if with_filter := _with_periodic_filter(description, self.start.description):
            filtered = self._save_and_load(network, with_filter, "filtered")
            filtered_scores = self._scores(filtered)
            cost = scores.gain_over(filtered_scores)
            if cost.decibels - cost.error < MAX_FILTER_COST_DB:
                trained = filtered
                scores = filtered_scores
        if description.scale != self.start.description.scale:
            baseline, gain = self._gain_over_best_baseline(scores)
            measurement = self.measurement(gain)._replace(baseline=baseline)
            return trained.description, choose("another zoom", measurement)
        gain = scores.gain_over(self._scores(self.start))
        if self.patches.facts.lateral:
            return trained.description, self._choose_along_z(trained, gain)
        return trained.description, self._choose(trained, self._without_kept_noise(trained, gain))

    def _without_kept_noise(self, trained: RestorationModel, gain: Improvement) -> Measurement:
        """Return the gain of a model, less what it may owe to noise that targets share with their inputs."""
        measurement = self.measurement(gain)
        has_targets = self.patches.facts.measured and measurement.reference == "measured"
        if not (self.model.task == "emdiffuse-n" and self.trials and has_targets and gain.is_clear):
            return measurement
        share = kept_share(trained, self.start, self.trials)
        if share < MIN_KEPT_SHARE:
            return measurement
        trials = [without_input_share(trial, share) for trial in self.trials]
        remaining = restoration_scores(trained, trials).gain_over(restoration_scores(self.start, trials))
        if remaining.is_clear:
            return measurement._replace(gain=min(gain, remaining))
        return measurement._replace(fault=KEEPS_NOISE)

    def _choose(self, trained: RestorationModel, measurement: Measurement) -> WeightsChoice:
        """Add any fault and the gain of the samples to the measurement of the mean, and choose."""
        measurement = measurement._replace(fault=measurement.fault or self._objection())
        if not (measurement.fault or measurement.gain.reversed.is_clear):  # samples take long
            samples = self._gain_of_samples(trained)
            fault = "its samples were worse" if samples.reversed.is_clear else ""
            measurement = measurement._replace(samples=samples, fault=fault)
        return choose("simulated examples" if self.model.simulates_examples else "held-out data", measurement)

    def gain(self, network: nn.Module, description: ModelDescription) -> Improvement:
        """Return the gain of a network over the other model."""
        other_scores = self._scores(self.start)
        trained_scores = self._scores(self._save_and_load(network, description, "trained"))
        return trained_scores.gain_over(other_scores)

    def _choose_along_z(self, trained: RestorationModel, lateral: Improvement) -> WeightsChoice:
        """Keep weights only if they predict left-out slices better, as well as the lateral planes."""
        trials = list(trials_along_z(self.regions, self.work))
        if not trials:
            return WeightsChoice.unmeasured(
                "the gain along z is unknown, because too few slices could be left out"
            )
        gain = restoration_scores(trained, trials).gain_over(restoration_scores(self.start, trials))
        # the planes along y and those along x hold the same voxels, so half of the blocks are repeats
        gain = Improvement(gain.decibels, sqrt(2) * gain.error)
        data = "slices left out along z (the gain at the real spacing, which is half as wide, is unknown)"
        is_contradicted = lateral.reversed.is_clear or (gain.is_clear and not lateral.is_clear)
        fault = "it was no better in lateral planes" if is_contradicted else ""
        return self._choose(trained, Measurement(gain, "measured", data, fault))

    def _gain_over_best_baseline(self, scores: BlockScores) -> tuple[str, Improvement]:
        """Return the strongest baseline of a model with another zoom than its start, and the gain over it."""
        start = self._scores(self.start)
        if not self.trials:
            return "the starting weights", scores.gain_over(start)
        baselines = {
            "the starting model followed by interpolation": start,
            "smoothed cubic interpolation": interpolation_scores(self.trials),
        }
        baseline = min(baselines, key=lambda name: baselines[name].errors.mean())
        return baseline, scores.gain_over(baselines[baseline])

    def measurement(self, gain: Improvement) -> Measurement:
        """Return a gain on the held-out data, with what these data are."""
        data = "held-out regions" if self.trials else "held-out patches"
        if self.model.task == "vemdiffuse-a" and self.trials:
            data = "left-out slices"
        elif self.model.task == "vemdiffuse-a":
            data = "held-out patches of lateral planes (the gain along z is unknown)"
        elif self.model.task == "emdiffuse-n":
            data += " of single images"
        reference = _reference(self.patches)
        data = f"degraded copies of {data}" if reference == "degraded" else data
        return Measurement(gain, reference, data, is_optimistic=self.model.task == "emdiffuse-n")

    def _objection(self) -> str:
        """Return why weights that score well enough are not kept, if there is such a reason."""
        if self.model.training.uncertainty_share == 1:
            return "only the uncertainty was to be trained"
        planes = self.patches.facts.lateral
        return planes.objection if planes else ""

    def _save_and_load(
        self, network: nn.Module, description: ModelDescription, name: str
    ) -> RestorationModel:
        save_model(self.work / name, network, description)
        return RestorationModel.load(self.work / name, str(self.start.device), self.start.precision)

    def _scores(self, model: RestorationModel) -> BlockScores:
        """Return the squared errors of a model in blocks of the regions or, without any, in patches."""
        if self.trials:
            return restoration_scores(model, self.trials)
        # Patches in the intensity scaling of the EMDiffuse paper are rescaled for a model that expects ours.
        stretch = self.patches.facts.published_range and not model.description.needs_published_range
        examples = restored_patches(
            model.network, model.process, self.patches, self.model.augmentation, self.published, stretch
        )
        if self.published and isinstance(self.start.process, PublishedProcess):  # both only draw samples
            return BlockScores(np.square([example.crps for example in examples]))
        return BlockScores(np.array([example.error_of_mean for example in examples]))

    def _gain_of_samples(self, trained: RestorationModel) -> Improvement:
        """Return by how much the samples of a model are better; 0 if they cannot be compared."""
        models = (trained.description, self.start.description)
        is_comparable = not any(
            description.mean_only or description.draws_residuals for description in models
        )
        if not (self.trials and is_comparable and self.model.training.trains_sampler):
            return Improvement(0.0, 0.0)
        return Improvement.of(sample_errors(trained, self.trials), sample_errors(self.start, self.trials))


def _with_periodic_filter(trained: ModelDescription, start: ModelDescription) -> ModelDescription | None:
    """Return the description with the filter for periodic structure, or None if the start lacks that."""
    mean, inherited = (getattr(description.network, "mean", None) for description in (trained, start))
    if not (mean and inherited and inherited.keep_periodic):
        return None
    network = trained.network.but(mean=mean.but(keep_periodic=True))
    return trained.but(network=network)


def _describe_trained_model(run: TrainingRun) -> ModelDescription:
    """Return the description of the trained weights."""
    model = run.model
    patches = run.patches
    state = run.state
    provenance = run.provenance
    is_native = isinstance(state.process, NativeProcess)
    zoom = patches.facts.zoom
    start = state.origin
    objective = Objective(prediction="flow" if is_native else "epsilon")
    return ModelDescription(
        name=provenance.name,
        made=provenance,
        task=model.task,
        factors=model.factors,
        network=state.spec,
        learned_from=patches.facts.noisy,
        objective=None if isinstance(state.spec, PluginSpec) else objective,
        sampler=_default_sampler(state.process),
        untrained_sampler=is_native
        and not patches.facts.noisy
        and not _has_sampler(model.training, state, zoom),
        training={**model.training.model_dump(mode="json"), "ended": run.stop_reason},
        augmentation=model.augmentation.model_dump(mode="json"),
        sources=tuple(
            dict.fromkeys(
                (*patches.facts.sources, *patches.facts.section_sources, *_inherited_sources(model))
            )
        ),
        emdiffuse=__version__,
        pixels=_pixel_size_range(patches, model, start),
        zoom=zoom,
        published_range=patches.facts.published_range,
        input_noise=_input_noise(patches) if _is_specialised(model) else None,
        revision=state.revision,
        prefers_dark_membranes=start is not None and _still_prefers_dark_membranes(patches, start),
        helps_in_narrow_gaps=start is not None and start.helps_in_narrow_gaps,
        **_training_slice_keys(patches, model, start),
    )


def _default_sampler(process: Process) -> DefaultSampler:
    if isinstance(process, ReverseProcess):
        return REVERSE_SAMPLER
    return NATIVE_SAMPLER if isinstance(process, NativeProcess) else PUBLISHED_SAMPLER


def _has_sampler(training: Training, state: TrainingState, zoom: int | None) -> bool:
    """Return whether the model has a working sampler: a trained one, or that of the starting model.

    An inherited sampler stays valid only if the mean has a separate network, so that they share no weights.
    """
    start = state.start.description if state.start else None
    inherited = start is not None and not start.mean_only and start.zoom == zoom
    return training.trains_sampler or (inherited and getattr(state.spec, "mean", None) is not None)


def _is_specialised(model: Model) -> bool:
    """Return whether a model of images is trained for its recorded scans, rather than for all kinds."""
    noise = model.augmentation.scan_noise
    only_simulated_noise = noise is not None and not noise.share
    return not (TASKS[model.task].volumetric or only_simulated_noise or model.simulates_examples)


def _input_noise(patches: PatchStore) -> list[list[float]] | None:
    """Return the 10th and 90th percentile of the training inputs' noise along y, and those along x."""
    ratios = directional_noise_ratios(image[0] for image in _training_inputs(patches, channel=0))
    return np.quantile(ratios, (0.1, 0.9), axis=0).T.round(4).tolist() if len(ratios) else None


def _training_inputs(patches: PatchStore, channel: int) -> Iterator[NDArray[Any]]:
    """Yield a channel (1, y, x) of some training inputs, one at a time, as they may not fit the memory."""
    stride = -(-len(patches.training) // NOISE_SAMPLE_COUNT)  # rounded up
    for row in patches.training[::stride]:
        yield patches.condition[row : row + 1, channel : channel + 1, :, :][0]


def _pixel_size_range(
    patches: PatchStore, model: Model, start: ModelDescription | None
) -> tuple[float, float] | None:
    """Return the range of pixel sizes that the model is trained for, if known."""
    patch_range = patches.facts.pixels
    if patch_range and UNKNOWN_PIXEL_SIZE not in patch_range and _is_specialised(model):
        return patch_range
    # Otherwise, cover the ranges of both the patches and the starting model.
    ranges = [patch_range, start.pixels] if start else [patch_range]
    ends = [end for pixels in ranges if pixels is not None for end in pixels]
    return None if None in ranges else (min(ends), max(ends))


def _still_prefers_dark_membranes(patches: PatchStore, start: ModelDescription) -> bool:
    """Return whether the starting model prefers dark membranes, and was not trained on bright ones now."""
    if not start.prefers_dark_membranes:
        return False
    scores = [
        membrane_darkness(image[0], tissue_pixels(image[0])) for image in _training_inputs(patches, channel=1)
    ]
    return bool(np.mean(scores) >= BRIGHT_MEMBRANE_THRESHOLD)


def _training_slice_keys(patches: PatchStore, model: Model, start: ModelDescription | None) -> dict[str, Any]:
    """Return the fields of the description that say what quality of input slices the model is trained for.

    They say whether it corrects disturbed slices, or else up to which noise level it was trained.
    What the starting model was trained for counts too.
    """
    if model.augmentation.denoiser or model.augmentation.disturbances or (start and start.corrects_slices):
        return {"corrects_slices": True, "noise": None}
    inherited = start.noise if start else 0.0
    if inherited is None or not TASKS[model.task].volumetric:
        return {"noise": None}
    levels = np.concatenate([haar_noise_ratio(image) for image in _training_inputs(patches, channel=1)])
    return {"noise": max(inherited, float(np.quantile(levels, NOISE_QUANTILE)) if levels.size else 0.0)}


def _inherited_sources(model: Model) -> tuple[SourceFile, ...]:
    """Return the training sources of the starting model, and of the one that restored the patches."""
    teachers = [model.training.init_from]
    if model.patches.restored_planes:
        teachers.append(RESTORER)
    return tuple(source for name in teachers if name for source in training_sources(model_folder(name)))
