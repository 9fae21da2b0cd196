"""Requests to a web server and the wording of their failures. Responses are made up, so nothing is sent."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from emdiffuse.readers import stores, web
from emdiffuse.readers.reasons import ReadFailure

URL = "http://127.0.0.1/a"


@pytest.fixture
def server(monkeypatch):
    """A stand-in that answers with its `statuses` in turn, and records the `requests`."""

    def request(method, url, **options):
        server.requests.append((method, options))
        return SimpleNamespace(
            status=server.statuses.pop(0), data=b"012345", reason="", retries=None, close=list
        )

    server = SimpleNamespace(request=request, statuses=[], requests=[])
    for client in ("PoolManager", "ProxyManager"):
        monkeypatch.setattr(web, client, lambda *_, **__: nullcontext(server))
    return server


@pytest.mark.parametrize(
    ("part", "status", "header", "content"),
    [
        (slice(0, 2), 200, "bytes=0-1", b"01"),
        (slice(4, None), 200, "bytes=4-", b"45"),
        (slice(-3, None), 200, "bytes=-3", b"345"),
        (slice(2, 8), 206, "bytes=2-7", b"012345"),
        (None, 200, None, b"012345"),
        (None, 410, None, None),
    ],
)
def test_range_is_cut_out_if_the_server_ignores_it(server, part, status, header, content):
    server.statuses = [status]
    assert web.download(URL, part) == content
    assert [options["headers"].get("Range") for _, options in server.requests] == [header]


def test_existence_is_checked_without_a_download(server):
    server.statuses = [405, 200, 404, 200, 300]
    assert [web.resolve(URL), web.resolve(URL), web.wait_until_served(URL)] == [URL, None, None]
    with pytest.raises(web.StatusError, match="HTTP Error 300"):
        web.resolve(URL)
    assert [method for method, _ in server.requests] == ["HEAD", "GET", "HEAD", "GET", "HEAD"]
    assert not any(options["preload_content"] for _, options in server.requests)


@pytest.mark.parametrize(
    ("path", "error", "kind", "reason"),
    [
        (URL, TimeoutError(), stores.NoResponseError, "no response"),
        (URL, ValueError("Operation too slow"), stores.NoResponseError, "no response"),
        (URL, OSError("HTTP Error 403 [details]"), stores.ForbiddenError, r"\(HTTP Error 403\)"),
        (URL, OSError("odd"), ReadFailure, "check the path and the network"),
        ("a.zarr", OSError("odd"), ReadFailure, "copy the store again"),
    ],
)
def test_failures_of_a_store_are_distinguished(path, error, kind, reason):
    with pytest.raises(kind, match=reason), stores.store_errors(path):
        raise error


def test_url_of_a_file_keeps_the_query_and_earlier_escapes():
    assert stores.file_url(f"{URL}%20b?key=1", "c d") == f"{URL}%20b/c%20d?key=1"


def test_unavailable_server_is_recognised_behind_later_errors():
    error = ValueError()
    assert not stores.is_unavailable(error)
    error.__context__ = stores.NoResponseError()
    assert stores.is_unavailable(error)
