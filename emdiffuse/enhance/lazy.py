"""The lazy arrays that `emdiffuse.open` and `emdiffuse.restore` return.

Conventions
-----------
* A `Scan` reads its voxels, and a `Restored` computes them, only when they are indexed (see `arrays`).
* Their settings are an `Enhancement`, with the same defaults as in every other way to restore a file.
* A restoration is computed in overlapping *tiles* along y and x. Along z, its unit is the *gap* between two
  measured slices, or the slice itself if no gaps are filled. Its *plan* holds this layout and the models.
* Both arrays are cheap to send to another process, which opens the source again and loads the model once.
"""

import base64
import html
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import cached_property
from math import prod
from os import PathLike
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.discovery import DiscoveryOptions, find_single_source
from emdiffuse.config import Tiling
from emdiffuse.config.sources import source_text
from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.decision.steps import Decision
from emdiffuse.enhance.arrays import LazyArray, dask_chunk_shape
from emdiffuse.enhance.command import enhance_command
from emdiffuse.enhance.hints import log_hint, log_steps
from emdiffuse.enhance.inputs import OpenedInput, open_input_source, source_fingerprint
from emdiffuse.enhance.one_file import enhance, history_of_result
from emdiffuse.enhance.preview import preview
from emdiffuse.enhance.settings import Enhancement, with_model, with_settings
from emdiffuse.models.description import descriptions_read_once
from emdiffuse.readers.arrays import snapshot
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.labels import open_labels, open_segmentation
from emdiffuse.readers.measured import UncorrectedSource
from emdiffuse.readers.tissue import tissue_provenances
from emdiffuse.restoration.plans.plan import restored_origin, restored_voxel_size
from emdiffuse.restoration.running.on_demand import RestoredVolume
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.runtime.mentions import filter_messages, python_wording, warn_no_effect
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.threads import without_autocast
from emdiffuse.stores.array import Box
from emdiffuse.stores.volume import DEFAULT_ORIGIN
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage

READING_KEYS = (
    "series", "channel", "timepoint", "level", "axes", "crop", "step", "raw", "missing_chunks", "nan",
    "frames", "voxel_size", "override", "place",
)  # fmt: skip
"""The settings that affect a `Scan`."""
COMBINING_KEYS = ("without", "auto_correct", "data_bar")
"""The settings that affect a `Scan` only if it averages frames."""


class _OpenedArray(LazyArray):
    """An array that is made from a path, a URL or another array (`given`), with some `settings`."""

    given: Any
    settings: Enhancement

    def __getstate__(self) -> dict[str, Any]:
        """Return the state for another process, which opens the data when it reads them.

        Opening them while unpickling could fail, which makes `multiprocessing.Pool` hang.
        """
        opened = ("source", "_data", "volume", "_preview")
        return {name: value for name, value in vars(self).items() if name not in opened}

    def _token(self, source: Source) -> Any:
        """Return a dask token that is equal in all processes for equal data and settings."""
        from dask.base import tokenize

        identity = (
            source_fingerprint(source).hash if isinstance(self.given, str | Path) else tokenize(self.given)
        )
        return identity, repr(replace(self.settings, device="auto")), _mask_identity(self.settings)

    def _describe_size(self) -> str:
        shape = " x ".join(map(str, self.shape))
        label = "pixels" if self.ndim == 2 else "voxels"
        size = " x ".join(f"{side:g}" for side in self.voxel_size or ())
        return f"{shape} {label}{f' of {size} nm' if size else ''}, {self.dtype}"


