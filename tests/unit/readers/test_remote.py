"""Stores on web servers and in buckets. Every server here is started by the test, on 127.0.0.1."""

import json
import os
import re
import shutil
import sys
from collections import Counter
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace

import numcodecs
import numpy as np
import pytest
import tensorstore as ts
import urllib3
import zarr
import zarr.codecs.numcodecs
from microscope_files import n5
from serving import Files, served_folder

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source, stores, web
from emdiffuse.readers.web import BACKOFF_SECONDS
from emdiffuse.runtime.errors import DataError

VOLUME = np.random.default_rng(0).integers(1, 255, (8, 16, 16)).astype(np.uint8)
METADATA = re.compile(r"(json|info|\.z[a-z]+)$")
STORES = ["plain.zarr", "sharded.zarr", "lzma.zarr", "a.n5", "precomputed", "sharded-precomputed"]


def write_precomputed(path, **scale):
    spec = {
        "driver": "neuroglancer_precomputed",
        "kvstore": f"file://{path}/",
        "multiscale_metadata": {"data_type": "uint8", "num_channels": 1, "type": "image"},
        "scale_metadata": {"size": [16, 16, 8], "resolution": [8] * 3, "chunk_size": [8] * 3, **scale},
    }
    ts.open(spec, create=True).result()[..., 0].write(VOLUME.T).result()


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("server")
    data, array = root / "data", {"data": VOLUME, "chunks": (8, 8, 8)}
    for name in ("plain.zarr", "incomplete.zarr"):
        zarr.create_array(data / name, **array)
    zarr.create_array(
        data / "rare.zarr", shards=(8, 8, 16), compressors=zarr.codecs.numcodecs.LZMA(), **array
    )
    (data / "incomplete.zarr/c/0/1/0").unlink()
    zarr.create_array(data / "sharded.zarr", shards=(8, 8, 16), **array)
    zarr.create_array(data / "lzma.zarr", compressors=numcodecs.LZMA(), zarr_format=2, **array)
    n5(root, VOLUME).rename(data / "a.n5")
    write_precomputed(data / "precomputed")
    bits = {"preshift_bits": 0, "minishard_bits": 1, "shard_bits": 1}
    sharding = {"@type": "neuroglancer_uint64_sharded_v1", "hash": "identity", **bits}
    write_precomputed(data / "sharded-precomputed", sharding=sharding)
    (root / "mirror").symlink_to(data)
    return root


