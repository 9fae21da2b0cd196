"""Give the folders that are handed over exactly the contents that they should have.

If a folder holds anything else of ours, a draft is made of hard links and exchanged with it. What has left it
is *withdrawn* to another folder. Users' own files stay, and so does an export that they have edited, for as
long as it is wanted.

The *identity* of an export or a page is a digest of what emdiffuse wrote. A record has the identity of each
file that was delivered, which tells an edited export from a user's file of the same name. While a folder is
being changed, the record has "" for the files concerned, and so their own marks decide.
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import MANIFEST
from emdiffuse.runtime.files.atomic import scratch_folder, write_json
from emdiffuse.runtime.files.copies import is_copy, keep_copy
from emdiffuse.runtime.files.drafts import draft_of
from emdiffuse.runtime.files.embedded import embedded_text
from emdiffuse.runtime.files.leftovers import remove_leftovers
from emdiffuse.runtime.files.links import link_tree
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, Manifest, write_checksums
from emdiffuse.runtime.files.moving import move, move_aside, remove
from emdiffuse.runtime.files.permissions import (
    copy_permissions,
    copy_permissions_within,
    give_new_permissions,
)
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.replacing import foreign_content
from emdiffuse.stores.provenance import digest
from emdiffuse.writers import WRITING_ACTIVITY
from emdiffuse.writers.export_record import PAGE_MARK
from emdiffuse.writers.export_stamps import exported_result
from emdiffuse.writers.stamps import lacks_files_of

Contents = dict[Path, Path | str]
"""The export, or the text of the page or table, that belongs at each path within a folder."""
STAGING_NAME = "new"
"""The name of the temporary folder through which files enter a folder, and leave it."""


class SentFolders:
    """The folders of a project's groups; "" stands for that of the results without a group.

    * wanted: the contents of each.
    * columns: the headings of the notes that their pages show.
    * withdrawn: the new paths of what has left them.
    * protected: the folders that were left as they are: of closed orders, or with an earlier release's pages.
    """

    def __init__(self, results: Path, wanted: Mapping[str, Contents], columns: Sequence[str] = ()) -> None:
        self.results = results
        self.wanted = wanted
        self.columns = list(columns)
        self.withdrawn: list[Path] = []
        self.protected: list[Path] = []
        self._saved = json_or_empty(layout.delivery_record(results))
        self._identities = {
            group: {name: _identity(source) for name, source in files.items()}
            for group, files in wanted.items()
        }
        self._names = {name for files in wanted.values() for name in files}
        self._delivered = {identity for files in self._identities.values() for identity in files.values()}

    @property
    def groups(self) -> list[str]:
        """The earlier and the present groups. Other folders are the user's, even if they hold exports.

        The earlier ones come first, as a disk that ignores case may have one folder for two of them.
        """
        indexes = layout.delivery_folder(self.results).glob(f"[!.]*/{layout.INDEX_NAME}.html")
        indexed = (index.parent.name for index in indexes if _is_page(index))
        earlier = {*self._saved.get("folders", ()), *indexed} - {"", *self.wanted}
        return ["", *sorted(earlier), *sorted(self.wanted.keys() - {""})]

    def build(self, group: str, discarded: Collection[Path] = ()) -> None:
        """Bring a folder up to date, unless it is so. The `discarded` files leave without being withdrawn."""
        folder = layout.delivery_folder(self.results, group)
        identities = self._identities.get(group, {})
        wanted = self.wanted.get(group, {})
        recorded = self._recorded(group)
        present = {
            name
            for name, identity in identities.items()
            if _holds(folder / name, identity, recorded.get(name)) or _is_link(folder / name, wanted[name])
        }
        arriving = {name: wanted[name] for name in identities.keys() - present}
        if folder.is_dir():
            remove_leftovers(folder)
        leaving = sorted(set(self._own_entries(folder, recorded, identities)) - present)

        is_protected = folder.exists() and not os.access(folder, os.W_OK)
        if is_protected and (arriving or leaving):
            has_moved = any(_identity(folder / name) in self._delivered for name in leaving)
            is_closed = not (identities or has_moved)
            differs_in_pages = all(isinstance(arriving.get(name), str) for name in (*arriving, *leaving))
            if not (is_closed or (differs_in_pages and not recorded)):
                raise OutputError("it is write-protected; allow writing, or move it elsewhere")
            self.protected.append(folder)
            return
        if arriving or leaving:
            for name in (name for name in leaving if folder / name not in discarded):
                if not self._is_spare(folder / name, name, recorded.get(name), arriving.get(name)):
                    copy = keep_copy(folder / name, layout.withdrawn_folder(self.results) / name)
                    self.withdrawn.append(copy)
            self._save_record(group, identities | dict.fromkeys([*arriving, *leaving], ""))
            # The folder of the results without a group also holds those of the groups, and so has to stay.
            _exchange(folder, arriving, leaving, in_place=not group)
        self._save_record(group, identities)

        for name, source in arriving.items():  # what has returned needs no second name
            withdrawn = layout.withdrawn_folder(self.results) / name
            if isinstance(source, Path) and is_copy(withdrawn, source):
                remove(withdrawn)

    def removable(self, group: str) -> list[Path]:
        """Return the paths within a folder of all that `build` could withdraw from it."""
        folder = layout.delivery_folder(self.results, group)
        return sorted(self._own_entries(folder, self._recorded(group), ()))

    def _recorded(self, group: str) -> dict[Path, str]:
        return {Path(name): text for name, text in self._saved.get("folders", {}).get(group, {}).items()}

    def _own_entries(
        self, folder: Path, recorded: Mapping[Path, str], wanted: Collection[Path]
    ) -> Iterator[Path]:
        """Yield what a project has put into a folder. Where the record is silent, the files tell."""
        if not folder.is_dir():
            return
        of_images = {folder / name.parent for name in (*recorded, *wanted)}
        of_images |= {page.with_suffix("") for page in folder.glob("*.html") if _is_page(page)}
        for parent in (path for path in {folder, *of_images} if not Manifest(path).is_ours):
            for path in parent.glob("*"):
                name = path.relative_to(folder)
                if recorded.get(name) or self._is_ours(path, is_announced=name in recorded):
                    yield name

    def _is_ours(self, path: Path, is_announced: bool) -> bool:
        if path.match(f".{STAGING_NAME}.partial-*"):  # no other run is active, so a killed one has left it
            return True
        is_table = path.match(f"{layout.MEASURED_PREFIX}*.csv")
        if is_announced or is_table or path.match(f".*.{WRITING_ACTIVITY}"):
            return Manifest(path).is_ours
        return _is_page(path) or bool(exported_result(self.results, path))

    def _is_spare(self, path: Path, name: Path, recorded: str | None, successor: Path | str | None) -> bool:
        """Return whether something is unfinished, or else is unedited and has a successor or a copy."""
        identity = _identity(path)
        is_replaced = successor is not None
        if isinstance(successor, Path):  # an export may be the last copy of some raw files
            is_replaced = not lacks_files_of(Manifest(successor).history, Manifest(path).history)
        is_renewed = path.suffix == ".html" and (name in self._names or path.stem == layout.INDEX_NAME)
        lives_on = is_replaced or is_renewed or identity in self._delivered
        is_as_recorded = recorded == identity if recorded or path.suffix == ".csv" else True
        if path.name.startswith("."):
            return True
        return lives_on and is_as_recorded and not foreign_content(path)

    def _save_record(self, group: str, identities: Mapping[Path, str]) -> None:
        entry = {name.as_posix(): identity for name, identity in identities.items()}
        folders = {
            name: files for name, files in (self._saved.get("folders", {}) | {group: entry}).items() if files
        }
        has_pages = any(name.suffix == ".html" for name in self._names)
        content = {"folders": folders, "columns": self.columns if has_pages else []}
        if content != self._saved and (folders or self._saved):
            write_json(layout.delivery_record(self.results), content)
            self._saved = content


def published_columns(results: Path) -> list[str]:
    """Return the headings of the notes that the pages of a project show at present."""
    return list(json_or_empty(layout.delivery_record(results)).get("columns", ()))


def _exchange(folder: Path, arriving: Contents, leaving: Collection[Path], in_place: bool) -> None:
    """Replace a folder by one with some new files, and without some others."""
    with scratch_folder(folder / STAGING_NAME) as staging:
        for name, source in arriving.items():
            _write(source, staging / name)
            give_new_permissions(staging / name)
            earlier = folder / name
            if name in leaving and earlier.exists() and earlier.is_dir() == (staging / name).is_dir():
                copy_permissions(earlier, staging / name)
                copy_permissions_within(earlier, staging / name)
        with draft_of(folder, in_place) as draft:
            # A store that was deleted halfway would no longer be known as ours, so it leaves all at once.
            trash = draft / staging.name / ".trash"
            trash.mkdir()
            for number, name in enumerate(leaving):
                move(draft / name, trash / str(number), output=folder / name)
            for parent in {draft / name.parent for name in leaving} - {draft}:
                with suppress(OSError):
                    parent.rmdir()
            for name in arriving:
                if os.path.lexists(draft / name):
                    move_aside(draft / name)
                (draft / name).parent.mkdir(exist_ok=True)
                move(draft / staging.name / name, draft / name)
            remove(trash)
    with suppress(OSError):
        folder.rmdir()


def _identity(source: Path | str) -> str:
    """Return the identity of a text, or of what a file or a folder says that it is."""
    if isinstance(source, str):
        return digest(source.encode(errors="backslashreplace").decode())
    if source.is_dir():
        manifest = source / MANIFEST
        return digest(manifest.read_text(encoding="utf-8") if manifest.exists() else "")
    if source.suffix in (".html", ".csv") and source.exists():
        text = source.read_bytes().decode(errors="replace")
        return digest(re.sub("checksum:[0-9a-f]{16}; ", CHECKSUM_PLACEHOLDER, text, count=1))
    return digest(embedded_text(source))


def _holds(path: Path, identity: str, recorded: str | None) -> bool:
    """Return whether a path holds the whole of what has an identity, or what the user has made of that."""
    if not path.exists():
        return False
    return (recorded or _identity(path)) == identity and not Manifest(path).missing()


def _is_link(path: Path, source: Path | str) -> bool:
    """Return whether a path is another name of an export, which a user may have saved anything over."""
    return isinstance(source, Path) and path.exists() and source.exists() and path.samefile(source)


def _write(source: Path | str, path: Path) -> None:
    path.parent.mkdir(exist_ok=True)
    if isinstance(source, Path):
        link_tree(source, path)
        return
    path.write_bytes(source.encode(errors="backslashreplace"))
    if path.suffix == ".html":
        write_checksums(path)


def _is_page(path: Path) -> bool:
    return path.suffix == ".html" and Manifest(path).history.startswith(PAGE_MARK)
