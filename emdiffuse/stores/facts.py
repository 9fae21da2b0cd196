"""The metadata of a store: the attribute ``emdiffuse`` of its group, as typed records.

* A *store* is a Zarr folder that one stage of the workflow writes and later stages read. A `Record` is an
  immutable pydantic model. An `added_field` is one that the stores of earlier versions lack.
* Unknown keys, wrong types and numbers that are not finite raise a `StoreError`, since they mean that the
  store was edited, or is of another version.
* An OME-Zarr image without that attribute comes from another program. It can still be viewed, or used as a
  reference.
"""

from fractions import Fraction
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, JsonValue, PlainSerializer

from emdiffuse.config import Sampler
from emdiffuse.config.settings import Record, added_field, parse_record
from emdiffuse.config.slice_numbers import with_file_names
from emdiffuse.config.tasks import Scale
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.stores.provenance import Provenance, SourceFile, without_paths
from emdiffuse.stores.survey import InputSurvey

Task = Literal["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"]
Diagnostics = dict[str, JsonValue]
"""Measurements for display only; no stage reads them."""
CompactIntensity = Annotated[Intensity, PlainSerializer(lambda intensity: intensity.as_json())]


class StoreMetadata(Record):
    """The metadata that every store has: the name of its `dataset`, and its provenance (`made`)."""

    dataset: str | None = None
    made: Provenance | None = None


class Artefact(Record):
    """A structured artefact found by `acquisition.defects.stripes`; `amount` is its standard deviation."""

    kind: Literal["vertical stripes", "horizontal stripes", "brightness bands", "line jitter"]
    amount: float
    unit: Literal["grey levels", "pixels"]

    @property
    def description(self) -> str:
        """Return the artefact in words."""
        return f"{self.kind}, {self.amount:.3g} {self.unit}"


class DisplayHints(Record):
    """Display hints from the source.

    * frames: whether the slices are the frames of a movie.
    * interval: seconds per frame.
    * window: the intensities that are shown as black and white.
    """

    frames: bool = False
    interval: float | None = None
    channel: str | None = None
    window: tuple[float, float] | None = None


class VolumeMetadata(StoreMetadata):
    """The metadata of an acquired or registered volume, or of separate images (`kind`).

    * thickness: fraction of the slice spacing that each slice averages over.
    * positions: position of each slice in nanometers, if the user stated them.
    * missing: the indices of the slices that are missing or cannot be trusted, in order.
    * valid: top, bottom, left and right (half open) of the image without its data bar.
    * overlap: the same for the region in which a registered ground truth covers all of its input images.
    * derived_from, factor, degraded: the parent of a derived dataset, and how it was derived.
    * alignment, slices_moved: the result of the alignment check, and the corrections applied.
    * corrected: see `Source`.
    * destriped, evened: whether stripes were removed, and the brightness of the slices equalised.
    * placement: where its voxels lie in the raw data; unknown if an earlier version converted these.
    * survey: what was measured of the raw data for the stage `decide`.
    * findings: the defects of the slices; None if they were not examined, as by an earlier version.
    * slice_files: the name of the file of each slice, if a stack has several.
    * warnings: see `runtime.result_warnings`; None outside a project, and if an earlier version made it.
    * earlier_methods: the methods paragraph of its source, if emdiffuse had made that.
    """

    written_as = "volume"
    stage: Literal["acquire", "register", "restored"] | None = None
    kind: Literal["volume", "images"] = "volume"
    intensity: CompactIntensity | None = None
    sources: tuple[SourceFile, ...] = ()
    thickness: float = Field(0.0, ge=0, le=1)
    missing: tuple[Annotated[int, Field(ge=0)], ...] = ()
    valid: tuple[int, int, int, int] | None = None
    derived_from: str | None = None
    factor: Fraction | None = None
    degraded: Diagnostics | None = None
    alignment: Diagnostics | None = None
    slices_moved: Diagnostics | None = None
    artefacts: tuple[Artefact, ...] = ()
    destriped: bool = False
    corrected: dict[str, int] = added_field({})
    evened: bool = added_field(False)
    positions: tuple[float, ...] = added_field(())
    display: DisplayHints = added_field(DisplayHints())
    overlap: tuple[int, int, int, int] | None = added_field(None)
    placement: Placement | None = added_field(None)
    survey: InputSurvey | None = added_field(None)
    findings: tuple[Finding, ...] | None = added_field(None)
    slice_files: tuple[str, ...] = added_field(())
    warnings: tuple[str, ...] | None = added_field(None)
    earlier_methods: str = added_field("")

    @property
    def slices_aligned(self) -> bool:
        """Whether an alignment moved slices on the way from the raw data to this volume."""
        steps = self.placement.all_steps if self.placement else ()
        return bool(self.slices_moved) or any(step.alignment for step in steps)

    def with_file_names(self, message: str) -> str:
        """Add the file name after each slice that a message mentions."""
        return with_file_names(message, lambda z: "".join(self.slice_files[z : z + 1]))

    def placement_after(self, step: GridStep) -> Placement | None:
        """Return the placement of a volume that is made from this one."""
        return self.placement.then(step) if self.placement else None


