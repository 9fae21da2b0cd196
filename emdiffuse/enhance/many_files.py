"""Tell inputs from outputs on the command line, and restore several files in one call.

By default, ``scan.png`` becomes ``scan_restored.png`` in the same folder. In an output folder, files keep
their names. JPEG becomes PNG, and formats that emdiffuse cannot write become TIFF.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from emdiffuse.config.reading import ALL_CHANNELS, Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.enhance.forecast import Forecast
from emdiffuse.enhance.one_file import enhance
from emdiffuse.enhance.results import beside, has_output_suffix, is_result, output_name
from emdiffuse.enhance.settings import Enhancement, describes_volume
from emdiffuse.models.description import read_description
from emdiffuse.readers import READABLE, open_source
from emdiffuse.readers.continuity import holds_separate_images
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.disks import as_user_error
from emdiffuse.runtime.files.manifest import is_marked
from emdiffuse.runtime.files.outputs import is_own
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import fail, logger
from emdiffuse.runtime.system import expand_wildcards


def assign_paths(
    paths: Sequence[str], out: Path | None, reading: Reading
) -> tuple[str | tuple[str, ...], Path] | None:
    """Return the source, or frames, and the output of `enhance`; None for a batch into the folder `out`."""
    first = paths[0]
    may_name_output = out is None and len(paths) > 1
    if may_name_output and (not reading.frames or _ends_with_output(paths)):
        output = local_path(paths[-1])
        paths = paths[:-1]
    elif out is None:
        output = beside(first)
    elif has_output_suffix(out) and (is_marked(out) or not out.is_dir()):
        output = out
    elif reading.frames and _is_single_image(first, reading):
        output = out / output_name(first)
    else:
        return None
    if len(paths) > 1 and not reading.frames:
        raise ConfigError("several files need a folder for the results; add --out, such as --out restored")
    frames = without_results(paths) if len(paths) > 1 else paths
    return (tuple(frames) if len(frames) > 1 else frames[0]), output


def keeps_names(source: str, output: Path, settings: Enhancement, plain: bool) -> bool:
    """Return whether a folder holds separate images that go into the folder `output` under their own names.

    That needs a `plain` call, without the options that a batch lacks. Otherwise they are restored as one
    stack, with a warning.
    """
    reading = settings.reading
    selects_slices = reading.without or (reading.crop and reading.crop.z)
    if _is_stack(settings) or selects_slices or describes_volume(settings):
        return False
    if not holds_separate_images(source):
        return False
    # an earlier stack of slices is replaced or resumed as such
    begun = is_marked(output) or work_folder(output, "restoring").exists()
    if plain and Path(source).is_dir() and not output.suffix and not begun:
        logger.info("%s: these files show different fields, so each is restored under its own name", source)
        return True
    logger.warning(
        "%s: these files show different fields, but their results become one stack without their names; to "
        "keep the names, give a new folder with --out",
        source,
    )
    return False


def _is_stack(settings: Enhancement) -> bool:
    """Return whether the settings take the files of a folder for slices or frames."""
    return bool(
        settings.instrument or settings.reading.frames or read_description(settings.given_model).fills_gaps
    )


def _ends_with_output(paths: Sequence[str]) -> bool:
    """Return whether the last path after a list of frames is the output, and not one more frame."""
    last = parse_source(paths[-1])
    if not is_own(Path(paths[-1])):
        return not last.remote and not Path(last.path).exists()
    if len(paths) > 2:
        raise ConfigError(
            f"{paths[-1]}: this could be a frame or an earlier result; name the output with --out"
        )
    return True  # if it was a frame, the remaining single frame is rejected later


def _is_single_image(source: str, reading: Reading) -> bool:
    channel = 0 if reading.channel == ALL_CHANNELS else reading.channel
    as_stored = reading.but(channel=channel, frames=False, without=())
    return open_source(source, reading=as_stored, images=True).shape[0] == 1


def enhance_several(
    sources: Sequence[str], out: Path, settings: Enhancement, dry_run: bool = False
) -> list[Forecast]:
    """Restore files, or the images of folders, into a folder; one that fails does not stop the others.

    A `dry_run` returns a forecast for each file.
    """
    files = [file for source in expand_wildcards(sources) for file in _expand_folder(source, settings)]
    outputs: dict[Path, str] = {}
    for file in without_results(files):
        output = out / output_name(file)
        if other := outputs.get(output):
            raise ConfigError(f"{file}: {output} would also be the result of {other}; rename one of them")
        outputs[output] = file
    if not dry_run:
        out.mkdir(parents=True, exist_ok=True)
    model = settings.load_model() if settings.model and not dry_run else None  # or each gets its own

    forecasts = []

    def restore(file: str) -> None:
        output = out / output_name(file)
        if forecast := enhance(file, output, settings, model=model, dry_run=dry_run):
            forecasts.append(forecast)

    for_each_file(list(outputs.values()), restore, "restored")
    return forecasts


def for_each_file(files: Sequence[str], process: Callable[[str], None], participle: str) -> None:
    """Process files in turn; one that fails does not stop the others, but raises an error at the end."""
    failed = 0
    for number, file in enumerate(files, 1):
        logger.info("%s (%d of %d)", file, number, len(files))
        try:
            process(file)
        except Exception as error:
            mistake = as_user_error(error)
            if mistake is None:
                raise
            fail(mistake)
            failed += 1
    if failed:
        raise ConfigError(f"{failed} of {len(files)} files were not {participle}, for the reasons above")


def without_results(files: Sequence[str]) -> list[str]:
    """Return the files that are not earlier results of emdiffuse, or all if they are nothing but results."""
    results = [file for file in files if is_result(Path(file)) or file.endswith(".check.png")]
    if len(results) == len(files):
        return list(files)
    for file in results:
        logger.warning(
            "%s: skipped, because it is a result of emdiffuse; name it alone to use it anyway", file
        )
    return [file for file in files if file not in results]


def _expand_folder(source: str, settings: Enhancement) -> list[str]:
    """Return the images of a folder, if the model restores images; otherwise the source itself."""
    location = parse_source(source)
    folder = Path(location.path)
    is_folder = not location.remote and location.kind == "image" and folder.is_dir()
    if not is_folder or _is_stack(settings):
        return [source]
    images = [
        path
        for path in sorted(folder.iterdir())
        if path.is_file() and not path.name.startswith(".") and path.name.lower().endswith(READABLE)
    ]
    if not images:
        raise DataError(f"{source}: there are no images in this folder")
    return list(map(str, without_own_files(images)))
