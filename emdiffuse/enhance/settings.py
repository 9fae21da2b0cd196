"""How a file or an array is restored: one record for every way in, and what it needs to know of the data.

Conventions
-----------
* Voxel sizes are (z, y, x) in nanometers. For a volume the ratio z/y must be known, from the file or the
  user.
"""

from __future__ import annotations

import contextlib
import difflib
import math
import re
import unicodedata
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from fractions import Fraction
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.sizes import agreed_voxel_size
from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.config.datasets import LONGEST_NAME
from emdiffuse.config.reading import Reading
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import SHIPPED_FOLDER
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.sources import parse_source
from emdiffuse.config.tasks import TASKS
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.frames.sources import open_combined
from emdiffuse.models.description import read_description
from emdiffuse.readers.base import Source
from emdiffuse.restoration.planning import denoises_images
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.neighbours import require_several


@dataclass(frozen=True)
class Enhancement:
    """How a file is restored.

    * model: folder of the model.
    * sampler: how the network is run.
    * factor: anisotropy factor, slice spacing over pixel size.
    * voxel_size: voxel size (z, y, x) in nanometers; None to take it from the file.
    * override: whether this, or the factor, takes precedence over the file.
    * thickness: for a volume, the fraction of the slice spacing that each slice integrates over.
    * reading: which part of the file to read.
    * device: "auto", "cpu", a CUDA device or "mps".
    * repair: whether doubtful slices of a volume are restored like gaps, rather than refused.
    * tiling: tiles and blocks; by default of the size that suits the image (`restoration.tile_size`).
    * memory: memory for tiles that are computed on demand, in bytes.
    * align: whether the slices of a volume are aligned first, if they need it.
    * place: position (z, y, x) of the first voxel of an array, in nanometers.
    * model_named: whether the user chose the model; if not, the data decide how they are denoised.
    """

    model: Path
    sampler: Sampler = field(default_factory=Sampler)
    factor: Fraction | None = None
    voxel_size: tuple[float, float, float] | None = None
    override: bool = False
    thickness: float = 0.0
    reading: Reading = field(default_factory=Reading)
    device: str = "auto"
    repair: bool = False
    tiling: Tiling = field(default_factory=lambda: Tiling(fit=True))
    memory: int = 2**30
    align: bool = False
    place: tuple[float, float, float] | None = None
    model_named: bool = True

    @property
    def model_name(self) -> str:
        """Name of the model: that of its folder, or of its experiment."""
        folder = self.model.resolve()
        return plain_name((folder.parent if folder.name == "best" else folder).name, "model")

    def settings(self, dataset: str, stack: bool = False) -> Restoration:
        """Return the settings of the restoration of a dataset, as in a configuration.

        Switches of the sampler that the user left open get the defaults of new work, which depend on whether
        the data are a `stack` of slices.
        """
        description = read_description(self.model)
        for_volumes = not self.model_named or description.neighbours
        defaults = {
            "hide_annotations": True,
            "neighbours": stack and for_volumes and denoises_images(description),
            "denoise_first": TASKS[description.task].volumetric,
            # what users' own models write is promised voxel by voxel
            "smooth_uncertainty": self.sampler.samples > 1 and self.model.is_relative_to(SHIPPED_FOLDER),
        }
        switches = {key: True for key, on in defaults.items() if on and getattr(self.sampler, key) is None}
        sampler = self.sampler.model_copy(update=switches)
        return Restoration(dataset=dataset, model=self.model_name, sampler=sampler, tiling=self.tiling)


class OpenedInput:
    """The data that a user gave, opened for a model.

    * given, how: a path, URL or array; the model, and what the data do not state.
    * source: the data, with their slices aligned if so asked; unless they are needed `at_once`, a look at the
      slices, which takes seconds, tells whether that is needed.
    * size, known: voxel size (z, y, x), and whether spacing and pixel size are known; if not, their ratio is.
    * images: whether slices are restored each by itself.
    * name: name of the dataset.
    * inputs: what must not be replaced.
    """

    def __init__(self, given: Any, how: Enhancement, at_once: bool = False) -> None:
        self.given, self.how, description = given, how, read_description(how.model)
        volumetric = TASKS[description.task].volumetric
        self.images = not (volumetric or description.context)  # a volume denoiser needs neighbours
        self.source = source = source_of(given, how, self.images)
        if volumetric and source.shape[0] == 1:
            raise DataError(
                f"{source.name}: one image has no gaps between slices to fill; choose another model, such as "
                "emdiffuse-n"
            )
        if description.context:
            require_several(source.shape[0], source.name)
        self.size, self.known = _voxel_size(source, how, volumetric)
        if volumetric and (how.align or not at_once):
            self.source = _align_or_warn(source, self.size[0] / self.size[2], how.align)
        self.name = plain_name(Path(source.name).stem, "image" if self.images else "volume")
        paths = [Path(parse_source(str(given)).place)] if isinstance(given, str | Path) else []
        self.inputs = [*paths, *source.files, how.model]

    @property
    def settings(self) -> Restoration:
        """Settings of the restoration; the frames of a movie are no stack, as they are to stay distinct."""
        return self.how.settings(self.name, self.source.shape[0] > 1 and not self.source.frames)

    def acquire(self, volume: Path) -> None:
        """Write the data as the pipeline's first stage does."""
        stored = isinstance(self.given, str | Path) and not self.source.altered
        acquire(
            str(self.given) if stored else self.source,
            self.size,
            volume,
            self.name,
            images=self.images,
            repair=self.how.repair,
            reading=self.how.reading,
            override=True,  # `size` already includes the file's
            thickness=self.how.thickness,
        )


