"""Distinguish inputs from outputs on the command line, and restore several datasets in one call.

By default, ``scan.png`` becomes ``scan_restored.png`` in the same folder, and a folder ``scans`` of unrelated
images becomes ``scans_restored``. In an output folder, files keep their names and subfolders. JPEG becomes
PNG, and formats that emdiffuse cannot write become TIFF.

Several input files may be separate datasets, the *slices* of one volume, or *frames*: repeated scans of one
image, which are combined.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from emdiffuse.acquisition.discovery import (
    DiscoveryOptions,
    InputDataset,
    find_datasets,
    is_single_image,
    only_source,
    with_distinct_names,
)
from emdiffuse.config.sources import parse_source
from emdiffuse.decision.decision import SHIPPED_DENOISER
from emdiffuse.enhance.calls import narrowed_to
from emdiffuse.enhance.forecast import Forecast
from emdiffuse.enhance.named_slices import enhance_series, keeps_slices, open_series
from emdiffuse.enhance.one_file import enhance
from emdiffuse.enhance.results import default_output, has_output_suffix, is_result, output_name
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.models.description import read_description
from emdiffuse.readers.listing import is_slice_file
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.disks import as_user_error
from emdiffuse.runtime.files.manifest import is_own_folder
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.files.replacing import may_overwrite, require_closed
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.runtime.machine import available_cores, available_memory, gpu_names
from emdiffuse.runtime.paths import local_path, make_absolute
from emdiffuse.runtime.process_pool import try_in_processes
from emdiffuse.runtime.progress import logger, report_error
from emdiffuse.runtime.remedies import Call, advising, current_call
from emdiffuse.runtime.threads import thread_count

MAX_SMALL_FILE_BYTES = 2**22
"""Size of a file, times the evaluations of the network, up to which several are restored at once."""
MIN_FILES_PER_PROCESS = 12
"""Number of small images that the command restores while another process is still starting."""
BYTES_PER_PROCESS = 2 * 10**9
"""Memory that is set aside for each process, which needs 0.5 to 1.2 GB."""


class SingleJob(NamedTuple):
    """The source, or the frames, of a single result, and its path."""

    source: str | tuple[str, ...]
    output: Path


class FolderJob(NamedTuple):
    """Datasets whose results go into a folder."""

    datasets: list[InputDataset]
    folder: Path


def assign_paths(
    paths: Sequence[str], out: Path | None, settings: Enhancement, plain: bool
) -> SingleJob | FolderJob:
    """Interpret the paths of `enhance` as one restoration, or as several into a folder.

    * paths: the positional arguments, of which the last may be the output.
    * out: the option ``--out``.
    * plain: whether the call has no option that works only for a single result.
    """
    frames = settings.reading.frames
    # Find the path of a single output, if the user gave one. Any other `--out` is a folder for several.
    output = None
    if out is None and len(paths) > 1 and _ends_with_output(paths, frames):
        output = local_path(paths[-1])
        paths = paths[:-1]
    elif out and _names_one_output(out):
        output = out
    elif out and frames and all(is_single_image(path, settings.reading) for path in paths):
        output = out / output_name(paths[0])
    elif out:
        return FolderJob(find_datasets(paths, DiscoveryOptions.from_request(settings, "each")), out)

    # Interpret the remaining paths as inputs.
    if frames and (len(paths) > 1 or not Path(paths[0]).is_dir()):
        sources = [
            data.source for data in without_results([InputDataset.from_source(path) for path in paths])
        ]
        return SingleJob(
            tuple(sources) if len(sources) > 1 else sources[0], output or default_output(paths[0])
        )
    # A folder may hold several datasets, whose results go into another folder.
    options = DiscoveryOptions.from_request(settings)
    is_one_folder = plain and len(paths) == 1 and Path(paths[0]).is_dir()
    if is_one_folder and output and _is_new_folder(output):
        datasets = find_datasets(paths, options)
        return FolderJob(datasets, output) if len(datasets) > 1 else SingleJob(datasets[0].source, output)
    are_movies = frames and not output  # each of which gets its own result
    datasets = find_datasets(paths, replace(options, results=None if are_movies else "one"))
    are_loose_images = all(is_slice_file(Path(data.source)) and not data.subfolders() for data in datasets)
    if is_one_folder and not output and len(datasets) > 1 and are_loose_images:
        return FolderJob(datasets, Path(f"{make_absolute(local_path(paths[0]))}_restored"))
    source = only_source(paths, datasets)
    return SingleJob(source, output or default_output(source))


def _is_new_folder(output: Path) -> bool:
    """Return whether an output names a folder for several results.

    A folder that holds an earlier or interrupted stack does not count; it is replaced or resumed as a stack.
    """
    return not (output.suffix or is_own_folder(output) or work_folder(output, "restoring").exists())


def _names_one_output(out: Path) -> bool:
    """Return whether a path has the suffix of an output, and is not an existing folder of the user's."""
    return has_output_suffix(out) and (is_own_folder(out) or not out.is_dir())


