"""The `models` section of the configuration: task, patches, network and training; or weights.

* The tasks are denoising (emdiffuse-n), super-resolution (emdiffuse-r), and filling the *gaps* between the
  slices of a volume, learned from an isotropic volume (vemdiffuse-i) or an anisotropic one (vemdiffuse-a).
* The *native* network is emdiffuse's own, and the *published* one is the U-Net of Lu et al. 2024.
* The *mean* is the posterior mean, the average of all plausible restorations. A native network predicts it in
  one pass from pure noise. Its *sampler* draws one plausible restoration in several steps.
* *Lateral planes* are the side views of a volume, (z, x) and (z, y), on which vemdiffuse-a is trained.
"""

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, field_validator, model_validator
from pydantic.json_schema import SkipJsonSchema

from emdiffuse.config.augmentation import Augmentation
from emdiffuse.config.datasets import Factor, Thickness, range_bounds
from emdiffuse.config.names import Name
from emdiffuse.config.published import with_published_defaults
from emdiffuse.config.registry import (
    ARCHITECTURES,
    COMPONENT_NAME_PATTERN,
    LOSSES,
    NETWORKS,
    PLUGIN_ARCHITECTURE,
    ArchitectureSupport,
    plugin_files,
)
from emdiffuse.config.settings import PathText, Section, added_field
from emdiffuse.config.tasks import TASKS

StepCount = Annotated[int, Field(ge=1)]
BlindSpotRadius = Annotated[int, Field(ge=0, le=16)]
ChannelCount = Annotated[int, Field(ge=8, le=2048, multiple_of=8)]
ChannelMultipliers = Annotated[
    tuple[Annotated[int, Field(ge=1, le=64)], ...], Field(min_length=1, max_length=8)
]
BlockCount = Annotated[int, Field(ge=1, le=16)]
BUILT_IN_NAMES = ("native", "unet", "unet3d", "mse", "difficulty", "even")
ComponentName = Annotated[
    str, AfterValidator(lambda name: name.lower() if name.lower() in BUILT_IN_NAMES else name)
]
"""The name of a network or a loss; letter case matters only in that of a plug-in."""


class Patches(Section):
    """The patch store that a model is trained on."""

    size: int = Field(
        64, ge=16, le=4096, multiple_of=8, description="Height and width of a patch, in pixels."
    )
    overlap: float = Field(
        0.5,
        ge=0,
        lt=1,
        description="Overlap of the few fixed training patches from which statistics are taken. Training "
        "itself crops at every offset.",
    )
    axes: tuple[Literal["z", "y", "x"], ...] = Field(
        ("z",),
        min_length=1,
        description="Axes of an isotropic volume along which gaps are cut (vemdiffuse-i). Fine-tuning uses "
        "all three, which gives more patches, but samples then vary too little along z.",
    )
    left_out_slices: SkipJsonSchema[bool] = False  # see `removed_keys`
    restored_planes: bool = added_field(
        False,
        description="For vemdiffuse-a, and its default in fine-tuning: cut the lateral planes from blocks "
        "that the pretrained model has restored, one for every 750 patches of `limit`, and learn only what "
        "the slices measured.",
    )
    restorer: SkipJsonSchema[str | None] = added_field(None)  # see `removed_keys`
    measured_planes: bool | None = added_field(
        None,
        description="For vemdiffuse-a with the published U-Net: take the lateral planes with one row for "
        "each slice, instead of interpolating them. This is the default with `recipe: published`.",
    )
    published_range: bool | None = added_field(
        None,
        description="For the published U-Net: map the grey values 0 and 255 to -1 and 1, instead of the "
        "measured range. By default, fine-tuning keeps the range of the starting model, and `recipe: "
        "published` has this one.",
    )
    validation: float = Field(
        0.125, gt=0, lt=1, description="Fraction of the volume, at its far end in z, held out for validation."
    )
    validation_datasets: tuple[Name, ...] = Field(
        (),
        description="Datasets from which a part is held out for validation; by default all. The others are "
        "used entirely for training.",
    )
    sections: tuple[Name, ...] | None = added_field(
        None,
        description="For fine-tuning vemdiffuse-i: datasets of thick slices, which the result must return "
        "when it is averaged over their depth. By default, those that the model restores and that have no "
        "ground truth; `[]` for none. A later change to these data does not repeat the training.",
    )
    context: SkipJsonSchema[Literal[0, 1]] = 0  # see `removed_keys`
    limit: int = Field(
        20000,
        ge=1,
        description="The amount of training data, in patches; they are drawn evenly from all the data.",
    )


