"""The `augmentation` section of a model: random changes to the training examples.

An example consists of a *condition*, the degraded input of the network, and a *target*, the image that it
should produce. A *gap* is the space between two measured (*real*) slices of a volume, which a model fills.
"""

from typing import Annotated

from pydantic import Field, model_validator
from pydantic.json_schema import SkipJsonSchema

from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.settings import Section, added_field


class ScanNoise(Section):
    """Noise like that of a scan, redrawn for every example."""

    level: tuple[Annotated[float, Field(gt=0, le=2)], Annotated[float, Field(gt=0, le=2)]] = Field(
        (0.008, 0.4),
        description="Lowest and highest standard deviation, as a fraction of the intensity range; levels are "
        "drawn log-uniformly.",
    )
    correlated: float = Field(
        0.5, ge=0, le=1, description="Fraction of examples whose noise is correlated between pixels."
    )
    share: float = added_field(
        0.0,
        ge=0,
        le=1,
        description="Fraction of the examples whose noisy image is replaced by its clean partner with such "
        "noise. This keeps a fine-tuned denoiser from forgetting other kinds of noise.",
    )

    @model_validator(mode="after")
    def _check_level_order(self) -> ScanNoise:
        if self.level[0] > self.level[1]:
            raise ValueError("`level` must list the lower number first")
        return self


class Augmentation(Section):
    """Random changes to an example. Only the condition is degraded; intensities lie in [-1, 1]."""

    gain: float = Field(
        0.0,
        ge=0,
        lt=1,
        description="Largest relative change of contrast, the same for condition and target; their "
        "brightness is shifted by up to half as much.",
    )
    inversion: float = Field(
        0.0,
        ge=0,
        le=1,
        description="Fraction of examples whose contrast is inverted, in condition and target.",
    )

    transposition: bool = Field(True, description="Swap y and x with probability 1/2.")
    blur: float = Field(0.0, ge=0, le=1, description="Fraction of examples whose condition is blurred.")
    noise: float = Field(
        0.0,
        ge=0,
        description="Largest standard deviation of the noise added to the condition (range [-1, 1]).",
    )
    contrast: float = Field(
        0.0,
        ge=0,
        lt=1,
        description="Largest relative change of the condition's contrast, and largest brightness shift.",
    )
    brightness_jump: float = Field(
        0.0, ge=0, description="Largest shift of the intensity of one real slice of a gap (range [-1, 1])."
    )
    disturbances: bool | Disturbances = added_field(
        False,
        description="Add the noise, flicker, warps and changes of contrast of real stacks to the slices of "
        "a gap. `true` covers all kinds; stating your own gains more.",
    )
    # For pretraining; see config/pretrained.
    denoiser: SkipJsonSchema[str | None] = added_field(None, pattern=r"^emdiffuse-n@\d+$")
    scan_noise: ScanNoise | None = added_field(
        None,
        description="Realistic scan noise, which is drawn anew for every example. It applies to pairs that "
        "consist of the same clean image twice, and to a `share` of the others.",
    )
