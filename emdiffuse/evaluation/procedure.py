"""Describe how a dataset was restored, for the methods section of a paper.

The first sentence names the data and the main steps in the order in which they ran. Details follow in the
same order, and then the checksums of the weights. The text is ASCII without semicolons, as it is also written
into file headers.

The text is derived from metadata alone: those of the result and of its input, and the `Plan`, which is the
specification of a restoration that is stored beside its result. *Measured* slices are the acquired ones, a
*gap* is the space between two of them, and a *thick* slice averages over several slices of the result.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import cast

from emdiffuse.config import MINIMUM_FACTOR, Sampler, layout
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.training_history import training_sentences
from emdiffuse.models.description import weights_hash
from emdiffuse.models.importing import shipped_version, shipped_weights_hash
from emdiffuse.models.retired import restoration_link, retired_model_of
from emdiffuse.restoration.planning.planner import (
    BLENDED_ESTIMATOR,
    CUBIC_ESTIMATOR,
    denoising_summary,
    has_wide_gaps,
)
from emdiffuse.restoration.plans.plan import Plan, read_plan, restored_voxel_size
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.wording import format_distance, join_with_and, plural, spell_count
from emdiffuse.stores.facts import RestoredMetadata, VolumeMetadata, parse_metadata
from emdiffuse.stores.findings import affected_slices
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE, known_pixel_size
from emdiffuse.stores.provenance import read_provenance, read_raw_metadata
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.writers.methods import continue_methods

CITATION = "an independent implementation of EMDiffuse (Lu et al. 2024, doi 10.1038/s41467-024-49125-z)"
INSTRUMENT_NAMES = {
    Instrument.fib_sem: "FIB-SEM",
    Instrument.sbf_sem: "SBF-SEM",
    Instrument.serial_sections: "serial-section",
}
SAMPLER_NAMES = {"ddpm": "DDPM", "ddim": "DDIM", "dpm++": "DPM-Solver++", "unipc": "UniPC", "heun": "Heun"}
UNCORRECTED_DEFECT_NAMES = {
    "blurred": "A loss of focus",
    "damaged": "Local damage (folds, tears or debris)",
}


@dataclass(frozen=True)
class CitedModel:
    """A model as the methods paragraph cites it.

    * weights: the SHA-256 of its weights, or None if they did not contribute to the result
    * training: the sentences on how the user trained it
    """

    name: str
    weights: str | None
    training: tuple[str, ...] = ()


@cache
def cite_model(folder: Path, name: str, weights: str | None) -> CitedModel:
    """Cite the model in a folder, given the name and the checksum of the weights that a result recorded.

    A copy of a model that ships with emdiffuse is cited by its version and the checksum of the shipped file,
    because importing it into a project saves the weights anew.
    """
    with suppress(EmdiffuseError):  # the model may have been deleted
        if weights == weights_hash(folder):
            if version := shipped_version(folder):
                return CitedModel(version, shipped_weights_hash(version))
            return CitedModel(name, weights, tuple(training_sentences(folder)))
    return CitedModel(name, weights)


def cite_model_of_store(store: Path, metadata: RestoredMetadata) -> CitedModel:
    """Cite the model of a restored store, whose folder the plan beside it names."""
    name = str(metadata.model)
    if metadata.weights and metadata.made:  # the project's copy of a retired version may be gone
        retired = retired_model_of(restoration_link(metadata.made).inputs[1])
        name = retired.name if retired else name
    try:
        plan = read_plan(store.with_name("plan.json"))
    except EmdiffuseError:
        return CitedModel(name, metadata.weights)
    return cite_model(_project_folder(store, plan) / plan.model, name, metadata.weights)


def _project_folder(store: Path, plan: Plan) -> Path:
    """Return the folder to which the paths in a store's plan are relative."""
    candidates = (folder for folder in store.absolute().parents if (folder / plan.model).is_dir())
    return next(candidates, Path())


