"""Convert image pairs to a canonical store.

* A pair shows one field twice: the *moving* image is the noisy or coarse input, and the *fixed* image is the
  clean target. Its *scale* is the number of fixed pixels per moving pixel along an axis.
* See `emdiffuse.stores.pairs` for the store, and `acquisition.pairs.layouts` for how files are found.
* The voxel size is that of the fixed images; see `pairs.pixels` for how they are fitted to the moving ones.
* Scale and type are those of the majority of pairs; others cannot be used, unless the user states a scale.
* A target is freed of any share of its input; see `imaging.shared_noise`.
* Every image has its own intensity range.
"""

import hashlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.conversion.checksums import file_checksums, require_same_state
from emdiffuse.acquisition.conversion.provenance import pairs_settings
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.acquisition.pairs.layouts import PairListing, find_fields
from emdiffuse.acquisition.pairs.names import PairFiles, Roles
from emdiffuse.acquisition.pairs.pixels import DISTINCT_PIXEL_RATIO, PairImages
from emdiffuse.acquisition.pairs.purpose import check_sides
from emdiffuse.config.reading import DEFAULT_READING, Reading
from emdiffuse.config.sources import source_text
from emdiffuse.imaging.shared_noise import shared_noise, without_share
from emdiffuse.readers.listing import image_files
from emdiffuse.readers.state import fingerprint_files
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import atomic_folder
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.wording import abbreviated_list, plural
from emdiffuse.stores.array import write_plane
from emdiffuse.stores.facts import PairField, PairsMetadata, VolumeMetadata
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.pairs import finish_pairs
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.provenance import raw_provenance, reuse_if_current, stage_provenance
from emdiffuse.stores.volume import write_image_metadata

MAX_NAMES_IN_MESSAGE = 20
"""Maximum number of images or pairs that a message names."""
SAMPLED_PAIRS = 9
"""Number of pairs from which the scale and the type are taken."""
CERTAIN_SHARE = 0.15
"""Share of an input in its target from which it is removed even if most other pairs have none."""


