"""Provenance: a chain of hashes from the raw files to every result.

* Every store, model and result records how it was *made*: its `Provenance`, whose hash covers its stage, the
  settings that can change a voxel, and the hashes of its inputs. The chain begins with the raw files,
  identified by the checksums of their content; paths and names of data are not part of a hash.
* Resuming, reusing, comparing and refusing depend only on this hash.
* The provenance is stored under the key ``made`` in an *identifying file*, such as the ``zarr.json`` of a
  store (recognised by its key ``node_type``) or the ``model.json`` of a model.
* A backup is kept beside that file (``.NAME.kept``), which also identifies a store while it is updated. If
  the backup has the right hash, the stage restores the file from it, and does nothing else.
"""

import hashlib
import json
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field, JsonValue, ValidationError, model_validator

from emdiffuse.config.reading import Crop, crops_are_disjoint
from emdiffuse.config.settings import Record, Section, added_field
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.additions import ADDED_ATTRIBUTES_FILE, added_attributes
from emdiffuse.runtime.files.atomic import WriteCheck, as_json, write_atomically, write_json
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.permissions import copy_permissions
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import abbreviated_list

Sha256 = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]
ESTIMATED_TARGETS = "estimated targets"
"""The name in the provenance of pairs whose targets a model has estimated."""


class SourceFile(Record):
    """A raw file, a folder of chunks or a URL that data were made from.

    * kept_every: the slice step of a thinned volume.
    * seen_as: set if a model was trained only on the noisy pixels of the file or on degraded copies, and
      never on the clean image.
    * piece_bytes: the size of the pieces in which a very large file is hashed; `sha256` is then the hash of
      their checksums.
    * pages: the pages of a stack that served as image pairs.
    * crop: the part that was read.
    """

    path: str
    bytes: int | None = Field(None, ge=0)
    sha256: Sha256
    kept_every: int | None = Field(None, ge=2)
    seen_as: Literal["noisy", "degraded"] | None = None
    piece_bytes: int | None = added_field(None, ge=1)
    pages: tuple[int, ...] = added_field(())
    crop: Crop | None = added_field(None)

    def overlaps(self, other: SourceFile) -> bool:
        """Return whether two sources may have pixels in common."""
        if self.sha256 != other.sha256 or crops_are_disjoint(self.crop, other.crop):
            return False
        return not (self.pages and other.pages and set(self.pages).isdisjoint(other.pages))


def without_paths(sources: Iterable[SourceFile]) -> tuple[SourceFile, ...]:
    """Return raw files, each once, with nothing but their content to identify them."""
    return tuple(dict.fromkeys(file.but(path="") if file.path else file for file in sources))


def digest(*values: object) -> str:
    """Return 32 hexadecimal digits that identify settings: sections, or plain JSON values."""
    serialised = [
        value.model_dump(mode="json") if isinstance(value, BaseModel) else value for value in values
    ]
    return hashlib.sha256(json.dumps(serialised, sort_keys=True).encode()).hexdigest()[:32]


class Provenance(Record):
    """How something was made: the stage, its settings, and the provenance of its inputs.

    `hash` covers all three and is verified on reading. `name` is for display only; input order matters.
    """

    stage: str
    name: str = ""
    settings: dict[str, JsonValue] = Field(default_factory=dict)
    inputs: tuple[Provenance, ...] = ()
    hash: str = ""

    @model_validator(mode="after")
    def _verify_hash(self) -> Provenance:
        expected = digest(self.stage, self.settings, [provenance.hash for provenance in self.inputs])
        if self.hash not in ("", expected):
            raise ValueError("the hash does not match stage, settings and inputs: the record was edited")
        object.__setattr__(self, "hash", expected)  # bypass the frozen model
        return self

    def chain(self, depth: int = 0) -> Iterator[tuple[int, Provenance]]:
        """Yield this provenance and that of all its inputs, recursively, each with its depth."""
        yield depth, self
        for provenance in self.inputs:
            yield from provenance.chain(depth + 1)

    def without_training_names(self, is_training_data: bool = False) -> Provenance:
        """Return the chain without the names of the data on which its models were trained."""
        is_training_data = is_training_data or self.stage == "patches"
        is_private = is_training_data and self.name != ESTIMATED_TARGETS
        inputs = tuple(source.without_training_names(is_training_data) for source in self.inputs)
        return self.but(name="" if is_private else self.name, inputs=inputs)

    def reading(self) -> dict[str, JsonValue]:
        """Return the options with which the raw files were read; empty if they are not recorded."""
        readings = (step.settings.get("reading") for _, step in self.chain())
        return next((reading for reading in readings if isinstance(reading, dict)), {})

    def describe(self) -> str:
        """Return the chain as text: one line per stage, indented by depth, inputs below."""
        return "\n".join(
            f"{'    ' * depth}{provenance._summary_line()}" for depth, provenance in self.chain()
        )

    def _summary_line(self) -> str:
        settings = ", ".join(f"{key} {_abbreviate(value)}" for key, value in self.settings.items())
        return f"{self.hash[:12]}  {self.stage} {self.name}{f'  ({settings})' if settings else ''}"