@dataclass(frozen=True)
class RestorationProcedure:
    """The steps by which a dataset was restored.

    * facts: the metadata of the result
    * source: the metadata of its input
    * grid: the positions of the result's slices; a `SliceGrid` if gaps were filled, else an `ImageStack`
    * voxel_size: the voxel size (z, y, x) of the result, in nanometers
    * adjusted: the number of thick slices that the result was adjusted to match
    * denoiser_training: the sentences on how the user trained the model that denoised the slices first
    """

    facts: RestoredMetadata
    source: VolumeMetadata
    grid: SliceGrid | ImageStack
    voxel_size: tuple[float, float, float]
    model: CitedModel
    instrument: Instrument | None = None
    adjusted: int = 0
    denoiser_training: tuple[str, ...] = ()

    @property
    def models(self) -> list[CitedModel]:
        """The models whose weights contributed to the result."""
        models = []
        if step := self.facts.denoising:
            models.append(CitedModel(step.model, step.weights))
        if self.model.weights and not (self._is_linear or self._is_unchanged):
            models.append(self.model)
        return models

    def paragraph(self) -> str:
        """Return the methods paragraph of this restoration, after that of its source if it has one."""
        earlier = self.source.earlier_methods
        citation = "" if CITATION in earlier else f", {CITATION}"
        opening = f"{self.summary()}, using emdiffuse {self.facts.version}{citation}."
        return continue_methods(
            earlier, " ".join([opening, *self.details(), *checksum_sentences(self.models)])
        )

    def summary(self) -> str:
        """Return the first sentence without its full stop."""
        verb = "were" if self._is_images and self.grid.length > 1 else "was"
        return (
            f"{self._subject()}{self._voxel_size_phrase()} {verb} {join_with_and(list(self._step_phrases()))}"
        )

    def plain_summary(self) -> str:
        """Return what was done in one sentence, for a reader who does not know the method."""
        count = self.grid.slices
        steps = ["aligned"] if self.source.slices_aligned else []
        if isinstance(self.grid, SliceGrid):
            step = self.facts.denoising
            shows_denoised = step is not None and (step.replaced or self.grid.thick)
            if self.facts.real_slices or shows_denoised:
                steps.append("denoised")
            method = "a neural network" if self._has_network else "interpolation"
            slices = f"{count - len(self.grid.missing)} measured slices"
            sentence = f"The gaps between the {slices} were filled by {method}"
            if steps:
                sentence = f"The {slices} were {join_with_and(steps)}, and {method} filled the gaps"
            return f"{sentence}{self._spacing_clause()}."

        action = "processed without denoising" if self._is_unchanged else self._action_phrase()
        steps.append(f"{action} by a neural network" if self._has_network else action)
        subject = f"The {count} {'images' if self._is_images else 'slices'} were"
        return f"{subject if count > 1 else 'The image was'} {join_with_and(steps)}."

    def _spacing_clause(self) -> str:
        if not isinstance(self.grid, SliceGrid) or self.grid.factor == 1:
            return ""
        clause = f", which gives {self.grid.length} slices"
        if size := known_pixel_size(self.voxel_size[2]):
            clause += f" that are {size:.4g} nm apart instead of {size * float(self.grid.factor):.4g} nm"
        return clause

    def details(self) -> list[str]:
        """Return the sentences that follow the summary."""
        return [
            *self._correction_sentences(),
            *self._denoising_sentences(),
            *self._network_sentences(),
            *self._adjustment_sentences(),
            *self._uncertainty_sentences(),
        ]

    def _subject(self) -> str:
        if self._is_images:
            return "The images" if self.grid.length > 1 else "The image"
        return f"The {INSTRUMENT_NAMES[self.instrument]} stack" if self.instrument else "The stack"

    def _voxel_size_phrase(self) -> str:
        """Return the voxel size of the input in brackets, or nothing if it is unknown."""
        z, y, x = self.voxel_size
        scale = self._scale
        if x * scale == UNKNOWN_PIXEL_SIZE:
            return ""
        # For separate images, a z that is unknown or merely repeats the pixel size is not a true spacing.
        has_spacing = self.facts.kind == "volume" or z not in (UNKNOWN_PIXEL_SIZE, x * scale, y * scale)
        if self._is_images or not has_spacing:
            return f" ({x * scale:.4g} nm pixels)"
        if isinstance(self.grid, SliceGrid):
            z *= float(self.grid.factor)
        return f" ({x * scale:.4g} x {y * scale:.4g} x {z:.4g} nm)"

    def _step_phrases(self) -> Iterator[str]:
        if self.source.slices_aligned:
            yield "aligned"
        for step in (self.facts.real_slices, self.facts.denoising):
            if step:
                yield f"denoised ({step.model})"
        if self._is_unchanged:
            yield "processed without denoising"
        else:
            yield f"{self._action_phrase()} by {self._method_phrase()}"

    def _action_phrase(self) -> str:
        side = self.voxel_size[2]
        is_known = side * self._scale != UNKNOWN_PIXEL_SIZE
        if isinstance(self.grid, ImageStack):
            if self._scale == 1:
                return "denoised"
            return f"enlarged to {side:.4g} nm pixels" if is_known else f"enlarged {self._scale}-fold"
        if self.grid.factor == 1:
            return "completed"
        if is_known:
            return f"reconstructed to isotropic {side:.4g} nm voxels"
        return f"upsampled {float(self.grid.factor):g}-fold along z"

    def _method_phrase(self) -> str:
        if self.is_cubic:
            return "cubic interpolation"
        return "linear interpolation" if self._is_linear else f"a neural network ({self.model.name})"

    def _correction_sentences(self) -> Iterator[str]:
        """Describe how the input was combined, corrected and aligned."""
        source = self.source
        reading = source.made.reading() if source.made else {}
        if reading.get("frames"):
            yield "Repeated scans of the field were first aligned and averaged."
        if reading.get("channel") == "all":
            yield "The signals of the detectors were first combined."

        corrected = Counter(source.corrected)
        if corrected["inverted"]:
            yield f"The inverted contrast of {_slices_phrase(corrected['inverted'])} was corrected."
        if corrected["repaired"] or corrected["marked"]:
            yield "Damaged regions were filled in from adjacent slices."
        if source.missing:
            portion = f"{len(source.missing)} of {self.grid.slices}"
            yield f"Missing or unusable slices ({portion}) were estimated from the adjacent ones."
        for kind, defect in UNCORRECTED_DEFECT_NAMES.items():
            if affected := affected_slices(
                finding for finding in source.findings or () if finding.kind == kind and finding.is_open
            ):
                yield f"{defect} was detected in {_slices_phrase(len(affected))}, and was not corrected."
        if source.destriped:
            yield "Stripes were removed."
        if source.evened:
            yield "The brightness of the slices was equalised."
        if moved := source.slices_moved:
            count = moved.get("slices")
            slices = _slices_phrase(count) if isinstance(count, int) else "the slices"
            largest = round(cast(float, moved["largest"]), 1)
            yield f"The alignment moved {slices} by up to {self._format_distance(largest)}."

    def _denoising_sentences(self) -> Iterator[str]:
        """Describe the denoising, unless it was simply applied to each slice."""
        # Denoising is either a separate step before the main model, or the task of the main model itself.
        step = self.facts.denoising
        is_last_step = isinstance(self.grid, ImageStack) and not self._is_unchanged
        if step is None and not is_last_step:
            return
        measured_count = self.grid.slices - len(self.source.missing)
        if step and step.slices < measured_count:
            yield f"Only the noisy slices ({step.slices} of {measured_count}) were denoised."
        if self._sampler.neighbours and self.grid.slices > 1:
            yield "The denoising also drew on the adjacent slices."
        if step is None:
            return
        yield from self.denoiser_training
        yield from self._strength_sentences()
        if self.grid.thick:  # no measured slice is part of the result
            return
        if not step.replaced:
            yield "The denoised slices served only as the network's input, and the measured ones were kept."
        elif step.replaced < step.slices:
            yield f"The denoised slices replaced {step.replaced} of the measured ones in the result."
        if step.in_part:
            slices = _slices_phrase(step.in_part)
            yield f"In {slices} with little noise, the denoising was applied only in part."

    def _strength_sentences(self) -> Iterator[str]:
        strength = self._sampler.strength
        if 0 < strength < 1:
            yield f"The processed images were blended with {100 * (1 - strength):.3g} % of the original ones."

    def _network_sentences(self) -> Iterator[str]:
        """Say what the network of the last step was given, and what it computed."""
        if self.source.positions and isinstance(self.grid, SliceGrid):
            yield "The slices were placed at their stated positions along z."
        if not self._has_network:
            return
        yield from self.model.training
        if self.facts.shown_inverted:
            yield "The contrast was inverted for the network, and inverted back afterwards."

        sampler = self._sampler
        estimator = self.facts.estimator or ""  # see `ModelDescription.estimator`
        if "learned from noisy images alone" in estimator:
            yield "The network had been trained on noisy images alone."
        if estimator.startswith(("one sample", "first of")):
            yield f"The result is a single diffusion sample{self._sampler_phrase()}."
            return
        if averaged := re.match(r"mean of (\d+) samples", estimator):
            yield f"The result is the mean of {averaged[1]} diffusion samples{self._sampler_phrase()}."
        elif "posterior mean" in estimator:
            yield "The network predicted the expected intensity (the posterior mean) in a single pass."
        if "texture put back" in estimator:
            yield "Where fine texture clearly exceeded the noise, it was put back from the original image."
        if sampler.ensemble > 1:
            yield f"The predictions were averaged over {sampler.ensemble} flips and rotations."
        if sampler.texture:
            yield f"The texture of a diffusion sample was added with a weight of {sampler.texture:g}."
        if sampler.sharpen and "reverse process" in estimator:
            yield f"The result was sharpened by diffusion from the scan (amount {sampler.sharpen:g})."
        elif sampler.sharpen:
            yield f"Grain was added by diffusion from a noise level of {sampler.sharpen:g}."

    def _sampler_phrase(self) -> str:
        """Return the sampler and its number of steps in brackets, if they were recorded."""
        sampler = self._sampler
        if not (sampler.name and sampler.steps):
            return ""
        return f" ({SAMPLER_NAMES.get(sampler.name, sampler.name)} sampler, {plural(sampler.steps, 'step')})"

    def _adjustment_sentences(self) -> Iterator[str]:
        """Describe what was done with the output of the network."""
        sampler = self._sampler
        estimator = self.facts.estimator
        grid = self.grid
        if isinstance(grid, ImageStack):
            yield from self._strength_sentences()
            return

        narrow_gaps = f"of less than {self._format_distance(MINIMUM_FACTOR)}"
        if estimator == BLENDED_ESTIMATOR:
            yield f"In gaps {narrow_gaps}, the prediction was averaged with cubic interpolation."
        elif estimator == CUBIC_ESTIMATOR and has_wide_gaps(grid):
            widths = [grid.width(gap) for gap in range(grid.gaps) if grid.generated(gap)]
            if min(widths) < MINIMUM_FACTOR:
                yield f"Gaps {narrow_gaps} were filled by cubic interpolation."

        measured_count = grid.slices - len(self.source.missing)
        opening = "The new slices were adjusted so that their average"
        if sampler.consistent:
            yield f"{opening} equals the measured slice."
        elif self.adjusted:
            portion = (
                f" ({self.adjusted} of {measured_count} slices)" if self.adjusted < measured_count else ""
            )
            yield f"{opening} matches the measured slice to within its noise{portion}."
        if self.facts.returned_detail:
            where = "" if self.facts.returned_detail == "evenly" else ", mainly where they show structure"
            yield f"Part of the fine detail that denoising removed was returned to the slices{where}."
        if sampler.even and grid.real(0) is not None:
            yield "For an even texture, each measured slice was interpolated from the new ones beside it."

    def _uncertainty_sentences(self) -> Iterator[str]:
        """Say where the map of the uncertainty comes from, if there is one."""
        sampler = self._sampler
        if sampler.samples > 1 and not self._is_linear:
            yield f"The uncertainty was estimated from the spread of {sampler.samples} diffusion samples."
        elif sampler.uncertainty:
            yield "The network also predicted a map of the expected error."

    @property
    def _sampler(self) -> Sampler:
        """The settings with which the model was run."""
        return self.facts.sampler or Sampler()

    @property
    def _scale(self) -> int:
        """The factor by which y and x were enlarged; only super-resolution (emdiffuse-r) enlarges them."""
        return (self.facts.zoom or 2) if self.facts.task == "emdiffuse-r" else 1

    @property
    def _is_images(self) -> bool:
        """Whether the text speaks of images rather than of a stack."""
        is_stack = self.facts.kind == "volume" or self._sampler.neighbours
        return not is_stack or self.grid.length == 1

    @property
    def _has_network(self) -> bool:
        """Whether the last step ran a network anywhere."""
        return not (self.is_cubic or self._is_linear or self._is_unchanged)

    def _format_distance(self, pixels: float) -> str:
        """Format a distance that is given in pixels of the input."""
        return format_distance(pixels, known_pixel_size(self.voxel_size[2] * self._scale))

    @property
    def is_cubic(self) -> bool:
        """Whether all gaps were filled by cubic interpolation."""
        return self.facts.estimator == CUBIC_ESTIMATOR and not has_wide_gaps(self.grid)

    @property
    def _is_linear(self) -> bool:
        return self.model.name.partition("@")[0] == "linear"

    @property
    def _is_unchanged(self) -> bool:
        """Whether the task was denoising (emdiffuse-n), but with a strength of 0."""
        return self.facts.task == "emdiffuse-n" and not self._sampler.strength


