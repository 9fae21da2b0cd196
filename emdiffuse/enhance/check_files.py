"""Check files and datasets, and write the pictures and numbers of the results.

A *check* tests a model on data without ground truth (see `check`). Each output carries a *stamp* that
identifies its input, so that it is not overwritten by the result of another input.
"""

import os
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from emdiffuse.acquisition.discovery import (
    DiscoveryOptions,
    InputDataset,
    ResultGrouping,
    find_datasets,
    with_distinct_names,
)
from emdiffuse.config import Restoration
from emdiffuse.config.extensions import stem_of
from emdiffuse.config.migrations import with_format_version
from emdiffuse.config.reading import DEFAULT_READING, Reading
from emdiffuse.decision.steps import Decision, Steps
from emdiffuse.enhance.check import check, check_volume
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.many_files import for_each_file, without_results
from emdiffuse.enhance.results import source_path, stamp_picture
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.evaluation.checks.answer import RESTORE_ADVICE
from emdiffuse.evaluation.provenance import check_provenance
from emdiffuse.evaluation.verdict import verdict_against_shipped
from emdiffuse.models.description import model_provenance
from emdiffuse.readers import READABLE
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.planning.planner import chain_from_settings
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.containers import outside_containers
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, write_checksums
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.cached import CACHE_BYTES
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.provenance import restore_from_backup, write_with_backup
from emdiffuse.stores.tissue import masked_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.writers.same_input import has_same_input
from emdiffuse.writers.stamps import make_stamp, quick_checksums

_CheckOutputs = tuple[Path, Path | None]
"""The picture of a check, and any JSON file."""


def check_files(
    sources: Sequence[str],
    settings: Enhancement,
    report: Callable[[str], None],
    out: Path | None = None,
    figures: Path | None = None,
    second_scan: str | None = None,
) -> None:
    """Check a model on each dataset. With the setting `frames`, all files are scans of one image.

    * report: is called with the answer for each dataset.
    * out: the PNG file of the picture; by default next to the source.
    * figures: the JSON file of the numbers, if any.

    For several datasets, `out` and `figures` must name folders.
    """
    frames = settings.reading.frames
    names_one_output = second_scan or any(_is_file(path) for path in (out, figures) if path)
    # Whether each source gets its own result, or there is only one; None leaves that to the data.
    results: ResultGrouping = "one" if names_one_output else None
    if len(sources) > 1:
        results = "each"
    # Frames are checked together, under the name of the first.
    datasets = without_results(
        find_datasets(sources[:1] if frames else sources, DiscoveryOptions.from_request(settings, results))
    )
    has_several = len(datasets) > 1
    if has_several and second_scan:
        raise ConfigError("--second-scan: this belongs to one image; check the files one by one")

    # Give each dataset its own output files, and make sure that they can be written.
    names = [["/".join([*data.subfolders(), _stem(data.source)])] for data in datasets]
    datasets = with_distinct_names(datasets, names)
    outputs = {data.source: _check_outputs(data, out, figures, has_several) for data in datasets}
    files = list(outputs)
    stills = {data.source for data in datasets if data.is_still}
    inputs = list(sources if frames else files)
    if second_scan:
        inputs.append(second_scan)
    _require_free(outputs, inputs)

    def check_one(file: str) -> None:
        picture, json = outputs[file]
        source = tuple(sources) if frames and len(sources) > 1 else file
        restored = Restored(
            source, with_settings(settings, {"frames": False}) if file in stills else settings
        )
        result = check(restored, second_scan or None)
        checksums = quick_checksums(restored.scan.source.files)
        for path in filter(None, (picture, json)):
            prepare_replacement(path, Replacement(has_input_of=partial(has_same_input, checksums=checksums)))
        result.save(picture)
        stamp_picture(picture, make_stamp(file, picture).with_content(checksums))
        if json is not None:
            stamp = f"{CHECKSUM_PLACEHOLDER}{make_stamp(file, json).with_content(checksums)}"
            write_json(json, {"program": PROGRAM, "stamp": stamp, **result.as_json()})
            write_checksums(json)
        answer = restored.scan.source.with_file_names(str(result))
        if restored.command:
            answer = answer.replace(RESTORE_ADVICE, f"To restore it, run: {restored.command}")
        separator = "\n" if has_several else ""
        report(f"{answer}\nPicture: {picture}{separator}")

    if has_several:
        for_each_file(files, check_one, "checked")
    else:
        check_one(files[0])


