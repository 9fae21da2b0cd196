"""Export the results of a project.

* marker: the record of an export job. It is a text file of three lines: the hash of the
  result, the format, and the path of the exported file.
* stamp: a text in the metadata of an exported file that identifies the result and the raw files behind it.
* manifest: what an exported file or folder records about itself: its stamp (in `history`) and checksums.
"""

import shlex
from collections.abc import Mapping, Sequence
from glob import escape
from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.config import layout
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.stores.provenance import digest, read_provenance, recorded_sources
from emdiffuse.writers import VolumeFormat

if TYPE_CHECKING:
    from emdiffuse.writers.stamps import Stamp


def export_result(restored: Path, out: Path, format: str, marker: Path) -> None:
    """Write a result in a format. A file that another program has written or changed is refused.

    So is a result with a known fault, which its recipient could not know of.
    """
    from emdiffuse.project.faults import known_fault
    from emdiffuse.writers.export import export_volume  # the workflow need not import the readers

    if fault := known_fault(restored):
        plan = shlex.quote(str(restored.with_name("plan.json")))
        raise StoreError(
            f"{restored}: it is not exported, because {fault}; to make it again, start the workflow with "
            f"`--forcerun {plan}`, or write it as it is with `emdiffuse export`"
        )
    result_hash = read_provenance(restored).hash
    checksums = {Path(source.path): source.sha256 for source in recorded_sources(restored)}
    stamp = export_stamp(restored, list(checksums), checksums)
    # This keeps an export that is damaged or is a last copy; the voxels are compared once they are written.
    successor = Replacement(
        VolumeFormat(format).folder, [restored], origin=stamp, has_input_of=lambda _: True
    )
    prepare_replacement(out, successor)
    export_volume(restored, out, VolumeFormat(format), labels=False, input_stamp=stamp)
    write_atomically(marker, f"{result_hash}\n{format}\n{out}\n")


def export_stamp(
    restored: Path, raw_files: Sequence[Path], checksums: Mapping[Path, str] | None = None
) -> Stamp:
    """Return the stamp of the export of a result, which stays the same if the project moves."""
    from emdiffuse.writers.stamps import Stamp, quick_checksums

    kinds = [(file.parent, file.suffix) for file in raw_files]
    # The slices have the folder and suffix of the first file; this leaves out a mask.
    slices = [file for file, kind in zip(raw_files, kinds, strict=True) if kind == kinds[0]]
    path_in_project = restored.parts[-3:]  # dataset, label and name of the store
    stamp = Stamp("export", digest(path_in_project)[:12]).with_files(slices)
    if checksums:
        return stamp.with_content([checksums[file] for file in slices])
    return stamp._replace(checksums=lambda: quick_checksums(slices))


def existing_exports(results: Path, dataset: str) -> dict[Path, Path]:
    """Return the existing exports of a dataset in any format, each with the path of its result."""
    exports = {}
    for format, ending in layout.EXPORT_EXTENSIONS.items():
        pattern = layout.exported_path(results, f"{escape(dataset)}*", format)
        for out in pattern.parent.glob(pattern.name):
            # The name is DATASET-LABEL, or only DATASET for the default label; [1:] drops the hyphen.
            label = out.name.removesuffix(ending).removeprefix(dataset)[1:] or DEFAULT_LABEL
            restored = layout.restored_store(results, dataset, label)
            if export_stamp(restored, []).path_digest in Manifest(out).history:
                exports[out] = restored
    return exports


def exported_file(marker: Path) -> Path:
    """Return the file that a marker records."""
    return Path(marker.read_text(encoding="utf-8").splitlines()[2])
