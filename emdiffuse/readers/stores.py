"""Access to chunked stores on disk or on the web: common code of Zarr, N5, precomputed and webknossos.

Conventions
-----------
* Public buckets are read anonymously, unless the environment names an account.
* A server that sends nothing for `web.TIMEOUT_SECONDS` seconds is an error. A slow download may take longer
  as long as data arrive. A server or a bucket may be busy for about two minutes.
* "Forbidden" and "not found" are distinguished.
* A *path* names a store: a folder, a folder in a ZIP archive, or a URL. A *key* names a file in that store.
* zarr-python appends another entry to a ZIP archive whenever it writes a key again, and the last one counts.
  tensorstore refuses such a *rewritten* archive, so Python reads it.
"""

import json
import os
import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit, urlunsplit
from zipfile import BadZipFile, ZipFile

import tensorstore as ts

from emdiffuse.readers import web
from emdiffuse.readers.reasons import ReadFailure, shorten_message, warn_once
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.threads import require_tensorstore_threads, thread_count
from emdiffuse.stores.array import kvstore_spec

# Make tensorstore abort unanswered connections and stalled transfers.
for _limit in ("CONNECT_TIMEOUT", "LOW_SPEED_TIME"):
    os.environ.setdefault(f"TENSORSTORE_CURL_{_limit}_SECONDS", str(int(web.TIMEOUT_SECONDS)))
os.environ.setdefault("TENSORSTORE_CURL_LOW_SPEED_LIMIT_BYTES", "1")


def context_with_retries(count: int, first_pause: str, longest_pause: str) -> ts.Context:
    """Return a context in which tensorstore retries each failed request, with pauses that double."""
    policy = {"max_retries": count, "initial_delay": first_pause, "max_delay": longest_pause}
    policies = {f"{store}_request_retries": policy for store in ("http", "gcs", "s3")}
    return ts.Context({"data_copy_concurrency": {"limit": thread_count(16)}, **policies})


TENSORSTORE_CONTEXT = context_with_retries(1, "100ms", "100ms")
"""Gives up early, since tensorstore retries a silent or unreachable server just like a busy one."""
PATIENT_CONTEXT = context_with_retries(13, "250ms", "15s")
"""Retries for two minutes, once a server is known to be busy."""
# The kind of a failure can be told only from the text of its message.
FORBIDDEN_PHRASES = ("PERMISSION_DENIED", "HTTP Error 401", "HTTP Error 403")
REDIRECT_MESSAGE = re.compile(r"(?:HTTP code |http_response_code=')30[12378]")
STALL_MESSAGE = re.compile("Operation too slow|timed out")
RETRIES_FAILED_MESSAGE = re.compile(r"(\S+): All \d+ retry attempts failed")
UNREACHABLE_MESSAGE = re.compile(r"curl_code='(?:5|6|7|28)'")
"""A name that cannot be resolved, a refused connection, or silence."""
UNAVAILABLE_MESSAGE = re.compile(r"retry attempts failed|HTTP Error (?:429|503)|is busy|Connection refused")
RANGE_IGNORED_MESSAGE = re.compile(r"Requested byte range .* was ignored by server")
MISSING_CHUNK_MESSAGE = re.compile(r"NOT_FOUND: chunk .* is missing")
MISSING_IN_SHARD_MESSAGE = re.compile(
    r"NOT_FOUND: chunk .* stored at .* in (?:local file \"(.*?)\"|(\S+://\S+)) is missing"
)
"""tensorstore's message for a chunk that is not in its shard, or whose shard is missing."""
SMALL_ENTRY_BYTES = 2**20
"""Size up to which any entry of a ZIP archive is unpacked."""
MAX_METADATA_BYTES = 2**26
"""Size up to which a JSON file in a ZIP archive is unpacked."""


def retry_while_busy[Result](path: str, action: Callable[[ts.Context], Result]) -> Result:
    """Run a tensorstore action in a context, and run it again patiently if the server turns out to be busy.

    Over HTTP, this also honours ``Retry-After``, which tensorstore ignores.
    """
    context = TENSORSTORE_CONTEXT
    for _ in range(web.MAX_RETRIES if is_http(path) else 1):
        try:
            return action(context)
        except ValueError as error:
            failed = RETRIES_FAILED_MESSAGE.search(str(error))
            if failed is None or UNREACHABLE_MESSAGE.search(str(error)):
                raise
        if is_http(path):
            # The message omits the query, which may hold a signature.
            file = urlsplit(failed[1])._replace(query=urlsplit(path).query)
            web.wait_until_served(file.geturl())
        else:
            message = "%s://%s: the bucket is busy; each request is retried for two minutes"
            warn_once(message, *urlsplit(path)[:2], stored=False)
        context = PATIENT_CONTEXT
    return action(context)


