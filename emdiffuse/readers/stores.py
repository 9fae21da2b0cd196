"""Access to chunked stores on disk or on the web: common code of Zarr, N5, precomputed and webknossos.

Conventions
-----------
* Public buckets are read anonymously, unless the environment names an account.
* A server that sends nothing for `web.TIMEOUT_SECONDS` seconds is an error. A slow download over HTTP, or of
  an array's voxels, may take longer as long as data arrive. For whatever goes through `wait_for`, such as
  opening an array or `read_file` in a bucket, these seconds limit the total time.
* "Forbidden" and "not found" are distinguished.
* A *path* names a store: a folder, a folder in a ZIP archive, or a URL. A *key* names a file in that store.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote, urlsplit, urlunsplit

import tensorstore as ts

from emdiffuse.readers import web
from emdiffuse.readers.reasons import ReadFailure, shorten_message
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.threads import require_tensorstore_threads, thread_count
from emdiffuse.stores.array import kvstore_spec

TENSORSTORE_RETRIES = 2
"""Retries of tensorstore itself; `retry_while_busy` adds those that a busy server asks for."""
_RETRY_POLICY = {"max_retries": TENSORSTORE_RETRIES, "initial_delay": "100ms", "max_delay": "2s"}
# Make tensorstore abort and retry unanswered connections and stalled transfers. The limit for each try is
# chosen so that all tries together take less than `web.TIMEOUT_SECONDS`.
for _limit in ("CONNECT_TIMEOUT", "LOW_SPEED_TIME"):
    os.environ.setdefault(
        f"TENSORSTORE_CURL_{_limit}_SECONDS", str(int(web.TIMEOUT_SECONDS / (TENSORSTORE_RETRIES + 2)))
    )
os.environ.setdefault("TENSORSTORE_CURL_LOW_SPEED_LIMIT_BYTES", "1")
_RETRY_POLICIES = {f"{store}_request_retries": _RETRY_POLICY for store in ("http", "gcs", "s3")}
TENSORSTORE_CONTEXT = ts.Context({"data_copy_concurrency": {"limit": thread_count(16)}, **_RETRY_POLICIES})
# The kind of a failure can be told only from the text of its message.
FORBIDDEN_PHRASES = ("PERMISSION_DENIED", "HTTP Error 401", "HTTP Error 403")
REDIRECT_MESSAGE = re.compile(r"(?:HTTP code |http_response_code=')30[12378]")
STALL_MESSAGE = re.compile("Operation too slow|timed out")
RETRIES_FAILED_MESSAGE = re.compile(r"(https?://\S+): All \d+ retry attempts failed")
RANGE_IGNORED_MESSAGE = re.compile(r"Requested byte range .* was ignored by server")
MISSING_CHUNK_MESSAGE = re.compile(r"NOT_FOUND: chunk .* is missing")
MISSING_IN_SHARD_MESSAGE = re.compile(
    r"NOT_FOUND: chunk .* stored at .* in (?:local file \"(.*?)\"|(\S+://\S+)) is missing"
)
"""tensorstore's message for a chunk that is not in its shard, or whose shard is missing."""
Result = TypeVar("Result")


def wait_for(future: ts.Future[Result]) -> Result:
    """Wait for a tensorstore future, for at most `web.TIMEOUT_SECONDS` seconds."""
    return future.result(timeout=web.TIMEOUT_SECONDS)


def retry_while_busy(path: str, action: Callable[[], Result]) -> Result:
    """Run a tensorstore action, and retry it as a busy server's ``Retry-After`` asks.

    tensorstore itself ignores that header.
    """
    if not is_http(path):
        return action()
    for _ in range(web.MAX_RETRIES):
        try:
            return action()
        except ValueError as error:
            busy = RETRIES_FAILED_MESSAGE.search(str(error))
            if busy is None or STALL_MESSAGE.search(str(error)):
                raise
            # The message omits the query, which may hold a signature.
            file = urlsplit(busy[1])._replace(query=urlsplit(path).query)
            web.wait_until_served(file.geturl())
    return action()


def split_archive_path(path: str) -> tuple[Path | None, str]:
    """Return the ZIP archive that a path on disk is in, or None, and the path inside."""
    absolute_path = make_absolute(path)
    archive = next((parent for parent in (absolute_path, *absolute_path.parents) if parent.is_file()), None)
    return archive, "" if archive is None else absolute_path.relative_to(archive).as_posix().removeprefix(".")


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


def _open_store(path: str) -> ts.KvStore:
    return wait_for(ts.KvStore.open(key_value_store(path), context=TENSORSTORE_CONTEXT))


def _s3_options() -> dict[str, Any]:
    options: dict[str, Any] = {} if has_aws_account() else {"aws_credentials": {"type": "anonymous"}}
    if endpoint := os.environ.get("AWS_ENDPOINT_URL"):
        options |= {"endpoint": endpoint.rstrip("/"), "aws_region": os.environ.get("AWS_REGION", "us-east-1")}
    return options


def has_aws_account() -> bool:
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
    if is_http(path):
        with store_errors(path):
            return web.resolve(file_url(path, key)) is not None
    try:
        with store_errors(path):
            store = _open_store(path)
            # The range from the key up to the key followed by a null character contains only that key.
            return bool(wait_for(store.list(ts.KvStore.KeyRange(key, f"{key}\0"))))
    except ForbiddenError:  # public buckets may allow reading, but not listing
        return read_file(path, key) is not None


def redirect_target(path: str, key: str) -> str:
    """Return the URL that a store has moved to, judging by the redirects of one of its files."""
    with store_errors(path):
        target = web.resolve(file_url(path, key)) or ""
    if not target.endswith(f"/{key}"):
        raise RedirectError
    return target.removesuffix(f"/{key}")


def read_file(path: str, key: str) -> bytes | None:
    """Return the content of a file of a store, or None if it does not exist."""
    with store_errors(path):
        if is_http(path):
            return web.download(file_url(path, key))
        result = wait_for(_open_store(path).read(key))
        return bytes(result.value) if result.state == "value" else None


def read_json(path: str, key: str) -> dict[str, Any] | None:
    """Return a JSON file of a store, or None if it does not exist."""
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


class NoResponseError(ReadFailure):
    """Raised if a server does not respond in time."""

    def __init__(self) -> None:
        super().__init__(
            f"no response within {web.TIMEOUT_SECONDS:.0f} seconds; check the URL and the network, and start "
            "again"
        )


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
    except (ValueError, OSError, RuntimeError) as error:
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
        remedy = (
            "check the path and the network" if "://" in path else "copy the store again, if it is damaged"
        )
        raise ReadFailure(f"cannot be read ({reason}); {remedy}") from None