def _abbreviate(value: JsonValue) -> str:
    text = value if isinstance(value, str) else json.dumps(value)
    return text if len(text) <= 60 else f"{text[:57]}..."


def stage_provenance(
    stage: str, name: str, settings: Section | dict[str, Any], *inputs: Provenance
) -> Provenance:
    """Return the provenance of a stage's output, from its settings and the provenance of its inputs."""
    serialised = settings.model_dump(mode="json") if isinstance(settings, Section) else settings
    return Provenance(stage=stage, name=name, settings=serialised, inputs=inputs)


def raw_provenance(sources: Sequence[SourceFile]) -> Provenance:
    """Return the provenance of raw files: their content and, if there are several, their names."""
    paths = [PurePath(source.path) for source in sources]
    # Only the names relative to the common folder are hashed, so that the folder can be moved.
    if len({path.anchor for path in paths}) > 1:
        paths = [make_absolute(path) for path in paths]
    folder = os.path.commonpath([path.parent for path in paths]) if len(paths) > 1 else ""
    names = [path.relative_to(folder).as_posix() if folder else "" for path in paths]
    content = digest([[name, source.sha256] for name, source in zip(names, sources, strict=True)])
    name = abbreviated_list([path.name for path in paths], 1) if paths else "nothing"
    return stage_provenance("raw", name, {"sha256": sources[0].sha256 if len(sources) == 1 else content})


def file_sha256(path: Path) -> str:
    """Return the SHA-256 of a file's content."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def raw_file_provenance(path: Path) -> Provenance:
    """Return the provenance of one raw file."""
    return raw_provenance([SourceFile(path=str(path), sha256=file_sha256(path))])


def backup_path(path: Path) -> Path:
    """Return the path of a file's backup."""
    return path.with_name(f".{path.name}.kept")


def file_or_backup(path: Path) -> Path:
    """Return a file, or its backup if it was removed."""
    return path if path.exists() else backup_path(path)


def metadata_file(store: Path) -> Path:
    """Return the file with the metadata of a store, also while it is made again."""
    return file_or_backup(store / "zarr.json")


def write_with_backup(path: Path, content: dict[str, Any], check: WriteCheck = None) -> None:
    """Write the JSON file that identifies a store or result, and its backup.

    Attributes that others added to a store remain.
    """
    if "node_type" in content:
        content = {**content, "attributes": {**added_attributes(path.parent), **content["attributes"]}}
    text = as_json(content)
    write_atomically(backup_path(path), text, check)
    write_atomically(path, text, check)
    with suppress(FileNotFoundError):  # a later run may have removed them
        copy_permissions(path, backup_path(path))
    (path.parent / ADDED_ATTRIBUTES_FILE).unlink(missing_ok=True)


def restore_from_backup(path: Path, provenance: Provenance, **names: Any) -> dict[str, Any] | None:
    """Restore a file from its backup if that has the right hash; return its content, or None.

    `names` updates the fields that are not hashed, such as the names and paths of data.
    """
    try:
        text = backup_path(path).read_text(encoding="utf-8")
        content: dict[str, Any] = json.loads(text)
        metadata = _metadata_in(content)
        stored_hash = metadata["made"]["hash"]
    except OSError, ValueError, KeyError, TypeError:
        return None
    if stored_hash != provenance.hash:
        return None
    current = {"made": provenance.model_dump(mode="json"), **names}
    if any(metadata.get(key) != value for key, value in current.items()):
        metadata.update(current)
        write_with_backup(path, content)
    elif not path.exists():
        write_atomically(path, text)
    return content