def _ends_with_output(paths: Sequence[str], frames: bool) -> bool:
    """Return whether the last of several paths is the output, and not one more slice or frame."""
    last = parse_source(paths[-1])
    if not frames:
        *_, previous, final = (Path(path) for path in paths)
        if len(paths) == 2 and not may_overwrite():
            _refuse_second_scan(previous, final)
        if len(paths) == 2 or not last.exists:
            return True
        return is_result(final) and not is_result(previous)
    if not is_own_output(Path(paths[-1])):
        return not last.remote and not Path(last.path).exists()
    if len(paths) > 2:
        raise ConfigError(
            f"{paths[-1]}: this could be a frame or an earlier result; name the output with --out"
        )
    return True  # if it was a frame, the remaining single frame is rejected later


def _refuse_second_scan(first: Path, second: Path) -> None:
    """Refuse an output that seems to be a second input, as after the shell has expanded ``*.tif``."""
    if not (first.is_file() and second.is_file()) or first.samefile(second) or first.suffix != second.suffix:
        return
    require_closed(second)
    if not is_result(second):
        raise OutputError(
            f"{second}: this may be raw data, and is not replaced by the result of {first}; to restore both, "
            "add `--out restored`, or else choose another output"
        )


def enhance_several(
    datasets: Sequence[InputDataset],
    out: Path,
    settings: Enhancement,
    dry_run: bool = False,
) -> list[Forecast]:
    """Restore datasets into a folder; one that fails does not stop the others.

    A `dry_run` returns a forecast for each.
    """
    datasets = [_drop_slices_if_single_output(data, settings) for data in without_results(datasets)]
    datasets = with_distinct_names(datasets, [map(str, _output_names(data)) for data in datasets])
    # Refuse datasets whose results would have the same path.
    owners: dict[Path, str] = {}
    for data in datasets:
        for name in _output_names(data):
            if other := owners.get(name):
                raise ConfigError(
                    f"{data.source}: {out / name} would also be the result of {other}; rename one of them"
                )
            owners[name] = data.source

    by_source = {data.source: data for data in datasets}
    forecasts: list[Forecast | None] = []
    small = {data.source: _single_job(data, out) for data in datasets if _is_small_file(data, settings)}

    def restore(source: str) -> None:
        if source in small and next(attempts, False):
            return
        data = by_source[source]
        output = _single_job(data, out).output
        slices = {file.name: out / name for file, name in zip(data.slices, _output_names(data), strict=False)}
        # A series whose slices each give one output slice is written file by file.
        if slices:
            # A remedy may turn it into one file, for which the user has not allowed to overwrite.
            with narrowed_to(source, out=next(iter(slices.values())).parent, overwrite=None):
                opened = open_series(source, slices, settings)
                if keeps_slices(opened):
                    forecasts.append(enhance_series(opened, slices, output, dry_run))
                    return
        own_settings = with_settings(settings, {"frames": False}) if data.is_still else settings
        with narrowed_to(source, output, out=None):
            forecasts.append(enhance(source, output, own_settings, dry_run=dry_run))

    with _try_on_all_cores([] if dry_run else list(small.values()), settings) as attempts:
        # A model or a device that cannot be used is refused once, and not for each file.
        is_chosen = settings.named_model or (settings.device, settings.precision) != ("auto", "auto")
        if settings.model and is_chosen and not dry_run:
            settings.load_model()
        for_each_file(list(by_source), restore, "restored")
    return [forecast for forecast in forecasts if forecast]


