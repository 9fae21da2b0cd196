"""Keep in the folders that are handed over only what the configuration lists.

An export follows its specimen to another group. If it is no longer listed, it is *withdrawn* to another
folder, from which it returns once it is listed again. What users have put there stays where it is.
"""

import os
import shutil
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from emdiffuse.config import Config, layout
from emdiffuse.project.export_stamps import exported_result
from emdiffuse.runtime.files.leftovers import remove_leftovers
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import earlier_name, move_aside, remove
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.writers import WRITING_ACTIVITY
from emdiffuse.writers.export_record import PAGE_MARK, Export, export_of, read_export


def arrange_exports(config: Config, results: Path) -> list[Path]:
    """Move each export to where it belongs, and return the new paths of what was withdrawn."""
    root = layout.delivery_folder(results)
    withdrawn = layout.withdrawn_folder(results)
    items = config.restorations if config.export else ()
    listed = {layout.export_marker(results, i.dataset, i.label): export_of(config, results, i) for i in items}
    markers = results.glob(layout.export_marker(Path(), "*", "*").as_posix())
    recorded = {marker: export for marker in markers if (export := read_export(marker))}
    kept = [marker for marker in recorded if marker in listed and recorded[marker].format == config.export]
    shared = {path for marker in kept for path in recorded[marker].contents}
    before = set(withdrawn.glob("*"))

    for marker, export in recorded.items():
        if marker in kept:
            _relocate(export, listed[marker], marker)
        elif export.path.is_relative_to(root):
            _relocate(export, export.in_folder(withdrawn), marker, staying=shared)

    groups = {config.datasets[item.dataset].group for item in items}
    expected = {path for export in listed.values() for path in export.contents}
    expected |= {layout.index_page(results, group) for group in groups if group}
    for item in items:  # a job that was interrupted has not recorded these yet
        name = layout.measured_name(item.dataset)
        assert config.export is not None
        if layout.export_marker(results, item.dataset, item.label) not in kept:
            expected.add(
                layout.exported_path(results, name, config.export, config.datasets[item.dataset].group)
            )

    # Other folders are the user's, even if they hold copies of exports.
    folders = {path.parent for export in (*recorded.values(), *listed.values()) for path in export.contents}
    folders |= {
        root,
        *(index.parent for index in root.glob(f"*/{layout.INDEX_NAME}.html") if _is_page(index)),
    }
    for folder in sorted(folders, reverse=True):
        if folder.is_relative_to(root) and folder.is_dir():
            _sweep(folder, expected, results)
    for folder in (root, *root.glob("*/")):
        _remove_partial_files(folder, expected)
    for export in recorded.values():
        _remove_outdated_index(export, results)
    return sorted(set(withdrawn.glob("*")) - before)


def withdraw(paths: Iterable[Path], results: Path) -> None:
    """Move files or folders out of those that are handed over, without replacing anything."""
    withdrawn = layout.withdrawn_folder(results)
    for path in paths:
        if os.path.lexists(path) and path.is_relative_to(layout.delivery_folder(results)):
            target = withdrawn / path.name
            _move(path, earlier_name(target) if os.path.lexists(target) else target)


def _move(source: Path, target: Path) -> None:
    """Move a file or folder to an unused path, also if a group's folder is a link to another disk."""
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.move(source, target)


def _relocate(old: Export, new: Export, marker: Path, staying: Collection[Path] = ()) -> None:
    """Move the files of an export, except those that it shares with a listed one, and record that."""
    if old == new:
        return
    for source, target in zip(old.contents, new.contents, strict=True):
        if os.path.lexists(source) and source not in staying:
            if os.path.lexists(target):
                move_aside(target)
            _move(source, target)
    if old.images:
        _remove_if_empty(old.path)
    new.write(marker)


def _sweep(folder: Path, expected: Collection[Path], results: Path) -> None:
    """Withdraw what a project has written to a folder and no longer expects there, such as earlier copies."""
    for path in sorted(set(folder.glob("[!.]*")).difference(expected)):
        is_table = path.match(f"{layout.measured_name('*')}.csv") and Manifest(path).is_ours
        if is_table or _is_page(path) or exported_result(results, path):
            withdraw([path], results)
    if folder != layout.delivery_folder(results):
        _remove_if_empty(folder)


def _remove_partial_files(folder: Path, expected: Collection[Path]) -> None:
    """Remove the hidden files of interrupted jobs that nobody will resume."""
    if not folder.is_dir():
        return
    remove_leftovers(folder)
    resumable = {work_folder(path, WRITING_ACTIVITY) for path in expected if path.parent == folder}
    for work in set(folder.glob(f".*.{WRITING_ACTIVITY}")) - resumable:
        if Manifest(work).is_ours:
            remove(work)


def _remove_outdated_index(export: Export, results: Path) -> None:
    """Withdraw an index that still lists an export which has left its folder; the report writes a new one."""
    index = export.page.with_stem(layout.INDEX_NAME)
    if not export.page.exists() and _is_page(index):
        link = f'href="{quote(export.page.name)}"'
        if link in index.read_text(encoding="utf-8", errors="replace"):
            withdraw([index], results)


def _is_page(path: Path) -> bool:
    return path.suffix == ".html" and Manifest(path).history.startswith(PAGE_MARK)


def _remove_if_empty(folder: Path) -> None:
    with suppress(OSError):
        folder.rmdir()