def acquire_pairs(
    folder: str,
    voxel_size: Sequence[float | None] | None,
    out: Path,
    name: str,
    pattern: str | None = None,
    keep_going: bool = False,
    scale: int | None = None,
    invert: bool = False,
    override: bool = False,
    scans: Sequence[str] | None = None,
    selection: Mapping[str, Sequence[str]] | None = None,
    roles: Roles | None = None,
    reading: Reading = DEFAULT_READING,
) -> None:
    """Convert image pairs to one store with intensity statistics and a checksum of every file.

    Parameters
    ----------
    folder : str
        Folder of the images.
    voxel_size : sequence of float or None
        Voxel size (z, y, x) of the fixed images, in nanometers. By default it is read from them, if possible.
    out : Path
        The store to write.
    name : str
        Name of the dataset.
    pattern : str, optional
        How the files are named, if not in a known layout.
    keep_going : bool
        Whether to skip unusable pairs with a warning, instead of refusing them.
    scale : int, optional
        Pixels of the fixed image per pixel of the moving one; by default that of most pairs.
    invert : bool
        Whether networks see the contrast inverted.
    override : bool
        Whether `voxel_size` takes precedence over that of the fixed images.
    scans : sequence of str, optional
        If there are no clean images: names of the noisy scans of each field.
    selection : mapping, optional
        The pairs to use, as lists of names under the keys "only" and "without".
    roles : tuple of str, optional
        The folder or word that marks the moving images, and that of the fixed ones; detected by default.
    reading : Reading, optional
        How the files are read; a crop is in pixels of the moving images.

    Raises
    ------
    DataError
        If no pairs are found, or one cannot be used; names it.
    """
    folder = source_text(folder)
    out = local_path(out)
    if scans:
        scale = 1
    listing = find_fields(Path(folder), pattern, scale, scans, roles, reading).select(selection or {}, folder)
    logger.info("%s: %s", folder, listing.summary())
    size: Sequence[float]
    if voxel_size is None or None in voxel_size:
        fixed = typical_pair(listing, reading, scale).sources[1]
        size = agreed_voxel_size(fixed, voxel_size, override, images=True)
    else:
        size = cast("Sequence[float]", voxel_size)
    settings = pairs_settings(pattern, size, scale, keep_going, invert, scans, roles, reading)
    settings |= selection or {}
    files = [Path(path) for path in listing.files()]
    state = fingerprint_files(files)
    sources = cache(lambda: file_checksums(files, name))
    if reuse_if_current(
        out,
        lambda: stage_provenance("acquire", name, settings, raw_provenance(sources())),
        lambda: {"dataset": name},
    ):
        require_same_state(files, state, folder)
        return

    # Take the scale and the type from a sample of the pairs.
    skipped = _skip_unpaired(folder, listing.unpaired, keep_going)
    log_partners(folder, listing.pairs)
    check_sides(folder, listing, reading)
    typical = typical_pair(listing, reading, scale)
    integer_scale = scale or typical.scale
    dtype = typical.moving.dtype
    if typical.ratio != integer_scale:
        announce(
            "%s: the pixel sizes differ by %.3g, so the targets are resampled to a ratio of %d",
            folder,
            typical.ratio,
            integer_scale,
        )

    # Convert the pairs one by one.
    fields: list[PairField] = []
    shares: list[float] = []
    are_averages = cache(lambda: _are_mostly_averages(listing, reading))
    pages: dict[Path, list[int]] = defaultdict(list)
    first_groups: dict[str | bytes, str] = {}
    statistics = {role: StackStatistics(dtype) for role in ("moving", "fixed")}
    with atomic_folder(out, [folder, *listing.files()]) as temporary:
        for pair in progress(listing.pairs, len(listing.pairs), f"acquire {name}", "pair"):
            try:
                images, is_noisy = _fitted_pair(pair, typical, scale, reading, None if override else size)
            except DataError as error:
                if not keep_going:
                    raise
                logger.warning("%s (skipped)", error)
                skipped[pair.name] = str(error)
                continue
            share = 0.0 if scans else _share_of_input(images["moving"], images["fixed"])
            if share >= CERTAIN_SHARE or (share and are_averages()):
                others = without_share(images["moving"], images["fixed"], share)
                images["fixed"] = cast_to(others, dtype)
                shares.append(share)
                is_noisy = True
            group = f"{len(fields):04d}"
            for role, image in images.items():
                write_plane(temporary / group / role / "0", image)
                statistics[role].add_image(image)
            field = _pair_field(pair, group, images["fixed"], first_groups)
            fields.append(field.but(has_noisy_target=is_noisy and not scans))
            for path in (*image_files(str(pair.moving)), *image_files(str(pair.fixed))):
                file_pages = pages[path]  # also records that the file is used
                if pair.page is not None:
                    file_pages.append(pair.page)
        if not fields:
            raise DataError(f"{folder}: none of the {len(listing.pairs)} pairs can be used; see the warnings")
        logger.info("%s: %d of %d pairs can be used", name, len(fields), len(listing.pairs))
        if shares:
            announce(
                "%s: in %s, the target holds %.0f %% of the input's noise, as an average that includes the "
                "input does; that share is taken out, since a model would learn to keep it",
                folder, plural(len(shares), "pair"), 100 * np.median(shares),
            )  # fmt: skip

        # Write the metadata.
        sizes = _voxel_sizes(size, typical.ratio, integer_scale)
        write_fields(temporary, fields, sizes, name, statistics, invert)
        used_files = [file for file in sources() if Path(file.path) in pages]
        metadata = PairsMetadata(
            stage="acquire",
            dataset=name,
            made=stage_provenance("acquire", name, settings, raw_provenance(sources())),
            scale=integer_scale,
            sources=tuple(file.but(pages=tuple(pages[Path(file.path)])) for file in used_files),
            skipped=skipped,
            scans=tuple(scans) if scans else None,
            fields=tuple(fields),
        )
        finish_pairs(temporary, metadata)
        require_same_state(files, state, folder)


def _voxel_sizes(
    voxel_size: Sequence[float], ratio: float, scale: int
) -> dict[str, tuple[float, float, float]]:
    """Return the voxel sizes of the moving and fixed images, once their `ratio` is resampled to `scale`."""
    z, y, x = voxel_size
    if x != UNKNOWN_PIXEL_SIZE:
        y, x = (side * (ratio / scale) for side in (y, x))
    return {"moving": (z, y * scale, x * scale), "fixed": (z, y, x)}


def _skip_unpaired(folder: str, names: Sequence[str], keep_going: bool) -> dict[str, str]:
    """Refuse images without a partner, or return them with the reason for which they are skipped."""
    if names:
        message = f"{folder}: there is no partner for {abbreviated_list(names, MAX_NAMES_IN_MESSAGE)}"
        if not keep_going:
            raise DataError(f"{message}; add the missing images, remove these, or set `keep_going: true`")
        logger.warning("%s; skipped", message)
    return dict.fromkeys(names, "no partner")