def _single_job(data: InputDataset, out: Path) -> SingleJob:
    return SingleJob(data.source, out.joinpath(*data.subfolders(), output_name(data.source)))


def _is_small_file(data: InputDataset, settings: Enhancement) -> bool:
    """Return whether a dataset is one file that takes only seconds, and has too few tiles for all cores."""
    file = Path(data.source)
    calls = read_description(settings.model or SHIPPED_DENOISER).calls(settings.sampler)
    return file.is_file() and not data.is_still and file.stat().st_size * calls <= MAX_SMALL_FILE_BYTES


def _try_on_all_cores(jobs: list[SingleJob], settings: Enhancement) -> AbstractContextManager[Iterator[bool]]:
    """Share the jobs with other processes, if starting them pays; see `try_in_processes`."""
    cores = thread_count(limit=available_cores())
    processes = min(cores, len(jobs) // MIN_FILES_PER_PROCESS, available_memory() // BYTES_PER_PROCESS)
    if processes > 1 and (settings.device == "cpu" or not gpu_names()):  # a card may admit only one process
        restore = partial(_restore_in_process, settings, current_call(), may_overwrite())
        return try_in_processes(restore, jobs, processes, cores // processes)
    return nullcontext(iter(()))


def _restore_in_process(settings: Enhancement, call: Call | None, overwrite: bool, job: SingleJob) -> None:
    with advising(call), narrowed_to(str(job.source), job.output, out=None):
        enhance(*job, settings, overwrite=overwrite)


def _drop_slices_if_single_output(data: InputDataset, settings: Enhancement) -> InputDataset:
    """Return a dataset without its `slices` if its result is one file in any case.

    That holds for a folder that is given as a volume, unless the user asks for `neighbours`.
    """
    is_given_folder = Path(data.source) == data.root
    is_one_file = (
        is_given_folder
        and DiscoveryOptions.from_request(settings).explicit
        and not settings.sampler.neighbours
    )
    return replace(data, slices=()) if is_one_file else data


def _output_names(data: InputDataset) -> list[Path]:
    """Return the paths that the results of a dataset may have within the output folder."""
    if data.slices:
        return [Path(*data.subfolders(file), output_name(str(file))) for file in data.slices]
    return [Path(*data.subfolders(), output_name(data.source))]


def for_each_file(files: Sequence[str], process: Callable[[str], None], participle: str) -> None:
    """Process files in turn; one that fails does not stop the others, but raises an error at the end.

    `participle` names the action in that error, such as "restored".
    """
    failed = 0
    for number, file in enumerate(files, 1):
        logger.info("%s (%d of %d)", file, number, len(files))
        try:
            with narrowed_to(file):
                process(file)
        except Exception as error:
            user_error = as_user_error(error)
            if user_error is None:
                raise
            report_error(user_error)
            failed += 1
    if failed:
        raise ConfigError(f"{failed} of {len(files)} files were not {participle}, for the reasons above")


def without_results(datasets: Sequence[InputDataset]) -> list[InputDataset]:
    """Return the datasets that are not earlier results of emdiffuse, or all if there is nothing else."""
    results = {data.source for data in datasets if is_result(Path(data.source))}
    pictures = (data.source for data in datasets if data.source.endswith(".check.png"))
    results |= {source for source in pictures if is_own_output(Path(source))}  # early ones have no stamp
    others = [data for data in datasets if data.source not in results]
    for source in sorted(results) if others else ():
        logger.warning(
            "%s: skipped, because it is a result of emdiffuse; name it alone to use it anyway", source
        )
    return others or list(datasets)
