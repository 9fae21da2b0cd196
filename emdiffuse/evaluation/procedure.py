"""Describe how a dataset was restored, for the methods section of a paper.

The first sentence names the data and the main steps in the order in which they ran. Details follow, and then
the checksums of the weights. The text is ASCII without semicolons, as it is also written into file headers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from emdiffuse.config import MINIMUM_FACTOR, Sampler, layout
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.models.description import weights_hash
from emdiffuse.models.importing import shipped_version
from emdiffuse.restoration.planning.plan import Plan, read_plan, restored_voxel_size
from emdiffuse.restoration.planning.planner import BLENDED, CUBIC, has_wide_gaps
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.facts import RestoredFacts, VolumeFacts, parse_facts
from emdiffuse.stores.placement import UNKNOWN_PIXEL
from emdiffuse.stores.provenance import read_link, read_record
from emdiffuse.stores.volume import open_volume

CITATION = "an independent implementation of EMDiffuse (Lu et al. 2024, doi 10.1038/s41467-024-49125-z)"
INSTRUMENTS = {
    Instrument.fib_sem: "FIB-SEM",
    Instrument.sbf_sem: "SBF-SEM",
    Instrument.serial_sections: "serial-section",
}
NAMED = 5
"""Maximum number of datasets that are named in one sentence."""


@dataclass(frozen=True)
class CitedModel:
    """The name of a model, and the SHA-256 of its weights, unless they had no part in the result."""

    name: str
    weights: str | None


@cache
def cite(folder: Path, name: str, weights: str | None) -> CitedModel:
    """Cite the model in a folder, of which a result has recorded the `name` and the `weights`.

    A copy of a shipped model is cited by its version and the shipped file, since importing saves it anew.
    """
    with suppress(EmdiffuseError):  # the model is gone
        if weights == weights_hash(folder) and (version := shipped_version(folder)):
            return CitedModel(version, weights_hash(model_folder(version)))
    return CitedModel(name, weights)


def model_of(store: Path, facts: RestoredFacts) -> CitedModel:
    """Cite the model of a restored store, whose folder the plan beside it names."""
    name = str(facts.model)
    try:
        plan = read_plan(store.with_name("plan.json"))
    except EmdiffuseError:
        return CitedModel(name, facts.weights)
    return cite(plan.model, name, facts.weights)


@dataclass(frozen=True)
class Procedure:
    """The steps by which a dataset was restored.

    `facts` and `voxel_size` are those of the result, and `source` are the facts of its input.
    """

    facts: RestoredFacts
    source: VolumeFacts
    grid: SliceGrid | ImageStack
    voxel_size: tuple[float, float, float]
    model: CitedModel
    instrument: Instrument | None = None

    @property
    def models(self) -> list[CitedModel]:
        """The models whose weights have a part in the result."""
        models = []
        if step := self.facts.denoising:
            models.append(CitedModel(step.model, step.weights))
        if self.model.weights and not (self._is_linear or self._is_unchanged):
            models.append(self.model)
        return models

    def paragraph(self) -> str:
        """Return the whole text on this one restoration."""
        software = f"using emdiffuse {self.facts.version}, {CITATION}"
        return " ".join([f"{self.summary()}, {software}.", *self.details(), *checksums(self.models)])

    def summary(self, names: Sequence[str] = ()) -> str:
        """Return the first sentence without its full stop, naming the datasets if `names` are given."""
        is_plural = len(names) > 1 or (self._is_images and self.grid.length > 1)
        verb = "were" if is_plural else "was"
        return f"{self._subject(names)}{self._size()} {verb} {listed(list(self._steps()))}"

    def details(self) -> list[str]:
        """Return the sentences on all that the summary leaves out."""
        return [*self._corrections(), *self._denoising(), *self._estimator(), *self._options()]

    def _subject(self, names: Sequence[str]) -> str:
        if self._is_images:
            noun = "images" if len(names) > 1 or self.grid.length > 1 else "image"
            if len(names) > NAMED:
                return f"The images of {len(names)} datasets"
            return f"The {noun} of {listed(names)}" if names else f"The {noun}"
        noun = f"{INSTRUMENTS[self.instrument]} stack" if self.instrument else "stack"
        if len(names) > NAMED:
            return f"A total of {len(names)} {noun}s"
        if len(names) > 1:
            return f"The {noun}s {listed(names)}"
        return " ".join(["The", noun, *names])

    def _size(self) -> str:
        """Return the voxel size of the input in brackets, or nothing if it is unknown."""
        z, y, x = self.voxel_size
        scale = self._scale
        if x * scale == UNKNOWN_PIXEL:
            return ""
        if self._is_images:
            return f" ({x * scale:.4g} nm pixels)"
        if isinstance(self.grid, SliceGrid):
            z *= float(self.grid.factor)
        return f" ({x * scale:.4g} x {y * scale:.4g} x {z:.4g} nm)"

    def _steps(self) -> Iterator[str]:
        if self.source.slices_aligned:
            yield "aligned"
        if self.facts.real_slices:
            yield f"denoised ({self.facts.real_slices.model})"
        if self.facts.denoising:
            yield f"denoised ({self.facts.denoising.model})"
        if self._is_unchanged:
            yield "processed without denoising"
        else:
            yield f"{self._action()} by {self._means()}"

    def _action(self) -> str:
        side = self.voxel_size[2]
        is_known = side * self._scale != UNKNOWN_PIXEL
        if isinstance(self.grid, ImageStack):
            if self._scale == 1:
                return "denoised"
            return f"enlarged to {side:.4g} nm pixels" if is_known else f"enlarged {self._scale}-fold"
        if self.grid.factor == 1:
            return "completed along z"
        if is_known:
            return f"reconstructed to isotropic {side:.4g} nm voxels"
        return f"upsampled {float(self.grid.factor):g}-fold along z"

    def _means(self) -> str:
        if self.facts.estimator == CUBIC and not has_wide_gaps(self.grid):
            return "cubic interpolation"
        return "linear interpolation" if self._is_linear else f"a neural network ({self.model.name})"

    def _corrections(self) -> Iterator[str]:
        """Describe how the input was combined, corrected and aligned."""
        source = self.source
        chain = [link for _, link in source.made.chain()] if source.made else []
        reading = next((link.settings["reading"] for link in chain if "reading" in link.settings), {})
        assert isinstance(reading, dict)
        if reading.get("frames"):
            yield "Repeated scans of the field were first aligned and averaged."
        if reading.get("channel") == "all":
            yield "The signals of the detectors were first combined."

        corrected = Counter(source.corrected)
        if corrected["inverted"]:
            yield f"The inverted contrast of {plural(corrected['inverted'], 'slice')} was corrected."
        if corrected["repaired"] or corrected["marked"]:
            yield "Damaged regions were filled in from adjacent slices."
        if source.missing:
            yield f"Missing or unusable slices were left out and estimated ({len(source.missing)} in all)."
        if source.destriped:
            yield "Stripes were removed."
        if source.evened:
            yield "The brightness of the slices was equalised."
        if moved := source.slices_moved:
            count = moved.get("slices")
            slices = plural(count, "slice") if isinstance(count, int) else "the slices"
            yield f"The alignment moved {slices} by up to {moved['largest']:.1f} pixels."

    def _denoising(self) -> Iterator[str]:
        """Describe the denoising before gaps were filled, unless it simply applied to all slices."""
        step = self.facts.denoising
        if step is None:
            return
        measured = self.grid.slices - len(self.source.missing)
        if step.slices < measured:
            yield f"Only the noisy slices were denoised ({step.slices} of {measured})."
        if self._sampler.neighbours:
            yield "Each slice was denoised together with the adjacent ones."
        if self.grid.thick:
            return
        if not step.replaced:
            yield "The denoised slices served only as the network's input, and the measured ones were kept."
        elif step.replaced < step.slices:
            yield f"The denoised slices replaced {step.replaced} of the measured ones in the result."
        if step.in_part:
            yield f"In {plural(step.in_part, 'slice')} with little noise, only a part of it was removed."

    def _estimator(self) -> Iterator[str]:
        """Say what the network's output is, or where it was used."""
        estimator, grid = self.facts.estimator, self.grid
        if estimator == BLENDED:
            yield "In gaps of less than two pixels, the result was averaged with cubic interpolation."
        elif estimator == CUBIC:
            widths = [grid.width(gap) for gap in range(grid.gaps) if grid.generated(gap)]
            if has_wide_gaps(grid) and min(widths) < MINIMUM_FACTOR:
                yield "Gaps of less than two pixels were filled by cubic interpolation."
        elif estimator and not (self._is_linear or self._is_unchanged):
            # the stored wording is part of a plan, and must stay as it is
            yield f"The result is the {estimator.replace('a network of its own', 'a regression network')}."

    def _options(self) -> Iterator[str]:
        """Describe the settings that change what becomes of the measured data."""
        sampler, step = self._sampler, self.facts.denoising
        all_replaced = step is not None and step.replaced == self.grid.slices
        is_interpolated = self.facts.estimator in (CUBIC, BLENDED)
        if sampler.consistent:
            yield "The new slices were corrected so that their average equals the measured slice."
        elif sampler.consistent is None and self.grid.thick and not (is_interpolated or all_replaced):
            yield "The new slices were matched to the measured ones as far as the noise of these allowed."
        if self.facts.shown_inverted:
            yield "The contrast was inverted for the network, and inverted back afterwards."
        if sampler.even and self.grid.real(0) is not None:
            yield "Measured slices were replaced by interpolating the generated ones beside them."
        if 0 < sampler.strength < 1 and (step or isinstance(self.grid, ImageStack)):
            yield f"The restored images were blended with the scan (strength {sampler.strength:g})."

    @property
    def _sampler(self) -> Sampler:
        return self.facts.sampler or Sampler()

    @property
    def _scale(self) -> int:
        return (self.facts.zoom or 2) if self.facts.task == "emdiffuse-r" else 1

    @property
    def _is_images(self) -> bool:
        return self.facts.kind == "images" or self.grid.length == 1

    @property
    def _is_linear(self) -> bool:
        return self.model.name.partition("@")[0] == "linear"

    @property
    def _is_unchanged(self) -> bool:
        return self.facts.task == "emdiffuse-n" and not self._sampler.strength