class Coverage(Record):
    """The `scale` of intervals that miss a fraction `alpha` of the voxels; None if none achieves that."""

    alpha: float
    scale: float | None = None


class CalibrationMetadata(StoreMetadata):
    """The calibration of uncertainty intervals; see `evaluation.calibration`.

    If a second scan was used instead of ground truth, `noise` is its standard deviation in intensities.
    """

    written_as = "calibration"
    model: str | None = None
    truth: str | None = None
    scale: float = Field(gt=0)
    floor: float | None = None
    alpha: float = 0.1
    delta: float = 0.1
    unit: str = ""
    units: int = 0
    risk: float | None = None
    noise: float | None = None
    levels: tuple[Coverage, ...] = ()
    sampler: Sampler
    weights: str
    sources: tuple[SourceFile, ...] = ()


class Reliability(Record):
    """Uncertainty scores of the generated slices; see `restoration.output.stitch.reliability`."""

    slices: tuple[int, ...]
    scores: tuple[float, ...]
    threshold: float
    reliable: int


class EmptyRegionSummary(Record):
    """The empty regions, in which there is nothing to restore; see `restoration.corrections.empty`.

    * share: the fraction of the generated voxels that are empty.
    * block: the binning of the layer ``empty``.
    * contrast, noisy: the thresholds of the detection.
    """

    share: float = Field(ge=0, le=1)
    block: int
    contrast: float
    noisy: float


class RealSlices(Record):
    """The restoration of a volume's real slices before its gaps were filled, up to version 0.8.0."""

    model: str
    estimator: str
    weights: str
    hash: str


class DenoisingSummary(Record):
    """A summary of the denoising step before gaps were filled.

    * slices: the number of slices that were denoised.
    * replaced: the number of slices whose denoised version appears in the result.
    * in_part: how many of those were only partly replaced.
    """

    model: str
    weights: str
    slices: int
    replaced: int
    in_part: int = added_field(0)


class RestoredMetadata(VolumeMetadata):
    """The metadata of a restored volume or image, and of the other images in its store.

    It identifies training data only by their checksums, also where an earlier version has recorded names.
    """

    stage: Literal["restored"] = "restored"
    made: Annotated[Provenance, AfterValidator(lambda made: made.without_training_names())] | None = None
    version: str | None = None
    model: str | None = None
    task: Task | None = None
    estimator: str | None = None
    sampler: Sampler | None = None
    weights: str | None = None
    calibration: CalibrationMetadata | None = None
    training_sources: Annotated[tuple[SourceFile, ...], AfterValidator(without_paths)] = ()
    zoom: Literal[3, 4] | None = added_field(None)
    real_slices: RealSlices | None = None
    denoising: DenoisingSummary | None = added_field(None)
    shown_inverted: int = added_field(0)  # slices whose bright membranes the network saw dark
    returned_detail: Literal["evenly", "at structures"] | None = added_field(None)
    reliability: Reliability | None = None
    empty: EmptyRegionSummary | None = None


