"""The `restorations` section of the configuration: which model restores which dataset, and how.

* A *sample* is one plausible restoration, drawn by diffusion. The *posterior mean* is the average of all.
* A *native* model has emdiffuse's own network, which predicts that mean in one pass. Its *variance head*, if
  it has one, also predicts the variance of the error.
* A *gap* is the space between two measured slices of a volume, which a model fills with new slices.
"""

from enum import StrEnum
from typing import Any, Literal

from pydantic import Field, ValidatorFunctionWrapHandler, field_validator, model_validator
from pydantic.json_schema import SkipJsonSchema

from emdiffuse.config.names import Name
from emdiffuse.config.settings import Section, added_field, optional_keys_config

DEFAULT_LABEL = "restorer"
"""The name of a restoration that names no model."""


class Precision(StrEnum):
    """Numerical precision of a network."""

    auto = "auto"
    float32 = "float32"
    tf32 = "tf32"
    bfloat16 = "bfloat16"
    float16 = "float16"


def shown_name(subject: str) -> str:
    """Return ``dataset/label`` as messages show it: without the default label, which no user has chosen."""
    return subject.removesuffix(f"/{DEFAULT_LABEL}")


class Sampler(Section):
    """How a trained network is run."""

    name: Literal["ddpm", "ddim", "dpm++", "unipc", "heun"] | None = Field(
        None, description="Sampler; by default the model's own, which a reverse process always uses."
    )
    steps: int | None = Field(
        None,
        ge=1,
        le=100_000,
        description="Sampling steps, each of one network evaluation (two with Heun); by default the model's "
        "own, usually 8. Fewer give too smooth samples. For a native model, 1 gives the mean, and more ask "
        "for a sample.",
    )
    samples: int = Field(
        1,
        ge=1,
        le=100_000,
        description="Number of samples; with 2 or more, their spread is written as the uncertainty. They "
        "change the image of a native model only with `texture`. For a volume, they need at least 4 `steps`.",
    )
    uncertainty: bool = added_field(
        False,
        description="Also write the standard deviation of the error, which the variance head predicts, or "
        "with 2 or more `samples` their spread.",
    )
    texture: float | None = Field(
        None,
        ge=0,
        le=1,
        description="How much of a sample's texture to keep: mean + t * (sample - mean). The default is 0, "
        "or 1 if `steps` asks for a single sample.",
    )
    sharpen: float = Field(
        0.0,
        ge=0,
        le=1,
        description="Make the mean less smooth, for display; try 0.3. It sharpens images, but only adds "
        "grain between slices. It needs a native model, and excludes `texture`.",
    )
    ensemble: SkipJsonSchema[Literal[1, 8]] = 1  # see `removed_keys`
    seed: int = Field(0, ge=0, lt=2**63, description="Random seed of the noise.")
    empty: Literal["plain", "mark", "restore"] | None = Field(
        None,
        description="In empty regions, such as resin, `plain` interpolates or averages, `mark` only marks "
        "them, and `restore` treats them like tissue. The default is `plain` for samples, and `mark` for the "
        "mean of a pretrained model.",
    )
    strength: float = added_field(
        1.0,
        ge=0,
        le=1,
        description="How strongly an image is restored: image + s * (restored - image).",
    )
    even: bool = added_field(
        False,
        description="Give the measured slices of a volume the texture of the new ones, by interpolating "
        "them from these.",
    )
    hide_annotations: bool | None = added_field(
        None,
        description="Hide data bars, scale bars, labels, padding and a clipped background from the network; "
        "they stay in the result. On by default for raw data.",
    )
    neighbours: bool | None = added_field(
        None,
        description="Denoise each slice together with its neighbours. The default for close slices of raw "
        "data.",
    )
    denoise_first: bool | None = added_field(
        None,
        description="Before gaps are filled, true denoises all slices and false none; by default their noise "
        "decides. In a derived dataset without a `denoiser`, only the network sees them denoised.",
    )
    smooth_uncertainty: bool | None = added_field(
        None,
        description="Smooth the spread of two or more samples, which is noisy if they are few. On by "
        "default.",
    )
    consistent: bool | None = Field(
        None,
        description="Correct the result so that its averages reproduce the measured thick slices. By "
        "default, `vemdiffuse` does so for clean slices, and less for noisy ones.",
    )

    @property
    def draws(self) -> bool:
        """Whether samples are drawn, rather than only the posterior mean of a native model."""
        return self.samples > 1 or bool(self.texture or self.sharpen) or (self.steps or 1) > 1

    @property
    def smooths_map(self) -> bool:
        """Whether the spread of samples is smoothed; the output of a variance head is smooth already."""
        return bool(self.smooth_uncertainty) and self.samples > 1

    @property
    def has_map(self) -> bool:
        """Whether the result has an uncertainty, from the variance head or from samples."""
        return self.uncertainty or self.samples > 1

    @model_validator(mode="after")
    def _check_sampling_options(self) -> Sampler:
        if self.steps == 1 and self.name is None and self.texture:
            raise ValueError("`texture` needs a diffusion sample: omit `steps`, or set it to 2 or more")
        if self.sharpen and self.steps == 1:
            raise ValueError("`sharpen` needs sampling steps: omit `steps`, or set it to 2 or more")
        if self.sharpen and self.texture:
            raise ValueError("`sharpen` and `texture` exclude each other; remove one of the two")
        return self