def checksums(models: Sequence[CitedModel]) -> list[str]:
    """Return a sentence with the checksums of the weights of some models; none if there are no models."""
    sums = [f"{model.weights[:12]} ({model.name})" for model in dict.fromkeys(models) if model.weights]
    if not sums:
        return []
    if len(sums) == 1:
        return [f"The SHA-256 checksum of the weights begins with {sums[0]}."]
    return [f"The SHA-256 checksums of the weights begin with {listed(sums)}."]


def listed(words: Sequence[str]) -> str:
    """Return words as "a, b and c"."""
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last


def methods_paragraph(plan: Plan, instrument: Instrument | None = None) -> str:
    """Return the paragraph on the restoration of a plan, whose input exists."""
    source = open_volume(plan.input)
    model = cite(plan.model, str(plan.facts.model), plan.facts.weights)
    size = restored_voxel_size(plan, source)
    return Procedure(plan.facts, source.facts, plan.grid.z, size, model, instrument).paragraph()


def procedure_of(store: Path) -> Procedure:
    """Return how a restored store of a project was made; its input may have been deleted."""
    result = open_volume(store)
    plan = read_plan(store.with_name("plan.json"))
    facts = result.restoration
    # the result itself tells of the alignment, but not of all corrections
    source: VolumeFacts = facts
    with suppress(EmdiffuseError, ValueError, IndexError):
        source = _facts_of_input(plan, results=store.resolve().parents[3])
    model = cite(plan.model, str(facts.model), facts.weights)
    return Procedure(facts, source, plan.grid.z, result.voxel_size, model, _decided_instrument(store))


def _decided_instrument(store: Path) -> Instrument | None:
    """Return the instrument for which the steps of a restored store were decided, if any."""
    with suppress(EmdiffuseError, ValueError):
        return Instrument(str(read_link(store.with_name("steps.json")).settings.get("instrument")))
    return None


def _facts_of_input(plan: Plan, results: Path) -> VolumeFacts:
    if (plan.input / "zarr.json").exists():
        return open_volume(plan.input).facts
    kept = layout.kept_metadata(results, plan.input.resolve())
    return parse_facts(VolumeFacts, read_record(kept), kept)
