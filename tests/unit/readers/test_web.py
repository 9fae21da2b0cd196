"""Requests to a web server and the wording of their failures. Responses are made up, so nothing is sent."""

from base64 import b64encode
from contextlib import nullcontext
from ssl import SSLEOFError
from types import SimpleNamespace

import pytest
from urllib3 import HTTPResponse, exceptions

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
    monkeypatch.setattr(web, "_connections_for", lambda url: nullcontext(server))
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
    assert [
        (options["headers"].get("Range"), options["preload_content"]) for _, options in server.requests
    ] == [(header, True)]


def test_existence_is_checked_without_a_download(server):
    server.statuses = [405, 200, 404, 200, 300]
    assert [web.resolve(URL), web.resolve(URL), web.wait_until_served(URL)] == [URL, None, None]
    with pytest.raises(web.StatusError, match="HTTP Error 300"):
        web.resolve(URL)
    assert [method for method, _ in server.requests] == ["HEAD", "GET", "HEAD", "GET", "HEAD"]
    assert not any(options["preload_content"] for _, options in server.requests)


def test_every_kind_of_retry_is_limited(server):
    server.statuses = [200]
    web.download(URL)
    ((_, options),) = server.requests
    retries = options["retries"]
    assert (retries.total, retries.status, retries.read, retries.other, retries.redirect) == (
        None,
        9,
        4,
        4,
        10,
    )
    assert (retries.backoff_factor, retries.backoff_max, retries.raise_on_status) == (0.4, 30, False)
    assert (options["timeout"], 502 in retries.status_forcelist) == (35, True)


@pytest.mark.parametrize(
    ("status", "failures", "again"), [(500, 3, True), (500, 4, False), (503, 8, True), (403, 0, False)]
)
def test_broken_server_is_asked_less_often_than_a_busy_one(status, failures, again):
    history = [SimpleNamespace(status=each) for each in [status] * failures + [504]]
    assert web._RetryWhileBusy(status_forcelist=(500, 503), history=history).is_retry("GET", status) == again


@pytest.mark.parametrize(("asked", "seconds"), [("soon", 0), ("0", 0), ("10", 10), ("11", 11), ("300", 300)])
def test_wait_of_more_than_ten_seconds_is_explained(caplog, asked, seconds):
    assert web._RetryWhileBusy().get_retry_after(HTTPResponse(headers={"Retry-After": asked})) == seconds
    assert caplog.messages == ([f"the server is busy; waiting for {seconds} seconds"] if seconds > 10 else [])


def test_broken_encryption_is_retried_only_if_the_connection_was_dropped():
    errors = exceptions.SSLError("closed", SSLEOFError()), exceptions.SSLError("wrong certificate")
    assert [web._is_dropped_connection(error) for error in errors] == [True, False]


@pytest.mark.parametrize(
    ("error", "kind", "text"),
    [
        (exceptions.NewConnectionError("host", "refused"), OSError, "host: refused"),
        (exceptions.TimeoutError("silent"), TimeoutError, "silent"),
        (exceptions.ProxyError("", ValueError("gone")), OSError, "the proxy cannot be reached: gone"),
    ],
)
def test_failure_is_reduced_to_its_cause(error, kind, text):
    cause = web._as_os_error(exceptions.MaxRetryError(None, URL, error))
    assert (type(cause), str(cause)) == (kind, text)


@pytest.mark.parametrize(
    ("path", "error", "kind", "reason"),
    [
        (URL, TimeoutError(), stores.NoResponseError, "no response within 35 seconds"),
        (URL, ValueError("Operation too slow"), stores.NoResponseError, "no response"),
        (URL, OSError("HTTP Error 403 [details]"), stores.ForbiddenError, r"\(HTTP Error 403\)"),
        (URL, OSError("odd"), ReadFailure, "check the path and the network"),
        ("a.zarr", OSError("odd"), ReadFailure, "copy the store again"),
    ],
)
def test_failures_of_a_store_are_distinguished(path, error, kind, reason):
    with pytest.raises(kind, match=reason), stores.store_errors(path):
        raise error


@pytest.mark.parametrize(("path", "attempts"), [(f"{URL}?key=1", 5), ("s3://made-up/a", 2)])
def test_busy_store_is_asked_again_patiently(monkeypatch, path, attempts):
    contexts, waits, warnings = [], [], []
    monkeypatch.setattr(web, "wait_until_served", waits.append)
    monkeypatch.setattr(stores, "warn_once", lambda message, *values: warnings.append(message % values))

    def fail(context):
        contexts.append(context)
        raise ValueError(f"{URL}/0: All 1 retry attempts failed")

    with pytest.raises(ValueError, match="retry attempts"):
        stores.retry_while_busy(path, fail)
    assert contexts == [stores.TENSORSTORE_CONTEXT] + [stores.PATIENT_CONTEXT] * (attempts - 1)
    if path.startswith("http"):
        assert (waits, warnings) == ([f"{URL}/0?key=1"] * 4, [])
    else:
        assert (waits, warnings) == (
            [],
            ["s3://made-up: the bucket is busy; each request is retried for two minutes"],
        )


def test_url_of_a_file_keeps_the_query_and_earlier_escapes():
    assert stores.file_url(f"{URL}%20b?key=1", "c d") == f"{URL}%20b/c%20d?key=1"


def test_unavailable_server_is_recognised_behind_later_errors():
    error = ValueError()
    assert not stores.is_unavailable(error)
    error.__context__ = stores.NoResponseError()
    assert stores.is_unavailable(error)


def test_account_of_a_proxy_is_sent_as_a_header(monkeypatch):
    monkeypatch.setattr(web, "getproxies", lambda: {"http": "a%40b:c@127.0.0.1:8"})
    monkeypatch.setattr(web, "proxy_bypass", lambda host: False)
    client = web._connections_for(URL)
    assert client.proxy.url == "http://127.0.0.1:8"
    assert client.proxy_headers == {"proxy-authorization": f"Basic {b64encode(b'a@b:c').decode()}"}
    monkeypatch.setattr(web, "proxy_bypass", lambda host: True)
    assert web._connections_for(URL).proxy is None