class Tiling(Section):
    """How the work is divided into tiles and blocks."""

    tile: int = Field(
        256, ge=32, le=8192, multiple_of=16, description="Height and width of a tile, in pixels."
    )
    halo: int = Field(
        32,
        ge=0,
        description="Margin of a tile that is computed and discarded, in pixels; 48 or more if tiles "
        "must agree to the grey level.",
    )
    blend: int = Field(
        16, ge=8, multiple_of=2, description="Width of the seam in which two tiles blend, in pixels."
    )
    block: tuple[int, int, int] = Field(
        (4, 2, 2),
        description="The size of a block: the numbers of gaps, of tiles along y and of tiles along x. It "
        "limits the batches on a GPU.",
    )
    width: int | None = added_field(
        None, ge=32, le=8192, multiple_of=16, description="Width of a tile, if it is not square."
    )
    fit: bool = added_field(
        False,
        description="Enlarge the tiles for each image, within 0.8 GB per tile, so that overlaps cost least.",
    )

    @model_validator(mode="after")
    def _check_sizes(self) -> Tiling:
        if min(self.block) < 1:
            raise ValueError("`block` must have at least one gap and one tile along each axis")
        if 2 * self.halo + 3 * self.blend > min(self.tile, self.width or self.tile):
            raise ValueError("`tile` is too small: it must be at least 2 * `halo` + 3 * `blend`")
        return self


class Calibration(Section):
    """How intervals that contain the true values are calibrated."""

    dataset: Name = Field(
        description="The dataset to calibrate on: another one that the model restores with the same sampler, "
        "with a `truth` or a `second_scan`."
    )
    alpha: float = Field(
        0.1, gt=0, lt=1, description="Fraction of voxels whose true value may lie outside the interval."
    )
    block: int = Field(
        64,
        ge=16,
        description="If there are too few images for the guarantee, they are cut into blocks of this side "
        "length in pixels, which count as independent.",
    )


class Restoration(Section):
    """One dataset restored by one model."""

    model_config = optional_keys_config("model")

    dataset: Name = Field(description="The dataset to restore.")
    model: Name = Field(
        description="An entry of `models`, or a pretrained model such as `vemdiffuse`. Without it, the data "
        "decide. A trained model that has not beaten the pretrained one gives way to it, unless the result "
        "is scored or calibrated.",
    )
    name: Name | None = added_field(
        None,
        description="The name of the result's folder, by default that of the model, or `restorer`. It tells "
        "variants of one model apart.",
    )
    denoiser: Name | None = added_field(
        None,
        description="A denoising model of the configuration, for the step before gaps are filled.",
    )
    overrule_test: bool = added_field(
        False, description="Use a trained model even on a specimen that refuses it."
    )
    real_slices: SkipJsonSchema[Name | None] = None  # see `removed_keys`; the label of a result's input
    is_scored_row: SkipJsonSchema[bool] = Field(False, exclude=True)  # a sheet has given it its `truth`
    sampler: Sampler = Field(default_factory=Sampler, description="The sampler.")
    tiling: Tiling = Field(
        default_factory=Tiling, description="Tiles and blocks; by default fitted to the images."
    )
    truth: Name | None = Field(
        None,
        description="The isotropic dataset to compare with; for `keep_every`, the dataset it was made from.",
    )
    second_scan: Name | None = Field(
        None,
        description="Instead of a `truth`, for a `calibration`: a dataset of the same fields, scanned again "
        "with the same settings and aligned.",
    )
    calibration: Calibration | None = Field(
        None, description="Also write an interval for every voxel, calibrated on other data."
    )
    reliable: float = Field(
        0.12,
        gt=0,
        description="Largest score of a reliable image; the score is the 99th percentile of its uncertainty, "
        "as a fraction of the robust intensity range.",
    )

    @model_validator(mode="before")
    @classmethod
    def _default_to_no_model(cls, values: Any) -> Any:
        return {"model": "", **values} if isinstance(values, dict) else values

    @field_validator("model", mode="wrap")
    @classmethod
    def _accept_empty_model(cls, name: Any, validate: ValidatorFunctionWrapHandler) -> Any:
        """Keep the model empty until the workflow has chosen one."""
        return "" if name in ("", None) else validate(name)

    @property
    def label(self) -> str:
        """The name that distinguishes the restorations of a dataset, in paths and in the report."""
        return self.name or self.model or DEFAULT_LABEL

    @property
    def title(self) -> str:
        """The name of the restoration in messages."""
        return shown_name(f"{self.dataset}/{self.label}")

    @property
    def key(self) -> str:
        """The name that distinguishes all restorations of a project."""
        return f"{self.dataset}/{self.label}"

    @property
    def file_name(self) -> str:
        """The name of the exported result, without an extension."""
        return self.dataset if self.label == DEFAULT_LABEL else f"{self.dataset}-{self.label}"

    @property
    def models(self) -> list[str]:
        """The names of all models that take part."""
        return [name for name in (self.model, self.denoiser) if name]

    @model_validator(mode="after")
    def _refuse_conflicting_keys(self) -> Restoration:
        if self.second_scan is not None and self.second_scan == self.dataset:
            raise ValueError("`second_scan` is the dataset itself; name its repeated scan")
        if self.second_scan is not None and self.truth is not None:
            raise ValueError("`second_scan` stands in for a `truth`; remove one of the two")
        return self

    @model_validator(mode="after")
    def _check_calibration(self) -> Restoration:
        if self.calibration is None:
            return self
        if not self.sampler.has_map:
            raise ValueError("`calibration` needs `sampler.samples` of 2 or more, or `sampler.uncertainty`")
        if self.sampler.texture or self.sampler.sharpen:
            key = "texture" if self.sampler.texture else "sharpen"
            raise ValueError(f"`calibration` sets intervals around the mean; remove it or `sampler.{key}`")
        if self.sampler.even:
            raise ValueError("`calibration` cannot cover the slices that `sampler.even` replaces; remove one")
        if self.denoiser:
            raise ValueError("`calibration` cannot cover the slices that `denoiser` restores; remove one")
        return self