class Scan(_OpenedArray):
    """An image or a volume that is read lazily; see `emdiffuse.open`."""

    def __init__(self, given: Any, settings: Enhancement, source: Source | None = None) -> None:
        self.given = given
        self.settings = settings
        if source is not None:
            self.source = as_upright(source)
        source = self.source
        self.dtype = source.dtype
        self.shape = source.shape[1:] if _is_2d(source) else source.shape
        self.chunks = dask_chunk_shape(source.shape, source.block, self.dtype.itemsize)[-self.ndim :]
        stated = complete_voxel_size(settings.voxel_size, source.voxel_size)
        known = tuple(side for side in stated[-self.ndim :] if side is not None)
        self.voxel_size = known if len(known) == self.ndim else None

    @cached_property
    def source(self) -> Source:
        """The data, opened again in every process."""
        return as_upright(_open_image_or_labels(self.given, self.settings))

    @classmethod
    def of(cls, source: Any, **overrides: Any) -> Scan:
        """Open a source with the keywords of `emdiffuse.open`, and warn of those that have no effect."""
        with python_wording():
            settings = with_settings(_default_settings(source), overrides)
            effective_keys = (*READING_KEYS, *(COMBINING_KEYS if settings.reading.frames else ()))
            given_keys = [key for key, value in overrides.items() if value is not None and value is not False]
            reason = "`emdiffuse.open` only reads voxels; pass this array to `emdiffuse.restore` to apply it"
            warn_no_effect((key for key in given_keys if key not in effective_keys), reason)
            given = _snapshot_of(source)
            options = replace(DiscoveryOptions.from_request(settings), kind="images")
            return cls(_resolve_dataset(given, options), settings)

    def _read(self, box: Box) -> NDArray[Any]:
        return self.source.read(box[0].start, box[0].stop, *box[1:])

    def __dask_tokenize__(self) -> Any:
        return self._token(self.source)

    def __repr__(self) -> str:
        return f"<{self.source.name}: {self._describe_size()}>"