@pytest.fixture(autouse=True)
def no_account_and_no_waiting(monkeypatch):
    monkeypatch.setattr(web, "MAX_RETRIES", 2)
    monkeypatch.setattr(web, "BACKOFF_SECONDS", 0)
    monkeypatch.setattr(stores, "TENSORSTORE_CONTEXT", stores.context_with_retries(1, "1ms", "1ms"))
    monkeypatch.setattr(stores, "PATIENT_CONTEXT", stores.context_with_retries(8, "1ms", "1ms"))
    for name in [name for name in os.environ if name.startswith(("AWS_", "GOOGLE_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def delays(monkeypatch):
    """The waits between retries, on a clock that stands still at the start of 1970."""
    delays = []
    monkeypatch.setattr(urllib3.util.retry, "time", SimpleNamespace(sleep=delays.append, time=lambda: 0))
    return delays


def serve(root, status_of=lambda request: None):
    """Serve files with byte ranges, unless `status_of` returns a status; redirects lead to the mirror."""

    class Handler(Files):
        broken, retry_after = False, "0"

        def do_GET(self):
            self.file, self.count = Path(self.translate_path(self.path)), requests[self.command, self.path]
            requests[self.command, self.path] += 1
            # As a bucket, it refuses to list its files.
            missing = 403 if "list-type" in self.path else 404
            status = status_of(self) or (200 if self.file.is_file() else missing)
            body = self.file.read_bytes() if status == 200 else b""
            headers = {"Location": self.path.replace("/data/", "/mirror/"), "ETag": '"1"'}
            headers["Retry-After"] = self.retry_after
            if body and (match := re.fullmatch(r"bytes=(-?\d+)-?(\d*)", self.headers.get("Range", ""))):
                part = range(len(body))[int(match[1]) : int(match[2] or len(body)) + 1]
                headers["Content-Range"] = f"bytes {part[0]}-{part[-1]}/{len(body)}"
                status, body = 206, body[part.start : part.stop]
            self.send_response(status)
            for name, value in {**headers, "Content-Length": len(body)}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(
                body[: len(body) // 2 if self.broken else None] if self.command == "GET" else b""
            )

        do_HEAD = do_GET

    requests = Counter()
    return served_folder(root, Handler)


SERVERS = {
    "moved": lambda request: "/data/" in request.path and 301,
    "chunks elsewhere": lambda request: (
        "/data/" in request.path and not METADATA.search(request.path) and 307
    ),
    "without HEAD": lambda request: request.command == "HEAD" and 501,
    "unlistable bucket": lambda request: not request.file.is_file() and 403,
}


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("server", SERVERS)
def test_every_store_is_read_from_every_kind_of_server(root, server, store):
    with serve(root, SERVERS[server]) as address:
        source = open_source(f"{address}/data/{store}")
        if (server, store) == ("chunks elsewhere", "sharded-precomputed"):
            with pytest.raises(DataError, match=f"{store}: .*redirects"):
                source.read(0, 8)
        else:
            np.testing.assert_array_equal(source.read(1, 8, x=slice(2, 7)), VOLUME[1:, :, 2:7])


def test_missing_chunk_is_detected_behind_a_redirect(root):
    with serve(root, SERVERS["chunks elsewhere"]) as address:
        url = f"{address}/data/incomplete.zarr"
        with pytest.raises(DataError, match=f"{url}: .*`missing_chunks"):
            open_source(url).read(0, 8)
        assert not open_source(url, reading=Reading(missing_chunks="fill")).read(0, 8)[:, 8:, :8].any()


def test_part_of_a_shard_with_a_rare_codec_is_fetched_by_its_byte_range(root):
    ranges = []
    with serve(root, lambda request: ranges.append(request.headers["Range"])) as address:
        part = open_source(f"{address}/data/rare.zarr").read(1, 5, slice(9, 12), slice(10, 16))
    np.testing.assert_array_equal(part, VOLUME[1:5, 9:12, 10:16])
    assert any(ranges)


def test_redirected_existence_check_downloads_nothing(root):
    with serve(
        root, lambda request: 500 if request.command == "GET" else SERVERS["moved"](request)
    ) as address:
        assert stores.is_stored(f"{address}/data/sharded.zarr", "c/0/0/0")


def test_retries_honour_the_server_and_are_limited(root, delays):
    class Busy(Files):
        def do_GET(self):
            self.send_response(503)
            self.send_header("Retry-After", "7")
            self.end_headers()

    with served_folder(root, Busy) as address, pytest.raises(DataError, match=r"plain\.zarr: .*503"):
        open_source(f"{address}/data/plain.zarr")
    assert delays == [7] * web.MAX_BUSY_RETRIES


@pytest.mark.parametrize(("retry_after", "message"), [("3600", "asks to wait"), ("soon", "HTTP Error 503")])
def test_long_or_unreadable_wait_is_not_obeyed(root, delays, retry_after, message):
    def status_of(request):
        request.retry_after = retry_after
        return 503

    with serve(root, status_of) as address, pytest.raises(DataError, match=message):
        open_source(f"{address}/data/plain.zarr")
    assert not delays


def test_endless_redirects_are_reported(root):
    with serve(root, lambda request: 302) as address, pytest.raises(DataError, match="too many redirects"):
        open_source(f"{address}/data/plain.zarr")


def test_proxy_of_the_environment_is_used_unless_the_host_is_exempt(root, monkeypatch):
    class Proxy(Files):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"{self.path} {self.headers['Proxy-Authorization']}".encode())

    with served_folder(root) as address, served_folder(root, Proxy) as proxy:
        url = f"{address}/data/plain.zarr/zarr.json"
        monkeypatch.setenv("http_proxy", proxy.replace("://", "://me:p%40ss@"))
        monkeypatch.setenv("no_proxy", "")
        assert web.download(url) == f"{url} Basic bWU6cEBzcw==".encode()
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        assert web.download(url) == (root / "data/plain.zarr/zarr.json").read_bytes()


def test_folder_named_like_a_url_is_read_from_disk(root, tmp_path, monkeypatch):
    (tmp_path / "http_copy.zarr").symlink_to(root / "data/lzma.zarr")
    monkeypatch.chdir(tmp_path)
    np.testing.assert_array_equal(open_source("http_copy.zarr").read(0, 8), VOLUME)


def test_bucket_need_not_allow_listing(root, monkeypatch):
    def forbidden(*arguments):
        raise ValueError("PERMISSION_DENIED")

    monkeypatch.setattr(stores, "key_value_store", lambda url: f"file://{root}/data/sharded.zarr/")
    monkeypatch.setattr(ts.KvStore, "list", forbidden)
    assert [stores.is_stored("bucket://a", key) for key in ("c/0/0/0", "c/9/0/0")] == [True, False]


def test_s3_works_anonymously_and_with_a_custom_endpoint(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9000/")
    spec = ts.KvStore.Spec(stores.key_value_store("s3://bucket/a.zarr")).to_json()  # parsed, never opened
    assert (spec["endpoint"], spec["aws_credentials"]) == ("http://127.0.0.1:9000", {"type": "anonymous"})


@contextmanager
def served_data(root, scheme, status_of):
    """Yield the URL of the folder ``data``, on a web server or as an S3 bucket."""
    with serve(root, status_of) as address, pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_ENDPOINT_URL", address)
        yield "s3://data" if scheme == "s3" else f"{address}/data"


@pytest.mark.each_value_once
@pytest.mark.parametrize("store", [*STORES, "rare.zarr"])
@pytest.mark.parametrize("scheme", ["s3", "http"])
def test_every_request_outlasts_a_busy_server(root, scheme, store):
    def status_of(request):
        return request.count < 5 and 503

    with served_data(root, scheme, status_of) as data:
        np.testing.assert_array_equal(open_source(f"{data}/{store}").read(0, 8), VOLUME)


@pytest.mark.parametrize("retry_after", ["1", "soon"])
@pytest.mark.parametrize(
    ("status", "seconds", "is_read"),
    [(503, 100, True), (429, 100, True), (503, 130, False), (500, 10, False)],
)
def test_busy_server_gets_two_minutes_but_a_broken_one_does_not(
    root, delays, monkeypatch, retry_after, status, seconds, is_read
):
    def status_of(request):
        request.retry_after = retry_after
        return sum(delays) < seconds and status

    monkeypatch.setattr(web, "BACKOFF_SECONDS", BACKOFF_SECONDS)
    with serve(root, status_of) as address, nullcontext() if is_read else pytest.raises(OSError):
        assert web.download(f"{address}/data/plain.zarr/zarr.json")


@pytest.mark.parametrize("scheme", ["s3", "http"])
def test_busy_parent_is_not_taken_for_one_without_metadata(root, scheme):
    def status_of(request):
        return "plain.zarr" not in request.path and 503

    with served_data(root, scheme, status_of) as data, pytest.raises(DataError, match="not available"):
        open_source(f"{data}/plain.zarr")


@pytest.mark.slow
def test_conversion_keeps_its_work_while_a_bucket_is_unavailable(tmp_path, monkeypatch):
    def copied_blocks():
        return list(tmp_path.glob(".*/*/steps/copy/*.json"))

    values = np.random.default_rng(0).integers(1, 255, (192, 16, 16), np.uint8)
    zarr.create_array(tmp_path / "data/a.zarr", data=values, chunks=(32, 16, 16))
    monkeypatch.setattr("emdiffuse.runtime.journal.GRACE_SECONDS", 0)
    out, reading, is_overloaded = tmp_path / "a.ome.zarr", Reading(odd_slices="keep"), True
    with served_data(tmp_path, "s3", lambda request: is_overloaded and copied_blocks() and 503) as data:
        with pytest.raises(DataError, match="not available"):
            acquire(f"{data}/a.zarr", (10, 10, 10), out, "a", reading=reading, workers=1)
        assert copied_blocks()
        is_overloaded = False
        acquire(f"{data}/a.zarr", (10, 10, 10), out, "a", reading=reading, workers=1)
    np.testing.assert_array_equal(open_source(str(out)).read(0, 192), values)


@pytest.mark.parametrize(
    ("codec", "message"),
    [
        ("pcodec", r"numcodecs\[pcodec\]"),
        ("imagecodecs_lzma", None),
    ],
)
def test_codec_is_loaded_or_reported_missing(tmp_path, monkeypatch, codec, message):
    monkeypatch.setitem(sys.modules, "pcodec", None)
    zarr.create_array(tmp_path / "a.zarr", data=VOLUME, compressors=numcodecs.LZMA(), zarr_format=2)
    file = tmp_path / "a.zarr/.zarray"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"compressor": {"id": codec}}))
    if message is None:
        np.testing.assert_array_equal(open_source(str(file.parent)).read(0, 8), VOLUME)
    else:
        with pytest.raises(DataError, match=message):
            open_source(str(file.parent))


@pytest.mark.parametrize("top", [".", "a.zarr"])
def test_zipped_array_with_a_rare_codec_is_read(tmp_path, top):
    zarr.create_array(tmp_path / "in" / top, data=VOLUME, compressors=numcodecs.LZMA(), zarr_format=2)
    archive = shutil.make_archive(tmp_path / "a.zarr", "zip", tmp_path / "in")
    np.testing.assert_array_equal(open_source(archive).read(0, 8), VOLUME)


@pytest.mark.each_value_once
@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("server", ["direct", "moved"])
def test_transfer_that_breaks_off_is_retried(root, server, store):
    def status_of(request):
        request.broken = request.count == 0 and not METADATA.search(request.path)
        return server == "moved" and SERVERS["moved"](request)

    with serve(root, status_of) as address:
        np.testing.assert_array_equal(open_source(f"{address}/data/{store}").read(0, 8), VOLUME)


@pytest.mark.each_value_once
@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("retry_after", ["45", "Thu, 01 Jan 1970 00:00:45 GMT"])
def test_chunks_wait_as_long_as_the_server_asks(root, delays, store, retry_after):
    def status_of(request):
        request.retry_after = retry_after
        return not METADATA.search(request.path) and 45 not in delays and 429

    with serve(root, status_of) as address:
        np.testing.assert_array_equal(open_source(f"{address}/data/{store}").read(0, 8), VOLUME)


@pytest.mark.parametrize("store", ["sharded.zarr", "sharded-precomputed"])
def test_server_without_ranges_is_named_as_the_cause(root, store):
    with served_folder(root) as address, pytest.raises(DataError, match=f"{store}: .*range requests"):
        open_source(f"{address}/data/{store}").read(0, 8, x=slice(0, 4))