def _check_outputs(
    data: InputDataset, out: Path | None, figures: Path | None, has_several: bool
) -> _CheckOutputs:
    """Return the outputs of a dataset; a folder that the user names mirrors its subfolders."""
    subfolders = data.subfolders() if has_several else ()
    if out is None:
        picture = _output_path(data.source, _default_folder(data.source), ".png", has_several)
    else:
        picture = _output_path(data.source, out, ".png", has_several, subfolders)
    if figures is None:
        return picture, None
    return picture, _output_path(data.source, figures, ".json", has_several, subfolders)


def _require_free(outputs: Mapping[str, _CheckOutputs], inputs: Sequence[str]) -> None:
    """Refuse outputs that would replace an input, each other, or the result of another file."""
    owned = [(source, path) for source, paths in outputs.items() for path in paths if path is not None]
    uses = Counter(path for _, path in owned)
    for source, path in owned:
        if uses[path] > 1:
            raise ConfigError(f"{path}: two of the files would have this output; check them one by one")
        require_replaceable_file(path, inputs, make_stamp(source, path))


def _is_file(target: Path) -> bool:
    """Return whether a path that the user gives for an output names a file, and not a folder."""
    return not target.is_dir() and target.suffix.lower() in (".json", ".pdf", ".svg", *READABLE)


def _stem(source: str) -> str:
    path = source_path(source)
    return path.name.removesuffix(".zarr").removesuffix(".ome") if path.is_dir() else stem_of(path.name)


def _output_path(
    source: str, target: Path, suffix: str, has_several: bool, subfolders: Sequence[str] = ()
) -> Path:
    """Return the path of an output: the `target` itself, or a file in it that is named after the source."""
    if not _is_file(target):
        return outside_containers(target.joinpath(*subfolders, f"{_stem(source)}.check{suffix}"))
    if has_several:
        raise ConfigError(f"{target}: several files need a folder for their outputs; give one")
    if target.suffix.lower() != suffix:
        raise ConfigError(f"{target}: this output is written as {suffix}; choose such a name")
    return target


def _default_folder(source: str) -> Path:
    """Return the folder of a file if it is writable, and otherwise the working directory."""
    path = source_path(source)
    return path.parent if path.exists() and os.access(path.parent, os.W_OK) else Path()


def check_dataset(
    dataset: Path,
    model: Path,
    restoration: Restoration,
    out: Path,
    device: str = "auto",
    tissue_mask: str | None = None,
    denoiser: Path | None = None,
    reading: Reading = DEFAULT_READING,
    precision: str = "auto",
    steps: Steps = (),
) -> None:
    """Check a model on a dataset of a project; write the result as JSON, and its picture next to it.

    Too little data gives a "not tested" result rather than an error, because it can still be restored.
    """
    require_replaceable_file(out, [dataset, model])
    picture = out.with_suffix(".png")
    require_replaceable_file(picture, [dataset, model])
    volume = with_tissue_mask(open_volume(dataset, CACHE_BYTES), tissue_mask)  # its tests share their regions
    names = {"dataset": restoration.dataset, "model": restoration.model}
    models = (model_provenance(folder) for folder in (model, denoiser) if folder)
    provenance = check_provenance(
        restoration, masked_provenance(volume.made, volume.tissue_provenance), *models
    )

    # Skip the check if its result for the same data, models and settings has been saved before.
    if restore_from_backup(out, provenance, **names):
        logger.info("%s: already checked on the same data; nothing to do", out)
        return

    # Run the check with the steps of the restoration.
    chain = chain_from_settings(volume, model, restoration, denoiser, steps)
    request = Enhancement(
        chain.model, reading=reading, device=device, precision=precision, tiling=restoration.tiling
    )
    decision = Decision(chain.steps, chain.model, chain.denoiser, request, restoration.sampler)
    try:
        result = check_volume(volume, decision, restoration.dataset)
    except DataError as error:
        logger.warning("%s", error)
        content = {"kind": "none", "sentence": f"Not tested: {error}.", "remarks": []}
    else:
        logger.info("%s", result.conclusion)
        if result.over_shipped and result.over_shipped.outcome == "worse":
            logger.warning("%s: %s", restoration.title, verdict_against_shipped(result.over_shipped))
        content = result.as_json()
        replace(result, pixel_size=known_pixel_size(volume.voxel_size[2])).save(picture)
    write_with_backup(
        out,
        with_format_version("evaluation", {"made": provenance.model_dump(mode="json"), **names, **content}),
    )