DatasetWeights = dict[Name, Annotated[float, Field(gt=0)]]


class Examples(Section):
    """The mixture of training examples, as relative shares of datasets. Other datasets only validate."""

    simulated: DatasetWeights = Field(
        {},
        description="Datasets from which new examples are simulated at every step, such as `{cortex: 3, "
        "liver: 1}`. The clean images of pairs get noise of many kinds, and isotropic volumes are rotated "
        "and scaled. Some examples show particles, lattices or random fields instead.",
    )
    recorded: DatasetWeights = Field({}, description="Datasets whose patches are used as they are.")
    heavy: DatasetWeights = added_field(
        {},
        description="Datasets of pairs whose clean images are rotated, enlarged, and given noise of up to "
        "twice their contrast. If there are any, they alone train the later steps of the reverse process.",
    )
    teacher: str | None = added_field(
        None,
        pattern=r"^emdiffuse-[nr]@\d+$",
        description="A version of the pretrained model, such as emdiffuse-n@10. The mean is held close to "
        "its result on all but the `heavy` examples, so that it does not forget what that version knows.",
    )


class MeanNetwork(Section):
    """A separate network for the posterior mean, without biases and norms."""

    channels: ChannelCount = Field(32, description="Channels at half resolution.")
    multipliers: ChannelMultipliers = Field(
        (1, 2, 4), description="Channels of each level, in units of `channels`."
    )
    blocks: BlockCount = Field(2, description="Residual blocks per level, each way.")


class Network(Section):
    """The network."""

    architecture: ComponentName = Field(
        "native",
        pattern=COMPONENT_NAME_PATTERN,
        description="`native`: the efficient network; `unet`: the published U-Net; `unet3d`: that U-Net in "
        "3-D, which is trained like the native network, and restores all slices of a gap together (volumes, "
        "one factor); or the name that a plug-in registers.",
    )
    channels: ChannelCount = Field(
        32,
        description="Channels at the finest level (for native, at half resolution). "
        "Fine-tuning keeps those of the starting model.",
    )
    multipliers: ChannelMultipliers | None = Field(
        None,
        description="Channels of each level, in units of `channels`; by default [1, 2, 4], for U-Nets [1, "
        "2, 4, 8].",
    )
    blocks: BlockCount | tuple[BlockCount, ...] = Field(
        2,
        description="Residual blocks per level. For the native network this may be a list, finest level "
        "first. Fine-tuning uses at least as many as the starting model has.",
    )
    detail_channels: int = added_field(
        0,
        ge=0,
        le=2048,
        multiple_of=8,
        description="For gaps: run the levels on binned slices, which is faster, and add the fine detail "
        "with this many channels. Fine-tuning keeps those of the starting model.",
    )
    dropout: float = Field(0.0, ge=0, lt=1, description="Dropout in the residual blocks (of the U-Nets).")
    checkpointing: bool = Field(
        False,
        description="Recompute activations in the backward pass: less memory, more time.",
    )
    mean: MeanNetwork | None = added_field(
        None,
        description="A separate network for the posterior mean of images; the native one then only draws "
        "samples. Fine-tuning keeps that of the starting model.",
    )
    reverse_process: bool = added_field(
        False,
        description="For images: train the mean network at all noise levels, so that it also sharpens and "
        "draws samples. Fine-tuning keeps that of the starting model.",
    )
    options: dict[str, Any] = added_field(
        {}, description="For the network of a plug-in: keyword arguments of its constructor."
    )

    @property
    def kind(self) -> ArchitectureSupport:
        """The keys and losses that this architecture supports."""
        return ARCHITECTURES.get(self.architecture, PLUGIN_ARCHITECTURE)

    @model_validator(mode="after")
    def _check_sizes(self) -> Network:
        levels = len(self.multipliers or MeanNetwork().multipliers)
        if self.mean and len(self.mean.multipliers) > levels:
            raise ValueError("`mean.multipliers` lists more levels than `multipliers`; shorten it")
        if not isinstance(self.blocks, int) and (self.architecture != "native" or len(self.blocks) != levels):
            raise ValueError("`blocks` must be one number, or for the native network one for each level")
        multiple = self.kind.channel_multiple
        if self.channels % multiple:
            raise ValueError(
                f"`channels` of the architecture {self.architecture} must be a multiple of {multiple}"
            )
        return self