class Restored(_OpenedArray):
    """A restoration that is computed lazily, region by region; see `emdiffuse.restore`."""

    def __init__(
        self,
        given: Any,
        settings: Enhancement,
        quiet: bool = False,
        decision: Decision[Enhancement] | None = None,
    ) -> None:
        self.given = given
        self.settings = settings
        self.output = "restored"  # the quantity that the array holds; "uncertainty" is the other one
        self._decided = decision
        if not quiet:
            log_steps(self._data)
        plan = self.volume.plan
        self.dtype = self.volume.source.header.array.dtype
        self.shape = plan.shape[1:] if _is_2d(self._data.source) else plan.shape

    @classmethod
    @descriptions_read_once()
    def of(cls, source: Any, model: str | Path | None = None, **overrides: Any) -> Restored:
        """Do the work of `emdiffuse.restore`, but without logging the hint to name the instrument."""
        with python_wording(), without_autocast():
            if isinstance(source, Scan):
                given = source.given
                settings = source.settings
            else:
                given = _snapshot_of(source)
                settings = _default_settings(source)
            settings = with_settings(with_model(settings, model), overrides)
            return cls(_resolve_dataset(given, DiscoveryOptions.from_request(settings)), settings)

    @property
    def decision(self) -> Decision[Enhancement]:
        """The steps that restore the input, and their reasons."""
        return self._data.decision

    def log_hint(self, quick: bool = False) -> None:
        """Say if naming the instrument would give a better result; a `quick` hint ignores the alignment."""
        log_hint(self._data, displaced=not quick and self.is_displaced)

    @property
    def is_displaced(self) -> bool:
        """Whether gaps are filled between slices that need an alignment, and do not get it."""
        return self._data.is_displaced

    def for_viewing(self) -> Restored:
        """Return this restoration, with small tiles if a screen shows only a small part of a slice."""
        if not self.settings.tiling.fit or prod(self.shape[-2:]) <= SCREEN_PIXELS:
            return self
        viewed = copy(self)
        data = copy(self._data)  # without opening or aligning the data again
        data.settings = replace(self.settings, tiling=Tiling())
        viewed.settings = data.settings
        data.decision = replace(self.decision, request=replace(self.decision.request, tiling=Tiling()))
        viewed._data = data
        # Evaluate the cached property now, and silently, because planning would repeat its warnings.
        with filter_messages(lambda record: False):
            _ = viewed.volume
        return viewed

    @cached_property
    def _data(self) -> OpenedInput:
        """The opened input, with the decision on its steps."""
        return OpenedInput(self.given, self.settings, lazy=True, decision=self._decided)

    @property
    def scan(self) -> Scan:
        """The input of the restoration, after any alignment."""
        return Scan(self.given, self.settings, self._data.source)

    @property
    def measured(self) -> Scan:
        """The input without corrections and estimates, for viewers."""
        return Scan(self.given, self.settings, UncorrectedSource(self._data.source, self._data.raw))

    @cached_property
    def volume(self) -> RestoredVolume:
        """The object that computes and caches the tiles; for a file, equal restorations share one."""
        settings = self.settings
        data = self._data
        decision = self.decision
        token = repr((source_fingerprint(data.source).hash, settings, _mask_identity(settings)))
        is_file = isinstance(self.given, str | Path)  # an array is not shared, as its values may change
        if is_file and (shared := _OPEN_RESTORATIONS.get(token)) is not None:
            return shared
        source, size, _ = data.canonical
        restored = RestoredVolume(
            data.on_demand(data.filtered(source), size),
            decision,
            decision.restoration(data.name),
            settings.device,
            settings.memory,
            precision=settings.precision,
            tissue_mask=settings.tissue_mask,
        )
        if is_file:
            _OPEN_RESTORATIONS[token] = restored
        return restored

    def _read(self, box: Box) -> NDArray[Any]:
        with python_wording(), without_autocast():
            return self.volume.read_with_progress(self.output, box)

    @property
    def voxel_size(self) -> tuple[float, ...] | None:  # type: ignore[override]
        """Size of a voxel along each axis, in nanometers; None if unknown."""
        is_spacing_known, is_pixel_known = self._data.known
        size = restored_voxel_size(self.volume.plan, self.volume.source.header)
        return size[-self.ndim :] if is_pixel_known and (is_spacing_known or self.ndim == 2) else None

    @property
    def chunks(self) -> tuple[int, ...]:  # type: ignore[override]
        """Shape that is best computed at once: whole gaps, and several tiles."""
        return tuple(max(side) for side in self._dask_chunks())

    def _dask_chunks(self) -> tuple[tuple[int, ...], ...]:
        """Return the lengths of chunks, which begin where tiles do."""
        grid = self.volume.plan.grid
        shape = self.volume.plan.shape
        starts_z = [grid.z.first(gap) for gap in range(0, grid.z.gaps, GAPS_PER_CHUNK)]
        # `support` gives the begin and end of the pixels to which a tile contributes.
        starts_y, starts_x = (
            [axis.support(n, n + 1)[0] for n in range(0, len(axis.starts), TILES_PER_CHUNK)]
            for axis in (grid.y, grid.x)
        )
        chunks = []
        for starts, end in zip((starts_z, starts_y, starts_x), shape, strict=True):
            lengths = np.diff([*starts, end])
            chunks.append(tuple(lengths[lengths > 0].tolist()))
        return tuple(chunks[-self.ndim :])

    @property
    def uncertainty(self) -> Restored:
        """Standard deviation of the error or of the samples, float32 in the intensities of the data.

        It needs `uncertainty=True`, or two or more `samples`.
        """
        if "uncertainty" not in self.volume.plan.outputs:
            raise ConfigError(
                "there is no uncertainty; restore with `uncertainty: true`, or with `samples` of 2 or more"
            )
        spread = copy(self)
        spread.output = "uncertainty"
        spread.dtype = np.dtype(np.float32)
        spread.volume = self.volume  # shares the tiles
        spread._data = self._data
        return spread

    @property
    def command(self) -> str | None:
        """The `emdiffuse enhance` command that writes these voxels; None for an array in memory."""
        return enhance_command(self.given, self.decision.request, self.volume.source.header.array.dtype)

    def save(self, path: str | Path, *, overwrite: bool = False) -> None:
        """Compute all voxels, and write them; a call that was interrupted resumes.

        The extension gives the format: ``.ome.zarr``, ``.tif``, ``.mrc`` or ``.h5``. Any uncertainty is
        written too: in the OME-Zarr, or beside a file as ``NAME.uncertainty.tif``. A file that is not an
        earlier result of the same input and task raises an `OutputError`, unless `overwrite` is set. Even
        then, a file that emdiffuse did not write is kept as ``NAME-earlier-1``, and an input is refused.
        """
        with python_wording(), without_autocast(), overwrite_option(overwrite):
            path = local_path(path)
            if self.output == "restored":
                enhance(self.given, path, self.settings, computed=self.volume)
                return

            # This array is the uncertainty, which is written directly.
            self._data.require_output(path)
            size = self.voxel_size or (None,) * self.ndim
            z, y, x = size if self.ndim == 3 else (None, *size)
            voxels = self if self.ndim == 3 else np.asarray(self)[None]
            plan = self.volume.plan
            history = history_of_result(plan, self.output, self._data.stamp_for(path))
            origin = restored_origin(plan, self.volume.source.header) if x else DEFAULT_ORIGIN
            image = OutputImage(voxels, (z, y, x), origin, name=self.output, history=history)
            write(path, replace(image, placement=plan.facts.placement))

    def __dask_tokenize__(self) -> Any:
        return self._token(self._data.source), self.output

    def __repr__(self) -> str:
        metadata = self.volume.plan.facts
        label = metadata.estimator if self.output == "restored" else f"{self.output}, {metadata.estimator}"
        return f"<{self._data.source.name} restored by {metadata.model}: {self._describe_size()}; {label}>"

    def _repr_png_(self) -> bytes:
        """Return a picture of the middle region for a notebook."""
        with python_wording():
            return self._preview

    def _repr_html_(self) -> str:
        picture = base64.b64encode(self._repr_png_()).decode()
        written = f"<br>To write it: <code>{html.escape(self.command)}</code>" if self.command else ""
        return f'<img src="data:image/png;base64,{picture}"><br>{html.escape(repr(self))}{written}'

    @cached_property
    def _preview(self) -> bytes:
        return preview(self.volume.plan, self.measured, self, self.output)