def split_archive_path(path: str) -> tuple[Path | None, str]:
    """Return the ZIP archive that a path on disk is in, or None, and the path inside."""
    absolute_path = make_absolute(path)
    archive = next((parent for parent in (absolute_path, *absolute_path.parents) if parent.is_file()), None)
    return archive, "" if archive is None else absolute_path.relative_to(archive).as_posix().removeprefix(".")


class RewrittenArchive(NamedTuple):
    """A store in a ZIP `file` that repeats a name; the `names` of its files begin with the `prefix`."""

    file: Path
    prefix: str
    names: frozenset[str]

    def has(self, key: str) -> bool:
        """Return whether the store has a file."""
        return self.prefix + key in self.names

    def read(self, key: str) -> bytes:
        """Return the last entry of a file."""
        with ZipFile(self.file) as archive:
            return archive.read(self.prefix + key)


def rewritten_archive(path: str) -> RewrittenArchive | None:
    """Return the store at a path if it is in a ZIP archive that has several entries of one name."""
    file, prefix = _archive_of(path)
    if file and (names := _list_archive(file, file.stat().st_mtime_ns).names_if_repeated):
        return RewrittenArchive(file, prefix, names)
    return None


def require_entries_within(path: str, keys: str, limit: int) -> None:
    """Refuse a zipped store if an entry whose key matches a pattern inflates to over `limit` bytes."""
    file, prefix = _archive_of(path)
    if file is None:
        return
    for name, size in _list_archive(file, file.stat().st_mtime_ns).large_entries.items():
        if size > limit and re.fullmatch(re.escape(prefix) + keys, name):
            raise ReadFailure(
                f"its entry '{name}' unpacks to {size / 1e6:.0f} MB, far more than it can hold; pack the "
                "store again"
            )


def _archive_of(path: str) -> tuple[Path | None, str]:
    """Return the ZIP archive of a store, or None, and the beginning of the names of its entries."""
    file, inside = (None, "") if "://" in path else split_archive_path(path)
    return file, f"{inside}/" if inside else ""


class _ArchiveListing(NamedTuple):
    """The names in an archive if any is repeated, and the size of each entry above `SMALL_ENTRY_BYTES`."""

    names_if_repeated: frozenset[str]
    large_entries: dict[str, int]


@lru_cache(8)
def _list_archive(file: Path, modified: int) -> _ArchiveListing:
    """Read the directory of an archive; the time only serves as a key of the cache."""
    entries = []
    with suppress(BadZipFile, OSError), ZipFile(file) as archive:  # tensorstore reports any damage
        entries = archive.infolist()
    sizes = {entry.filename: entry.file_size for entry in entries}
    large_entries = {name: size for name, size in sizes.items() if size > SMALL_ENTRY_BYTES}
    return _ArchiveListing(frozenset(sizes if len(sizes) < len(entries) else ()), large_entries)


def key_value_store(path: str) -> dict[str, Any]:
    """Return tensorstore's specification of a path."""
    require_tensorstore_threads()
    scheme, _, rest = path.partition("://")
    if not rest:
        archive, inside = split_archive_path(path)
        if archive is None:
            return kvstore_spec(Path(path))
        return {"driver": "zip", "base": kvstore_spec(archive), "path": f"{inside}/" if inside else ""}
    bucket, _, path_in_bucket = rest.partition("/")
    if scheme == "gs":
        return {"driver": "gcs", "bucket": bucket, "path": f"{path_in_bucket}/"}
    if scheme == "s3":
        return {"driver": "s3", "bucket": bucket, "path": f"{path_in_bucket}/", **_s3_options()}
    return {"driver": "http", "base_url": file_url(path, "")}


def _ask_store[Result](path: str, request: Callable[[ts.KvStore], ts.Future[Result]]) -> Result:
    """Open a store, and return its answer to a request."""

    def ask(context: ts.Context) -> Result:
        return request(ts.KvStore.open(key_value_store(path), context=context).result()).result()

    return retry_while_busy(path, ask)


def _s3_options() -> dict[str, Any]:
    options: dict[str, Any] = {} if _has_aws_account() else {"aws_credentials": {"type": "anonymous"}}
    if endpoint := os.environ.get("AWS_ENDPOINT_URL"):
        options |= {"endpoint": endpoint.rstrip("/"), "aws_region": os.environ.get("AWS_REGION", "us-east-1")}
    return options


def _has_aws_account() -> bool:
    """Return whether the environment names an AWS account."""
    return any(key in os.environ for key in ("AWS_ACCESS_KEY_ID", "AWS_PROFILE"))


def is_http(path: str) -> bool:
    """Return whether a store is on a web server."""
    return path.startswith(("http://", "https://"))


def file_url(path: str, key: str) -> str:
    """Return the URL of a file of a store; a query of the store's URL, such as a signature, is kept."""
    scheme, server, folder, query, _ = urlsplit(path)
    return urlunsplit((scheme, server, quote(f"{folder}/{key}", safe="/%:@+,=!$&'()*;~"), query, ""))