class Training(Section):
    """The training loop."""

    steps: int = Field(
        20000,
        ge=1,
        description="Optimiser steps. Like `minutes` and `patience`, they can change during a training.",
    )
    extra_steps: StepCount | tuple[StepCount, ...] = added_field(
        (),
        description="Continue a finished run for this many steps, with a new warm-up and decay; a list "
        "gives several rounds.",
    )
    minutes: float | None = Field(None, gt=0, description="Wall time after which training stops.")
    patience: int | None = Field(
        10,
        ge=1,
        description="Stop early after this many validations without improvement; null disables early "
        "stopping.",
    )
    batch: int = Field(8, ge=1, description="Patches per step.")
    accumulate: int = Field(
        1, ge=1, description="Parts into which a batch is split to save memory (gradient accumulation)."
    )
    learning_rate: float = Field(1e-3, gt=0, description="Peak learning rate.")
    warmup: int = Field(100, ge=0, description="Steps of linear warm-up, before the cosine decay.")
    weight_decay: float = Field(1e-4, ge=0, description="Decoupled weight decay, as in AdamW.")
    ema: float = Field(0.999, ge=0, lt=1, description="Decay of the moving average of the weights.")
    loss: ComponentName = Field(
        "mse",
        pattern=COMPONENT_NAME_PATTERN,
        description="`mse`: the squared error; `difficulty`: the published difficulty-aware loss (U-Nets); "
        "`even`: light and heavy noise count equally (native); or the name that a plug-in registers.",
    )
    mean_share: float = Field(
        0.5,
        gt=0,
        le=1,
        description="Fraction of a batch at pure noise, where a native network learns the posterior mean. "
        "The rest trains the sampler, or the later steps of a reverse process. With 1, training is fastest, "
        "but a model of gaps draws no samples. One of images then gets a sampler of grain from "
        "`uncertainty_share`, or keeps the sampler of its starting model.",
    )
    uncertainty_share: float = added_field(
        0.0,
        ge=0,
        le=1,
        description="Fraction of `steps` and `minutes` for a last round, in which a native model learns the "
        "variance of its errors, and for images without a reverse process their grain. With 1, the starting "
        "model's mean is kept.",
    )
    blind_spot: SkipJsonSchema[tuple[BlindSpotRadius, BlindSpotRadius] | None] = None  # see `removed_keys`
    validate_every: int = Field(500, ge=1, description="Steps between validations.")
    feed: SkipJsonSchema[str] = "auto"  # see `removed_keys`
    checkpoint_minutes: float = Field(2.0, gt=0, description="Minutes between saved states.")
    precision: Literal["auto", "float32", "tf32", "bfloat16", "float16"] = Field(
        "auto", description="Precision of the network; auto chooses it by device."
    )
    init_from: PathText | None = Field(
        None,
        description="The model to fine-tune: an entry of `models`, a pretrained model or a folder; null "
        "starts from scratch. The default is the pretrained model, unless `network` sets another "
        "architecture or width, or there are no clean images.",
    )
    seed: int = Field(0, ge=0, description="Random seed of weights, data order and noise.")
    optimizer: Literal["adamw", "muon"] = added_field(
        "adamw",
        description="`muon` orthogonalises the update of each convolution (Jordan et al. 2024), which "
        "learns more per step; other weights are trained by AdamW. A project takes it by default.",
    )

    @property
    def rounds(self) -> tuple[int, ...]:
        """The steps of each round: `steps`, and then the `extra_steps`."""
        return (self.steps, *([self.extra_steps] if isinstance(self.extra_steps, int) else self.extra_steps))

    @property
    def trains_sampler(self) -> bool:
        """Whether `mean_share` leaves any example of a batch for training the sampler."""
        return round(self.mean_share * self.batch) < self.batch

    def part(self, share: float) -> Training:
        """Return the settings for a fraction of the steps and minutes, with at least one step."""
        steps = max(round(share * self.steps), 1)
        minutes = share * self.minutes if share and self.minutes else None
        return self.but(steps=steps, minutes=minutes, uncertainty_share=0.0)

    @field_validator("extra_steps")
    @classmethod
    def _wrap_in_tuple(cls, steps: int | tuple[int, ...]) -> tuple[int, ...]:
        return (steps,) if isinstance(steps, int) else steps  # both spellings have the same hash