def remove_with_backup(path: Path) -> None:
    """Remove the file that identifies a store or result, and its backup, so that it is recomputed."""
    for file in (backup_path(path), path):
        file.unlink(missing_ok=True)


def discard_provenance(path: Path) -> None:
    """Remove an identifying file, so that its store or result is recomputed.

    A store keeps its backup with the user's attributes, but without the provenance. Any other is removed.
    """
    content = _intact_metadata(path) if path.name == "zarr.json" else None
    if content is None:
        remove_with_backup(path)
        return
    content["attributes"].get("emdiffuse", {}).pop("made", None)
    write_json(backup_path(path), content)
    path.unlink(missing_ok=True)


def mark_unfinished(store: Path) -> None:
    """Remove the metadata of a store, but keep its provenance and the user's attributes in the backup."""
    file = store / "zarr.json"
    if content := _intact_metadata(file):
        write_json(backup_path(file), content)
    file.unlink(missing_ok=True)


def _intact_metadata(path: Path) -> dict[str, Any] | None:
    """Return the content of a ``zarr.json``, or that of its backup if it is missing or damaged."""
    contents = map(json_or_empty, (path, backup_path(path)))
    return next((content for content in contents if isinstance(content.get("attributes"), dict)), None)


def reuse_if_current(
    path: Path, current_provenance: Callable[[], Provenance], names: Callable[[], dict[str, Any]] = dict
) -> bool:
    """Return whether a store is complete and up to date; if so, restore its ``zarr.json``.

    `current_provenance` may read all raw files, so it is called only if a store exists.
    For `names` see `restore_from_backup`.
    """
    file = path / "zarr.json"
    if not backup_path(file).exists() or Manifest(path).missing():
        return False
    if restore_from_backup(file, current_provenance(), **names()) is None:
        logger.info("%s: made from other data or with other settings; recomputing it", path)
        return False
    logger.info("%s: already made from the same data with the same settings; nothing to do", path)
    return True


def reusable_store(path: Path) -> Path | None:
    """Return the path of a store if it was finished, so that its replacement may reuse unchanged parts.

    Return None if its backup has no provenance, as when a rerun was forced or the store was found damaged.
    """
    try:
        read_provenance(backup_path(path / "zarr.json"))
    except StoreError:
        return None
    return path


def _metadata_in(content: Any) -> Any:
    """Return the metadata in the JSON file that identifies a store or result."""
    return content["attributes"]["emdiffuse"] if "node_type" in content else content


def sources_as_json(sources: Sequence[SourceFile]) -> list[dict[str, JsonValue]]:
    """Return raw files as JSON, in the form of a store's metadata."""
    return [file.model_dump(mode="json", exclude_none=True) for file in sources]


IDENTIFYING_FILES = ("zarr.json", "best/model.json", "model.json", "plan.json")
"""Files that identify a folder, in order of priority."""


def _identifying_file(path: Path) -> Path:
    return next((path / name for name in IDENTIFYING_FILES if (path / name).is_file()), path)


def read_raw_metadata(path: Path) -> dict[str, Any]:
    """Return the metadata that a store, model or result records about itself, without validating them."""
    file = _identifying_file(path)
    try:
        return dict(_metadata_in(json.loads(file.read_text(encoding="utf-8"))))
    except OSError as error:
        raise StoreError(
            f"{file}: cannot be read ({error.strerror}); give a store, a model or a result", path
        ) from None
    except ValueError, KeyError, TypeError:
        raise StoreError(f"{file}: its provenance is not recorded; create it again", file) from None


def recorded_sources(path: Path) -> list[SourceFile]:
    """Return the raw files that a store was made from."""
    return [SourceFile.model_validate(source) for source in read_raw_metadata(path)["sources"]]


def read_provenance(path: Path) -> Provenance:
    """Return how a store, model or result was made."""
    file = _identifying_file(path)
    metadata = read_raw_metadata(path)
    if "made" not in metadata:
        raise StoreError(f"{file}: its provenance is not recorded; create it again", file)
    try:
        return Provenance.model_validate(metadata["made"])
    except ValidationError as error:
        raise StoreError(f"{file}: {error.errors()[0]['msg'].removeprefix('Value error, ')}", file) from None