def is_stored(path: str, key: str) -> bool:
    """Return whether a store has a file, if possible without reading it."""
    if "://" not in path and Path(path).is_dir():
        return (Path(path) / key).is_file()
    if archive := rewritten_archive(path):
        return archive.has(key)
    if is_http(path):
        with store_errors(path):
            return web.resolve(file_url(path, key)) is not None
    try:
        with store_errors(path):
            # The range from the key up to the key followed by a null character contains only that key.
            return bool(_ask_store(path, lambda store: store.list(ts.KvStore.KeyRange(key, f"{key}\0"))))
    except ForbiddenError:  # public buckets may allow reading, but not listing
        return read_file(path, key) is not None


def redirect_target(path: str, key: str) -> str:
    """Return the URL that a store has moved to, judging by the redirects of one of its files."""
    with store_errors(path):
        target = web.resolve(file_url(path, key)) or ""
    if not target.endswith(f"/{key}"):
        raise RedirectError
    return target.removesuffix(f"/{key}")


def read_file(path: str, key: str, part: slice | None = None) -> bytes | None:
    """Return a file of a store, or a range of its bytes; None if it does not exist."""
    with store_errors(path):
        if is_http(path):
            return web.download(file_url(path, key), part)
        if archive := rewritten_archive(path):
            return archive.read(key)[part or slice(None)] if archive.has(key) else None
        result = _ask_store(path, lambda store: store.read(key, byte_range=part))
        return bytes(result.value) if result.state == "value" else None


def read_json(path: str, key: str) -> dict[str, Any] | None:
    """Return a JSON file of a store, or None if it does not exist."""
    require_entries_within(path, re.escape(key), MAX_METADATA_BYTES)
    text = read_file(path, key)
    if text is None:
        return None
    try:
        content = json.loads(text)
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise ReadFailure(f"'{key}' is not readable as JSON; check the path, or copy the store again")
    return content


def read_optional_json(path: str, key: str) -> dict[str, Any] | None:
    """Return a JSON file, or None if it is missing or forbidden.

    A bucket that forbids listing reports a missing file as forbidden.
    """
    try:
        return read_json(path, key)
    except ForbiddenError:
        return None


class RedirectError(ReadFailure):
    """Raised if tensorstore is redirected, since it does not follow."""

    def __init__(self) -> None:
        super().__init__("the server redirects requests for its shards; give the final URL, or download it")


class ForbiddenError(ReadFailure):
    """Raised if reading is forbidden, which buckets also report for missing files."""


class UnavailableError(ReadFailure):
    """Raised if a server is busy or gone, which says nothing about its files."""


class NoResponseError(UnavailableError):
    """Raised if a server does not respond in time."""

    def __init__(self) -> None:
        super().__init__(
            f"no response within {web.TIMEOUT_SECONDS:.0f} seconds; check the URL and the network, and start "
            "again"
        )


def is_unavailable(error: BaseException | None) -> bool:
    """Return whether an error goes back to an `UnavailableError`, so that the same call may succeed later."""
    return error is not None and (isinstance(error, UnavailableError) or is_unavailable(error.__context__))


def missing_chunk_error(chunk: str) -> ReadFailure:
    """Return the error for a missing chunk."""
    return ReadFailure(
        f"a chunk is missing ({chunk}); copy the store again, or set `missing_chunks: fill` if missing "
        "chunks stand for its fill value"
    )


@contextmanager
def store_errors(path: str) -> Iterator[None]:
    """Convert the exceptions of tensorstore and of a web server into a `ReadFailure`."""
    try:
        yield
    except EmdiffuseError:
        raise
    except TimeoutError:
        raise NoResponseError from None
    except (ValueError, OSError, RuntimeError, BadZipFile, zlib.error) as error:
        text = str(error)
        if REDIRECT_MESSAGE.search(text):
            raise RedirectError from None
        if STALL_MESSAGE.search(text):
            raise NoResponseError from None
        if RANGE_IGNORED_MESSAGE.search(text):
            raise ReadFailure(
                "the server does not support range requests, which a sharded store needs; download the "
                "store, or serve it with another program, such as nginx"
            ) from None
        reason = shorten_message(text.split(" [")[0])  # tensorstore appends its details in brackets
        if MISSING_CHUNK_MESSAGE.search(text):
            raise missing_chunk_error(reason.removeprefix("NOT_FOUND: ")) from None
        if any(phrase in text for phrase in FORBIDDEN_PHRASES):
            raise ForbiddenError(
                f"reading it is forbidden, or it does not exist ({reason}); check the path, and the "
                "permissions or the account (AWS_PROFILE, GOOGLE_APPLICATION_CREDENTIALS)"
            ) from None
        if UNAVAILABLE_MESSAGE.search(text):
            raise UnavailableError(
                f"the server is not available ({reason}); check the network, or start again later"
            ) from None
        remedy = (
            "check the path and the network" if "://" in path else "copy the store again, if it is damaged"
        )
        raise ReadFailure(f"cannot be read ({reason}); {remedy}") from None