GAPS_PER_CHUNK = 4
"""Number of gaps in a chunk for dask."""
TILES_PER_CHUNK = 4
"""Number of tiles along y and along x in such a chunk."""
SCREEN_PIXELS = 2048**2
"""Number of pixels in a slice above which a viewer gets small tiles. They show a first view sooner, but take
longer in total."""
_OPEN_RESTORATIONS: WeakValueDictionary[str, RestoredVolume] = WeakValueDictionary()


def _snapshot_of(source: Any) -> Any:
    """Prepare a source for being read later: a path as text, an array as a snapshot, frames as a tuple."""
    if isinstance(source, list | tuple) and all(
        isinstance(item, str | PathLike) or hasattr(item, "shape") for item in source
    ):
        return tuple(_snapshot_of(item) for item in source)
    if isinstance(source, str | PathLike):
        return source_text(source)
    return source if isinstance(source, LazyArray) else snapshot(source)


def _resolve_dataset(given: Any, stated: DiscoveryOptions) -> Any:
    """Return the source of the dataset at one path or several; arrays and frames stay as they are."""
    paths = given if isinstance(given, tuple) else (given,)
    are_paths = bool(paths) and all(isinstance(path, str) for path in paths)
    return find_single_source(paths, stated) if are_paths and not stated.reading.frames else given


def _default_settings(source: Any) -> Enhancement:
    """Return the default settings, with the voxel size of a source that is one of our lazy arrays."""
    size = source.voxel_size if isinstance(source, LazyArray) else None
    return with_settings(Enhancement(None), {"voxel_size": size})


def _open_image_or_labels(given: Any, settings: Enhancement) -> Source:
    """Open data as an image, or as labels if the reader of images would refuse or convert their numbers."""
    if settings.reading.labels:
        return open_labels(given, settings.reading)
    if not isinstance(given, str | Path) or settings.reading.frames:
        return open_input_source(given, settings, images=True)
    try:
        image = open_input_source(given, settings, images=True)
    except DataError:
        with suppress(DataError):
            labels = open_labels(given, settings.reading)
            if labels.declared_labels:
                return labels
        raise
    # Only integers of more than 16 bits may have been converted in a way that changes labels.
    if image.stored.kind not in "iu" or image.stored.itemsize <= 2:
        return image
    if "export-of:" in Manifest(Path(given)).history:  # `emdiffuse export` may have written labels
        return open_labels(given, settings.reading)
    return open_segmentation(given, settings.reading) or image


def _is_2d(source: Source) -> bool:
    """Return whether a source is one image (y, x); an array with a single slice is not."""
    return source.shape[0] == 1 if source.flat is None else source.flat


def _mask_identity(settings: Enhancement) -> str | None:
    """Return a fingerprint of the tissue mask, whose file may have been edited since the last call."""
    return tissue_provenances(settings.tissue_mask)[1].hash if settings.tissue_mask else None