class Model(Section):
    """A model: its task, training data, network and training; or its weights."""

    task: Literal["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"] = Field(
        description="The task that the model learns."
    )
    datasets: tuple[Name, ...] = Field(
        (),
        description="The training datasets. The model is never evaluated on them, except on slices that "
        "`keep_every` left out.",
    )
    weights: PathText | None = Field(
        None,
        description="Use existing weights instead of training: a pretrained model (emdiffuse-n, emdiffuse-r, "
        "vemdiffuse), a model folder, or a published checkpoint (.pth).",
    )
    recipe: Literal["published"] | None = added_field(
        None,
        description="Take the network, the patches and the training of the paper as the defaults: its U-Net "
        "from scratch, for 1,000,000 steps of 64 patches of 256 pixels.",
    )
    factor: Factor | tuple[Factor, ...] | None = Field(
        None,
        description="The anisotropy factors to train for, which volume tasks require. The model also "
        "handles factors between them, and treats any other as the nearest of them.",
    )
    thickness: Thickness | tuple[Thickness, Thickness] = Field(
        0.0,
        description="The slice thickness to train for, as a fraction of the spacing; a number or a range.",
    )
    patches: Patches = Field(default_factory=Patches, description="The patch store.")
    examples: SkipJsonSchema[Examples | None] = added_field(None)  # for pretraining; see config/pretrained
    augmentation: Augmentation = Field(
        default_factory=Augmentation, description="Random changes to the training examples."
    )
    network: Network = Field(default_factory=Network, description="The architecture and size of the network.")
    training: Training = Field(
        default_factory=Training, description="The length, optimiser and loss of training."
    )
    plugins: tuple[PathText, ...] = added_field(
        (),
        description="Python files that register the model's network or loss. They are executed, and a "
        "change in one repeats the training.",
    )

    @property
    def volumetric(self) -> bool:
        """Whether the model fills the gaps between slices."""
        return TASKS[self.task].volumetric

    @property
    def factors(self) -> tuple[int, ...]:
        """The anisotropy factors, in increasing order; (1,) for images."""
        if self.factor is None:
            return (1,)
        return (self.factor,) if isinstance(self.factor, int) else tuple(sorted(set(self.factor)))

    @property
    def thicknesses(self) -> tuple[float, float]:
        """The range of thicknesses, lowest first."""
        return range_bounds(self.thickness)

    @property
    def starts_from_pretrained(self) -> bool:
        """Whether the entry leaves `init_from` open, and its network fits the pretrained weights."""
        has_own_width = self.network.model_fields_set & {"channels", "multipliers", "detail_channels", "mean"}
        fits = self.network.architecture == "native" and not (has_own_width or self.patches.context)
        return fits and not self.examples and "init_from" not in self.training.model_fields_set

    @property
    def is_fine_tuned(self) -> bool:
        """Whether training starts from another model, by the user's choice or by default."""
        return bool(self.training.init_from) or self.starts_from_pretrained

    @property
    def simulates_examples(self) -> bool:
        """Whether scans or gaps are simulated during training, as for a model of general use."""
        return self.examples is not None and bool(self.examples.simulated or self.examples.heavy)

    @model_validator(mode="before")
    @classmethod
    def _apply_recipe_defaults(cls, values: Any) -> Any:
        is_published = isinstance(values, dict) and values.get("recipe") == "published"
        return with_published_defaults(values) if is_published else values

    @model_validator(mode="after")
    def _check_task(self) -> Model:
        if self.weights is not None:
            self._refuse_training_keys()
            return self
        if not self.datasets:
            raise ValueError("`datasets` is missing: name the training data, or give `weights`")
        self._check_volume_keys()
        self._check_patches()
        self._check_training_options()
        return self

    def _refuse_training_keys(self) -> None:
        """Refuse the keys that would have no effect on a model whose weights are given."""
        for key, field in type(self).model_fields.items():
            if key in ("task", "weights", "plugins"):
                continue
            value = getattr(self, key)
            if value and value != field.get_default(call_default_factory=True):
                raise ValueError(f"`{key}` is for training, but `weights` are given; remove one of the two")

    def _check_volume_keys(self) -> None:
        """Require the keys that describe gaps for a model of volumes, and refuse them for one of images."""
        volumetric = self.volumetric
        if volumetric:
            if not self.factor:
                raise ValueError(
                    f"`factor` is missing: {self.task} needs the anisotropy factors to train for"
                )
        elif self.factor is not None:
            raise ValueError(f"`factor` is for volumes, but {self.task} restores images; remove it")
        elif self.thickness:
            raise ValueError(f"`thickness` is for volumes, but {self.task} restores images; remove it")
        elif self.augmentation.disturbances:
            raise ValueError("`augmentation.disturbances` is for volumes; for images, use `scan_noise`")

        fills_gaps_natively = volumetric and self.network.architecture == "native"
        if self.augmentation.denoiser and not fills_gaps_natively:
            raise ValueError("`augmentation.denoiser` is for native networks that fill gaps; remove it")

    def _check_patches(self) -> None:
        """Refuse the keys of `patches` that belong to another task."""
        patches = self.patches
        if unknown := set(patches.validation_datasets) - set(self.datasets):
            raise ValueError(
                f"`patches.validation_datasets` names {min(unknown)}, which is not in `datasets`"
            )
        if patches.axes != Patches().axes and self.task != "vemdiffuse-i":
            raise ValueError("`patches.axes` is for vemdiffuse-i; remove it")
        if patches.restored_planes and self.task != "vemdiffuse-a":
            raise ValueError("`patches.restored_planes` is for vemdiffuse-a; remove it")
        if patches.measured_planes and self.task != "vemdiffuse-a":
            raise ValueError("`patches.measured_planes` is for vemdiffuse-a; remove it")
        if patches.sections and self.task != "vemdiffuse-i":
            raise ValueError("`patches.sections` is for vemdiffuse-i; remove it")

    def _check_training_options(self) -> None:
        """Refuse the training options that do not suit the task."""
        noise = self.augmentation.scan_noise
        adds_scan_noise = noise is not None and noise.share > 0
        if adds_scan_noise and self.task != "emdiffuse-n":
            raise ValueError("`augmentation.scan_noise.share` is for emdiffuse-n; remove it")
        if self.training.uncertainty_share == 1 and not self.is_fine_tuned:
            raise ValueError("`training.uncertainty_share: 1` leaves no steps for the mean; lower it")
        if self.network.mean and self.volumetric:
            raise ValueError("`network.mean` is for images; remove it")
        if self.network.detail_channels and not self.volumetric:
            raise ValueError("`network.detail_channels` is for volumes; remove it")
        if self.network.reverse_process and self.volumetric:
            raise ValueError("`network.reverse_process` is for images; remove it")

    @model_validator(mode="after")
    def _check_examples(self) -> Model:
        if self.examples is None:
            return self
        example_datasets = {*self.examples.simulated, *self.examples.recorded, *self.examples.heavy}
        if not example_datasets:
            raise ValueError("`examples` names no dataset; give `simulated` or `recorded`, or remove it")
        if unknown := example_datasets - set(self.datasets):
            raise ValueError(f"`examples` names {min(unknown)}, which is not in `datasets`")
        if self.examples.simulated and self.task == "vemdiffuse-a":
            raise ValueError("`examples.simulated` is for single images and isotropic volumes; remove it")
        teacher = self.examples.teacher
        if self.volumetric and (self.examples.heavy or teacher):
            raise ValueError("`examples.heavy` and `examples.teacher` are for single images; remove them")
        if teacher and not teacher.startswith(self.task):
            raise ValueError(f"`examples.teacher` has another task; name a version of {self.task}")
        return self

    @model_validator(mode="after")
    def _check_architecture(self) -> Model:
        name = self.network.architecture
        support = self.network.kind
        loss = self.training.loss

        # The network and the loss must exist.
        for key, registry, value in (
            ("network.architecture", NETWORKS, name),
            ("training.loss", LOSSES, loss),
        ):
            # plug-in files are not imported here, so their names are checked when training starts
            if not (self.plugins or plugin_files() or registry.is_available(value)):
                raise ValueError(f"`{key}`: {registry.unknown_name_message(value)}")

        # Keys that only other architectures support must keep their defaults.
        support_by_name = {**ARCHITECTURES, "plug-ins": PLUGIN_ARCHITECTURE}
        unsupported_keys = {key for other in support_by_name.values() for key in other.keys} - support.keys
        for key in sorted(unsupported_keys):
            section_name, _, field = key.partition(".")
            section = getattr(self, section_name)
            if getattr(section, field) != type(section).model_fields[field].default:
                supporters = " and ".join(
                    supporter for supporter, other in support_by_name.items() if key in other.keys
                )
                raise ValueError(f"`{key}` is for {supporters}, not for the architecture {name}; remove it")

        # The architecture must suit the loss and the task.
        if loss in LOSSES.built_in and loss not in support.losses:
            supporters = " and ".join(
                supporter for supporter, other in support_by_name.items() if loss in other.losses
            )
            raise ValueError(f"`training.loss: {loss}` is for {supporters}, not for the architecture {name}")
        if support.restores_whole_gaps and not self.volumetric:
            raise ValueError(f"`network.architecture: {name}` is for volumes; {self.task} needs unet")
        if support.restores_whole_gaps and len(self.factors) > 1:
            raise ValueError(f"`network.architecture: {name}` is trained for one `factor`; name only one")
        return self