def _voxel_size(
    slices: Source, how: Enhancement, volumetric: bool
) -> tuple[tuple[float, float, float], tuple[bool, bool]]:
    """Return the voxel size for restoring a file, and which of it is known; see `OpenedInput`.

    Pixels of unknown size count as 1 nm, which affects no voxel, except through the ratio given by `factor`.
    """
    if how.factor is not None and how.voxel_size is not None:
        raise ConfigError("give either `--factor` or `--voxel-size`, not both")
    spacing, height, pixel = slices.voxel_size or (None, None, None)
    if volumetric and (positions := how.reading.slice_positions(slices.shape[0], slices.name)):
        if how.factor is not None:
            raise ConfigError("give either `--factor` or `--positions`, not both")
        _, y, x = how.voxel_size or (None, height, pixel)
        if y is None or x is None:
            raise DataError(f"{slices.name}: slice positions need the pixel size; add `--voxel-size`")
        _, y, x = agreed_voxel_size(
            slices, (spacing or y, y, x), how.override, False, not how.reading.square_pixels
        )
        return (mean_spacing(positions), y, x), (True, True)
    given, measured = how.voxel_size, pixel is not None or how.voxel_size is not None
    if how.factor is not None:
        sides = (height or 1.0, pixel or 1.0)
        given = (float(how.factor * Fraction(min(sides)).limit_denominator(10**6)), *sides)
    elif given is None and volumetric and (pixel is None or spacing is None):
        raise DataError(
            f"{slices.name}: the file does not state its slice spacing; add `--factor` (6, or "
            "45/8) or `--voxel-size` (z,y,x in nanometers, such as 60,10,10)"
        )
    if given is None and pixel is None:
        return (spacing or 1.0, 1.0, 1.0), (spacing is not None, False)
    z, y, x = agreed_voxel_size(slices, given, how.override, not volumetric, not how.reading.square_pixels)
    return (z if given else spacing or z, y, x), (bool(given or spacing), measured)


def _align_or_warn(source: Source, spacing: float, align: bool) -> Source:
    """Return a volume with its slices aligned, if so asked; otherwise say whether they need it."""
    from emdiffuse.registration.align_stack import aligned
    from emdiffuse.registration.quick_check import check_stack

    if align:
        source, alignment = aligned(source, spacing)
        logger.info("%s: %s", source.name, alignment.sentence)
    elif source.files:  # pixels of a server, or that are still computed, are not read for a look
        sentence, needed = check_stack(source, spacing)
        if needed:
            advice = "new slices between them will show everything twice; align them first with `--align`"
            logger.warning("%s: %s; %s", source.name, sentence.rstrip("."), advice)
    return source


def source_of(given: Any, how: Enhancement, images: bool) -> Source:
    """Open a path, a URL or an array as a stack of slices."""
    source = open_combined(given, how.reading, how.repair and not images, images)
    if not isinstance(given, str | Path):
        source.start = how.place or source.start
    return source


def plain_name(text: str, otherwise: str) -> str:
    """Return a valid dataset name for a text chosen by the user: letters, digits, - and _."""
    letters = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode()
    return re.sub(r"[^A-Za-z0-9_-]+", "_", letters)[: LONGEST_NAME - 10].strip("_-") or otherwise


def _numbers(name: str, given: Any, *counts: int) -> tuple[float, ...]:
    """Return one number, or as many as are allowed."""
    with contextlib.suppress(TypeError, ValueError):
        single = isinstance(given, str) or not hasattr(given, "__len__")
        numbers = tuple(map(float, [Fraction(given)] if single else given))
        if len(numbers) in (counts or (1,)) and all(map(math.isfinite, numbers)):
            return numbers
    wanted = "a number" if not counts else f"{counts[-1]} numbers (z, y, x)"
    raise ConfigError(f"`{name}` is {given!r}, but needs {wanted}")


CONVERTED: dict[str, Callable[[Any], Any]] = {
    "voxel_size": parse_voxel_size,
    "factor": lambda given: Fraction(*_numbers("factor", given)).limit_denominator(10**6),
    "memory": lambda given: int(*_numbers("memory", given)),
    "place": lambda given: (0.0, *_numbers("place", given, 2, 3))[-3:],
    "tile": lambda given: parse(Tiling, {"tile": given}, "settings"),
    **dict.fromkeys(("thickness", "override", "repair", "device", "align"), lambda given: given),
}
"""Keywords beside the keys of `Reading` and `Sampler`, and how they become attributes of `Enhancement`."""


def with_settings(how: Enhancement, settings: Mapping[str, Any]) -> Enhancement:
    """Return a record with some keywords of `emdiffuse.restore` changed."""
    known = (*CONVERTED, *Reading.model_fields, *Sampler.model_fields)
    for key in settings:
        if key not in known:
            close = [f"; did you mean `{match}`?" for match in difflib.get_close_matches(key, known, 1)]
            raise ConfigError(f"there is no setting `{key}`{''.join(close)}")
    updates = {
        key: convert(settings[key]) for key, convert in CONVERTED.items() if settings.get(key) is not None
    }
    if {"factor", "voxel_size"} & updates.keys():
        how = replace(how, factor=None, voxel_size=None)
    if "tile" in updates:
        updates["tiling"] = updates.pop("tile")
    for key, kind in (("reading", Reading), ("sampler", Sampler)):
        chosen = {name: value for name, value in settings.items() if name in kind.model_fields}
        updates[key] = parse(kind, getattr(how, key).model_dump(exclude_unset=True) | chosen, "settings")
    return replace(how, **updates)
