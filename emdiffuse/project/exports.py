"""Export the results of a project, and tell whether an export is up to date.

The marker of an export has three lines: the hash of the result, the format, and the path of the file.
"""

from __future__ import annotations

from pathlib import Path

from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import set_aside
from emdiffuse.stores.provenance import digest, read_link
from emdiffuse.writers import VolumeFormat


def export_result(restored: Path, out: Path, format: str, marker: Path) -> None:
    """Write a result in a format. A file that another program has written or changed is refused."""
    from emdiffuse.evaluation.history import completed_description
    from emdiffuse.writers.export import export_volume  # the workflow need not import the readers
    from emdiffuse.writers.stamps import Stamp

    result = read_link(restored).hash
    stamp = Stamp("export", digest(restored.parts[-3:])[:12])  # which stays the same if the project moves
    manifest = Manifest(out)
    if str(stamp) in manifest.history and not manifest.is_ours:  # a folder that has lost its checksums
        set_aside(out, why="cannot be checked for changes")
    export_volume(
        restored,
        out,
        VolumeFormat(format),
        overwrite=None,
        labels=False,
        input_stamp=stamp,
        description=completed_description(restored),
    )
    write_atomically(marker, f"{result}\n{format}\n{out}\n")


def exported_file(marker: Path) -> Path:
    """Return the file that a marker stands for."""
    return Path(marker.read_text(encoding="utf-8").splitlines()[2])


def reason_to_export(restored: Path, out: Path, format: str, marker: Path) -> str | None:
    """Return why a result must be exported again, or None if its export is up to date."""
    result, earlier_format, _ = marker.read_text(encoding="utf-8").splitlines()
    if earlier_format != format:
        return "export changed"
    if result != read_link(restored).hash:
        return "its result changed"
    manifest = Manifest(out)
    lost = manifest.missing() if out.is_file() or manifest.is_ours else out
    return f"{lost} was deleted" if lost else None
