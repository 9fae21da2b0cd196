"""Hand over the finished exports. What a group gets follows from the configuration and the receipts alone."""

from collections import defaultdict
from collections.abc import Collection
from glob import escape
from pathlib import Path

from emdiffuse.acquisition.unlike_images import record_images
from emdiffuse.config import Restoration, layout
from emdiffuse.evaluation.report.handing_over import Delivery, folder_contents
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.writers.export_record import export_of, migrate_export
from emdiffuse.writers.sent_folders import SentFolders, published_columns


def hand_over(
    judge: Judge,
    done: Collection[str] = (),
    refused: Collection[str] = (),
    spared: Collection[str] = (),
    discarded: Collection[Path] = (),
) -> tuple[list[str], list[str]]:
    """Bring the folders of all groups up to date; return lines on what there is to send, and any errors.

    * done: the keys of the restorations that were exported after the `judge` had judged them.
    * refused: those whose specimens refuse their model, so that other weights made their earlier exports.
    * spared: the groups whose folders are left as they are.
    * discarded: the files in the folders that the user has agreed to delete.
    """
    config = judge.jobs.project
    results = judge.jobs.results
    record_images(config, results)
    groups = defaultdict(list)
    is_complete: dict[Path, bool] = {}  # for each thing that is sent: the folder of a group, or else a result
    errors = []
    for item in config.exported_restorations:
        delivery = Delivery(item, None) if item.key in refused else _delivery(judge, item, item.key in done)
        group = config.datasets[item.dataset].group or ""
        if group and delivery.export and (doubt := _assign(judge.jobs, item.dataset, group)):
            delivery = Delivery(item, None)
            errors += [doubt] if doubt not in errors else []
        groups[group].append(delivery)
        export_name = delivery.export.path.name if delivery.export else ""
        name = group or export_name
        if name and group not in spared:
            sent = layout.delivery_folder(results) / name
            is_complete[sent] = is_complete.get(sent, True) and not delivery.is_missing

    wanted = {group: folder_contents(config, results, group, members) for group, members in groups.items()}
    columns = published_columns(results) if spared else config.published_notes
    folders = SentFolders(results, wanted, columns)
    for group in (group for group in folders.groups if group not in spared):
        try:
            folders.build(group, discarded)
        except (OSError, EmdiffuseError) as error:
            is_complete[layout.delivery_folder(results, group)] = False
            errors.append(f"error: {layout.delivery_folder(results, group)} is not up to date: {error}")

    lines = [f"{folder} is write-protected, and so stays as it was sent." for folder in folders.protected]
    if names := abbreviated_list([path.name for path in folders.withdrawn], 5):
        lines.append(f"Not to be handed over, and so moved to {layout.withdrawn_folder(results)}: {names}")
    if paths := [f"{path}{'' if is_complete[path] else ' (incomplete)'}" for path in sorted(is_complete)]:
        lines.append(f"Exported: {abbreviated_list(paths, 3)}")
    return lines, errors


def _delivery(judge: Judge, item: Restoration, is_done: bool) -> Delivery:
    """Return what there is to hand over. An outdated export may only stay, and only with the same source."""
    config = judge.jobs.project
    results = judge.jobs.results
    raw = judge.jobs.raw
    migrate_export(layout.export_marker(results, item.dataset, item.label))
    export = export_of(config, results, item)
    origin = config.origin(item.dataset)
    lacks_new_files = raw.refusal(origin) and raw[origin].new_files
    is_current = is_done or not judge.change(f"export_result/{item.key}")
    if export is None or (is_current and not lacks_new_files):
        return Delivery(item, export)
    folder = layout.delivery_folder(results, config.datasets[item.dataset].group)
    may_stay = not (export.absent_from(folder) or export.loss()) and raw.is_source_of(origin, export.files[0])
    return Delivery(item, export if may_stay else None, is_outdated=True)


def _assign(jobs: JobList, dataset: str, group: str) -> str | None:
    """Record that a dataset belongs to a group, or else return why that is in doubt.

    Without the raw data, a corrected group looks like a new order whose file is still to arrive at that path.
    """
    name = jobs.project.datasets[dataset].part_of or dataset
    is_lost = jobs.raw[jobs.project.origin(dataset)].loss
    if is_lost:  # after an upgrade, only a variant that is no longer listed may tell the group
        for marker in jobs.results.glob(layout.export_marker(Path(), escape(name), "*").as_posix()):
            migrate_export(marker)
    file = layout.recipient(jobs.results, name)
    earlier = file.read_text(encoding="utf-8", errors="replace") if file.exists() else None
    if earlier not in (None, group) and is_lost:
        return (
            f"error: datasets.{name}: its result was made for {earlier}, and without its raw data it is not "
            f"given to {group}; bring these or, if it is the same specimen, delete {file}"
        )
    if earlier != group:
        write_atomically(file, group)
    return None