def checksum_sentences(models: Sequence[CitedModel]) -> list[str]:
    """Return a sentence with the checksums of the weights of some models; none if there are no models."""
    entries = [f"{model.weights[:12]} ({model.name})" for model in dict.fromkeys(models) if model.weights]
    if not entries:
        return []
    if len(entries) == 1:
        return [f"The SHA-256 checksum of the weights begins with {entries[0]}."]
    return [f"The SHA-256 checksums of the weights begin with {join_with_and(entries)}."]


def _slices_phrase(count: int) -> str:
    return "one slice" if count == 1 else f"{spell_count(count)} slices"


def methods_paragraph(plan: Plan, instrument: Instrument | None = None, source: Volume | None = None) -> str:
    """Return the paragraph on the restoration of a plan; `source` is its input, if that is already open."""
    source = source or open_volume(plan.input)
    model = cite_model(plan.model, str(plan.facts.model), plan.facts.weights)
    size = restored_voxel_size(plan, source)
    return RestorationProcedure(
        plan.facts,
        source.facts,
        plan.grid.z,
        size,
        model,
        instrument,
        _count_adjusted_slices(plan),
        _denoiser_training(plan, project=Path()),
    ).paragraph()


def _denoiser_training(plan: Plan, project: Path) -> tuple[str, ...]:
    """Return the sentences on the training of a plan's denoiser; none if that ships with emdiffuse."""
    step = plan.facts.denoising
    if not (step and plan.denoiser):
        return ()
    return cite_model(project / plan.denoiser, step.model, step.weights).training