class PairField(Record):
    """One field of view in a store of pairs.

    * excluded: the reason why it is not trained on, if any.
    * likeness: the gain and offset that map the fixed image's intensities to the moving one's.
    * repeats: the group of an earlier pair that shows the same tissue.
    * has_noisy_target: whether the target is the average of a few frames, from which the input was left out.
    """

    group: str
    name: str = ""
    specimen: str = ""
    level: str = ""
    quality: Diagnostics | None = None
    excluded: str | None = None
    likeness: tuple[float, float] | None = added_field(None)
    repeats: str | None = added_field(None)
    has_noisy_target: bool = added_field(False)


class PairsMetadata(StoreMetadata):
    """The metadata of a store of image pairs.

    * skipped: for each unused image, the reason.
    * scans: the names of the scans, if both images of a pair are noisy.
    """

    written_as = "pairs"
    stage: Literal["acquire", "register"]
    kind: Literal["pairs"] = "pairs"
    scale: Scale
    sources: tuple[SourceFile, ...] = ()
    fields: tuple[PairField, ...] = Field(min_length=1)
    skipped: dict[str, str] = Field(default_factory=dict)
    scans: tuple[str, ...] | None = None
    derived_from: str | None = None
    degraded: Diagnostics | None = None


MAX_ISOTROPIC_ROUGHNESS = 1.3
"""Largest ratio of the tissue's change along z to that in the plane at which it counts as isotropic.

At a ratio of 1.5, the gain that training reported on side views (lateral planes) did not hold along z.
"""


class NoiseCorrelation(Record):
    """Noise correlation of pixels 1, 2, ... apart, in the patches that 0.8.0 cut from single scans."""

    y: tuple[float, ...]
    x: tuple[float, ...]


class LateralPlanes(Record):
    """The slice spacing in pixels, and the `roughness` of the tissue along z; see `patches.lateral`."""

    spacing: int = Field(ge=1)
    roughness: float

    @property
    def objection(self) -> str:
        """Why a gain on the lateral planes would not hold along z, if there is such a reason."""
        if self.roughness <= MAX_ISOTROPIC_ROUGHNESS:
            return ""
        return f"the tissue changes {self.roughness:.1f} times as much along z as sideways"


class PatchMetadata(StoreMetadata):
    """The metadata of a patch store; see `patches.cut`.

    * noisy: the self-supervision scheme, if any.
    * noisy_targets: whether some targets are known to be noisy, although the model is not self-supervised.
    * measured: whether the validation patches have ground truth.
    * section_sources: the raw files of the thick sections in the store, which its hash does not cover.
    * pixels: the range of pixel sizes, in nanometers.
    * zoom: the scale of the pairs, if above 2.
    * blocks: whether the store holds blocks to crop from; earlier versions stored a grid of training patches.
    """

    written_as = "patches"
    stage: Literal["patches"] = "patches"
    task: Task
    factors: tuple[int, ...]
    datasets: tuple[str, ...]
    columns: tuple[str, ...]
    sources: tuple[SourceFile, ...] = ()
    section_sources: tuple[SourceFile, ...] = added_field(())
    residual_scale: float | None = None  # only earlier versions stored it
    noisy: Literal["hidden pixels", "second scan"] | None = None
    measured: bool = True
    noise: NoiseCorrelation | None = None
    pixels: tuple[float, float] | None = added_field(None)
    lateral: LateralPlanes | None = added_field(None)
    published_range: bool = added_field(False)
    zoom: Literal[3, 4] | None = added_field(None)
    noisy_targets: bool = added_field(False)
    blocks: bool = added_field(False)


def parse_metadata[MetadataType: StoreMetadata](
    kind: type[MetadataType], content: Any, path: Path
) -> MetadataType:
    """Parse the metadata of a store from its attribute, as a record of the class `kind`."""
    remedy = "it was edited, or made by another version; run the stage that created it again"
    if not isinstance(content, dict):
        raise StoreError(f"{path}: not a store made by emdiffuse; {remedy}", path)
    return parse_record(kind, content, path, StoreError, remedy)


def require_provenance(metadata: StoreMetadata, path: Path) -> Provenance:
    """Return the provenance of a store; raise `StoreError` if it is not recorded."""
    if metadata.made is None:
        raise StoreError(
            f"{path}: its provenance is not recorded, as in stores of earlier versions; run the stage that "
            "created it again",
            path,
        )
    return metadata.made


EMPTY_LAYER = "empty"
"""Name of the image in a result that marks the regions without structure."""