def write_fields(
    out: Path,
    fields: Sequence[PairField],
    sizes: Mapping[str, Sequence[float]],
    name: str,
    statistics: Mapping[str, StackStatistics],
    invert: bool,
) -> None:
    """Write the metadata of the images of all fields, each with its intensity range.

    `sizes` (the voxel sizes) and `statistics` have the keys "moving" and "fixed".
    """
    for role, role_statistics in statistics.items():
        intensity = role_statistics.intensity(f"{name}, {role} images", images=True, invert=invert)
        for number, field in enumerate(fields):
            metadata = VolumeMetadata(
                stage="acquire", kind="images", dataset=name, intensity=intensity.single_image(number)
            )
            write_image_metadata(out / field.group / role, field.name, sizes[role], metadata)


def log_partners(folder: str, pairs: Sequence[PairFiles]) -> None:
    """Log which files were paired."""
    partners = list(dict.fromkeys(pair.paths for pair in pairs))
    for paths in partners[:MAX_NAMES_IN_MESSAGE]:
        logger.info("input %s, target %s", *(path.relative_to(folder) for path in paths))
    if len(partners) > MAX_NAMES_IN_MESSAGE:
        logger.info("and %d more like these", len(partners) - MAX_NAMES_IN_MESSAGE)


def _pair_field(
    pair: PairFiles, group: str, target: NDArray[Any], first_groups: dict[str | bytes, str]
) -> PairField:
    """Return the metadata of a pair, which say whether an earlier pair shows the same field of view.

    A field is recognised by its name or by an identical target. `first_groups` maps both to the group of its
    first pair, and is updated.
    """
    keys: list[str | bytes] = [pair.field, hashlib.sha256(target.tobytes()).digest()]
    first = next((first_groups[key] for key in keys if key in first_groups), None)
    first_groups |= dict.fromkeys(keys, first or group)
    return PairField(group=group, name=pair.name, specimen=pair.specimen, level=pair.level, repeats=first)


def typical_pair(
    listing: PairListing, reading: Reading = DEFAULT_READING, scale: int | None = None
) -> PairImages:
    """Return a pair with the most common scale and data type, preferably one of the given `scale`.

    Among those pairs, it has the median ratio of the pixel sizes.
    """
    kinds: defaultdict[tuple[int, np.dtype[Any]], list[tuple[float, PairFiles]]] = defaultdict(list)
    errors = []
    for pair in listing.sample(SAMPLED_PAIRS):
        try:
            images = PairImages.read(pair, reading)
            images.at_scale(scale or images.scale, reading.crop)
        except DataError as error:
            errors.append(error)
            continue
        kinds[images.scale, images.moving.dtype].append((images.ratio, pair))
    if not kinds:
        raise errors[0]
    # A kind is (scale, dtype). One with the requested scale wins, and then the most frequent.
    commonest = max(kinds, key=lambda kind: (kind[0] == scale, len(kinds[kind])))
    by_ratio = sorted(kinds[commonest], key=lambda entry: entry[0])
    _, pair = by_ratio[len(by_ratio) // 2]
    return PairImages.read(pair, reading)


def _share_of_input(scan: NDArray[Any], target: NDArray[Any]) -> float:
    return shared_noise(scan, target) if scan.shape == target.shape else 0.0


def _are_mostly_averages(listing: PairListing, reading: Reading) -> bool:
    """Return whether most targets of a sample hold noise of their inputs."""
    votes = []
    for pair in listing.sample(SAMPLED_PAIRS):
        with suppress(DataError):
            images = PairImages.read(pair, reading)
            votes.append(_share_of_input(*images.at_scale(images.scale, reading.crop)) > 0)
    return 2 * sum(votes) > len(votes)


def _fitted_pair(
    pair: PairFiles, typical: PairImages, scale: int | None, reading: Reading, size: Sequence[float] | None
) -> tuple[dict[str, NDArray[Any]], bool]:
    """Return the images (y, x) of a pair, and whether its target is noisy.

    Unusable images are refused, and so are those with another `size` (z, y, x).
    """
    images = PairImages.read(pair, reading)
    if size is not None:
        agreed_voxel_size(images.sources[1], size, images=True)
    if images.moving.dtype != typical.moving.dtype:
        raise DataError(
            f"{pair.moving}: its pixels are {images.moving.dtype}, but those of most inputs are "
            f"{typical.moving.dtype}; convert them to the same type"
        )
    if scale is None and not 1 / DISTINCT_PIXEL_RATIO <= images.ratio / typical.ratio <= DISTINCT_PIXEL_RATIO:
        raise images.scale_mismatch_error(typical.scale)
    moving, fixed = images.at_scale(scale or typical.scale, reading.crop)
    return {"moving": moving, "fixed": fixed}, images.is_noisy