def _count_adjusted_slices(plan: Plan) -> int:
    """Return the number of thick slices that a plan adjusts its result to match."""
    if not plan.grid.z.thick:
        return 0
    return sum(plan.consistency(z) > 0 for z in set(range(plan.slices)) - set(plan.missing))


def read_procedure(store: Path) -> RestorationProcedure:
    """Return how a restored store of a project was made; its input may have been deleted."""
    result = open_volume(store)
    plan = read_plan(store.with_name("plan.json"))
    metadata = restoration_metadata(result)
    # The result's own metadata record the alignment, but not all corrections.
    source: VolumeMetadata = metadata
    with suppress(EmdiffuseError, ValueError, IndexError):
        input_store = _project_folder(store, plan) / plan.input
        results_folder = store.resolve().parents[3]
        source = _input_metadata(input_store, results=results_folder)
    model = cite_model_of_store(store, metadata)
    return RestorationProcedure(
        metadata,
        source,
        plan.grid.z,
        result.voxel_size,
        model,
        decided_instrument(store),
        _count_adjusted_slices(plan),
        _denoiser_training(plan, _project_folder(store, plan)),
    )


def restoration_metadata(result: Volume) -> RestoredMetadata:
    """Return a result's metadata, with the denoising of its plan if they state none."""
    metadata = result.restoration
    fills_gaps = metadata.task is not None and TASKS[metadata.task].volumetric
    if fills_gaps and metadata.denoising is None:
        with suppress(EmdiffuseError):
            plan = read_plan(result.path.with_name("plan.json"))
            return metadata.but(denoising=denoising_summary(plan))
    return metadata


def decided_instrument(store: Path) -> Instrument | None:
    """Return the instrument that was assumed when the steps of a restored store were chosen, if any."""
    with suppress(EmdiffuseError, ValueError):
        return Instrument(str(read_provenance(store.with_name("steps.json")).settings.get("instrument")))
    return None


def _input_metadata(store: Path, results: Path) -> VolumeMetadata:
    """Return the metadata of an input store, or the copy that is kept of them if the store was deleted."""
    if (store / "zarr.json").exists():
        return open_volume(store).facts
    kept_file = layout.metadata_copy(results, store.resolve())
    return parse_metadata(VolumeMetadata, read_raw_metadata(kept_file), kept_file)
