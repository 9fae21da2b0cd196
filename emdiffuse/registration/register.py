"""The register stage: dispatch volumes, separate images and pairs to their method.

The stage writes a registered store, a JSON quality file and a figure. The quality file records its
provenance, including the settings of the check, under the key `made`, and the hash of the registered store
under `registered`. If both are up to date, nothing is registered again.
"""

import json
import shutil
from pathlib import Path

from emdiffuse.config import Alignment
from emdiffuse.config.instruments import Instrument
from emdiffuse.registration.provenance import registration_provenance
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.files.permissions import copy_permissions
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import (
    Provenance,
    backup_path,
    read_provenance,
    restore_from_backup,
    reusable_store,
    write_with_backup,
)
from emdiffuse.stores.volume import store_kind


def register(
    store: Path,
    alignment: Alignment,
    out: Path,
    quality: Path,
    figure: Path,
    instrument: Instrument | None = None,
) -> None:
    """Align an acquired store, or check its alignment, and write the registered store.

    * out: the registered store
    * quality: the JSON file that describes the quality of the alignment
    * figure: the image file that illustrates it
    """
    for path in (quality, figure):
        require_replaceable_file(path, [store])
    kind = store_kind(store)
    provenance = registration_provenance(kind, store, alignment)
    if _restore_if_up_to_date(provenance, out, quality, figure):
        logger.info("%s: already registered from the same data with the same settings; nothing to do", out)
        return
    if kind == "pairs":  # each kind imports only what it needs: OpenCV, SciPy, torch
        from emdiffuse.registration.pairs.register_pairs import register_pairs

        register_pairs(store, alignment, out, quality, figure)
    elif kind == "images":
        from emdiffuse.registration.register_images import copy_separate_images

        copy_separate_images(store, out, quality, figure)
    elif alignment.moves_slices:
        from emdiffuse.registration.stacks.register_volume import AlignmentJob, align_volume

        job = AlignmentJob(store, alignment, _work_folder(out), reusable_store(out), quality, instrument)
        align_volume(job, out, quality, figure)
    else:
        from emdiffuse.registration.stacks.alignment_check import check_alignment

        check_alignment(store, alignment, out, quality, figure)
    record = {"made": provenance.model_dump(mode="json"), "registered": read_provenance(out).hash}
    write_with_backup(quality, {**json.loads(quality.read_text(encoding="utf-8")), **record})
    _copy_atomically(figure, backup_path(figure))
    copy_permissions(figure, backup_path(figure))
    shutil.rmtree(_work_folder(out), ignore_errors=True)


def move_slices(
    store: Path,
    alignment: Alignment,
    out: Path,
    share: tuple[int, int] | None,
    measure: bool = False,
    instrument: Instrument | None = None,
) -> None:
    """Do part of a volume's alignment before `register` runs.

    The work has three phases. Workers may first measure the motion between slices, a single call without a
    worker slot then saves the transforms, and finally workers write the aligned slices.

    * share: the worker slot, as the worker's number (from 1) and the number of workers
    * measure: whether to measure the motion instead of writing slices
    """
    from emdiffuse.registration.stacks.register_volume import AlignmentJob
    from emdiffuse.registration.stacks.saved_transforms import without_checksum

    if not alignment.moves_slices:
        raise ConfigError(
            f"alignment.method: '{alignment.method}' moves no slices; set it to elastic, or less"
        )
    quality = out.with_name(f"{out.name.removesuffix('.ome.zarr')}.quality.json")  # as in a project
    job = AlignmentJob(store, alignment, _work_folder(out), reusable_store(out), quality, instrument)
    is_complete = is_finished(out) and not Manifest(out).missing()
    if is_complete and without_checksum(read_provenance(out)).hash in (job.result.hash, job.provenance.hash):
        logger.info("%s: the slices are aligned already; nothing to do", out)
    elif measure:
        job.measure(share)
    elif share is None:
        logger.info("%s: %s", store, job.volume.facts.with_file_names(job.alignment().sentence))
    else:
        job.write(share)


def _work_folder(out: Path) -> Path:
    """Return the hidden folder of an unfinished alignment."""
    path = out.absolute()
    return path.with_name(f".{path.name}.aligning")


def _restore_if_up_to_date(provenance: Provenance, out: Path, quality: Path, figure: Path) -> bool:
    """Return whether the registration is up to date; if so, restore missing outputs from their copies."""
    copies = [backup_path(path) for path in (out / "zarr.json", quality, figure)]
    metadata_copy, _, figure_copy = copies
    if not all(copy.is_file() for copy in copies) or not reusable_store(out) or Manifest(out).missing():
        return False
    report = restore_from_backup(quality, provenance)
    if report is None:
        return False
    store_provenance = read_provenance(metadata_copy)
    if store_provenance.hash != report.get("registered"):
        return False
    restore_from_backup(out / "zarr.json", store_provenance)
    is_abandoned = "registered" not in json_or_empty(quality)  # a later attempt wrote it, and did not finish
    if is_abandoned or not figure.exists():
        _copy_atomically(figure_copy, figure)
    if is_abandoned:
        write_with_backup(quality, report)
    return True


def _copy_atomically(file: Path, target: Path) -> None:
    with atomic_file(target) as partial:
        partial.write_bytes(file.read_bytes())
