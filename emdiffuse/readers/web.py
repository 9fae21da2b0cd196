"""HTTP requests for metadata, and for chunks that tensorstore cannot fetch.

Unlike tensorstore, these follow redirects, and an unanswered request does not delay the exit of the program.
"""

import logging
from ssl import SSLEOFError
from typing import Any, Self
from urllib.parse import unquote, urljoin, urlsplit
from urllib.request import getproxies, proxy_bypass

from urllib3 import BaseHTTPResponse, PoolManager, ProxyManager, Retry, exceptions, make_headers
from urllib3.util import parse_url

TIMEOUT_SECONDS = 35.0
"""Seconds within which a server must respond: the 30 that we promise, and a margin for the way."""
MAX_RETRIES = 4
"""Retries of a request, for each kind of transient failure."""
MAX_BUSY_RETRIES = 9
"""Retries if the server says that it is busy. With their pauses, they take about two minutes."""
BACKOFF_SECONDS = 0.4
"""Half the seconds before the second retry. Later waits double, and ``Retry-After`` may lengthen them."""
MAX_BACKOFF_SECONDS = 30
MAX_WAIT_SECONDS = 300
"""Seconds of ``Retry-After`` beyond which we give up at once."""
MENTIONED_WAIT_SECONDS = 10
"""Seconds of a wait beyond which a warning explains it."""
MAX_REDIRECTS = 10
BUSY_STATUSES = (429, 503)
TRANSIENT_STATUSES = (408, 500, 502, 504, *BUSY_STATUSES)
"""Responses of a server that is busy, or briefly out of order."""
NOT_FOUND_STATUSES = (404, 410)
HEAD_REJECTED_STATUSES = (400, 403, 405, 501)
"""Responses to HEAD from servers that lack it, and for URLs that are signed for GET only."""
FIRST_BYTE = slice(0, 1)
logger = logging.getLogger(__name__)


class StatusError(OSError):
    """A response that is neither a file nor "not found"."""

    def __init__(self, response: BaseHTTPResponse) -> None:
        super().__init__(f"HTTP Error {response.status}: {response.reason}")
        self.status = response.status


class _RetryWhileBusy(Retry):
    """Retries while a server is overloaded or drops connections, but not if it is silent or unreachable."""

    def increment(self, *arguments: Any, **options: Any) -> Self:
        error = options.get("error")
        if error is not None and not _is_dropped_connection(error):
            raise error
        return super().increment(*arguments, **options)

    def is_retry(self, method: str, status_code: int, has_retry_after: bool = False) -> bool:
        failures = sum(attempt.status == status_code for attempt in self.history)
        is_broken = status_code not in BUSY_STATUSES and failures >= MAX_RETRIES
        return not is_broken and super().is_retry(method, status_code, has_retry_after)

    def get_retry_after(self, response: BaseHTTPResponse) -> float | None:
        try:
            seconds = super().get_retry_after(response) or 0
        except exceptions.InvalidHeader:
            seconds = 0
        if seconds > MAX_WAIT_SECONDS:
            raise OSError(f"the server is busy, and asks to wait for more than {MAX_WAIT_SECONDS} seconds")
        seconds = max(seconds, self.get_backoff_time())
        if seconds > MENTIONED_WAIT_SECONDS:
            logger.warning("the server is busy; waiting for %.0f seconds", seconds)
        return seconds


def download(url: str, part: slice | None = None) -> bytes | None:
    """Return a file or a byte range of it (a negative start counts from the end); None if it is missing."""
    response = _request(url, "GET", part)
    if response is None:
        return None
    if part is None or response.status == 206:  # Partial Content
        return response.data
    return response.data[part]  # servers may ignore ranges


def resolve(url: str) -> str | None:
    """Return the URL of a file after all redirects, without downloading it; None if it is missing."""
    try:
        response = _request(url, "HEAD", body=False)
    except StatusError as error:
        if error.status not in HEAD_REJECTED_STATUSES:
            raise
        response = _request(url, "GET", FIRST_BYTE, body=False)
    if response is None:
        return None
    for attempt in response.retries.history if response.retries else ():
        if attempt.redirect_location:
            url = urljoin(url, attempt.redirect_location)
    return url


def wait_until_served(url: str) -> None:
    """Return as soon as a busy server answers a request for a file."""
    _request(url, "GET", FIRST_BYTE, body=False)


def _request(url: str, method: str, part: slice | None = None, body: bool = True) -> BaseHTTPResponse | None:
    """Return the final response to a request; None if the file is missing. Any failure is an `OSError`."""
    headers = {} if part is None else {"Range": _range_header(part)}
    retries = _RetryWhileBusy(
        total=None,
        status=MAX_BUSY_RETRIES,
        read=MAX_RETRIES,
        other=MAX_RETRIES,
        redirect=MAX_REDIRECTS,
        status_forcelist=TRANSIENT_STATUSES,
        backoff_factor=BACKOFF_SECONDS,
        backoff_max=MAX_BACKOFF_SECONDS,
        raise_on_status=False,
    )
    try:
        with _connections_for(url) as connections:
            response = connections.request(
                method, url, headers=headers, timeout=TIMEOUT_SECONDS, retries=retries, preload_content=body
            )
            response.close()
    except exceptions.HTTPError as error:
        raise _as_os_error(error) from None
    if response.status in NOT_FOUND_STATUSES:
        return None
    if response.status >= 300:
        raise StatusError(response)
    return response


def _connections_for(url: str) -> PoolManager:
    """Return a client that uses the proxy named by the environment, which urllib3 does not look up itself."""
    target = urlsplit(url)
    proxy = getproxies().get(target.scheme)
    if not proxy or proxy_bypass(target.netloc):
        return PoolManager()
    if "://" not in proxy:
        proxy = f"http://{proxy}"
    address = parse_url(proxy)
    account = unquote(address.auth) if address.auth else None
    return ProxyManager(address._replace(auth=None).url, proxy_headers=make_headers(proxy_basic_auth=account))


def _is_dropped_connection(error: Exception) -> bool:
    if isinstance(error, exceptions.SSLError):
        return any(isinstance(cause, SSLEOFError) for cause in error.args)
    return isinstance(error, exceptions.ProtocolError)


def _as_os_error(error: Exception) -> OSError:
    """Return the cause of a failure, without the layers that urllib3 wraps around it."""
    if isinstance(error, exceptions.MaxRetryError) and error.reason is not None:
        return _as_os_error(error.reason)
    if isinstance(error, exceptions.ProxyError):
        return OSError(f"the proxy cannot be reached: {_as_os_error(error.original_error)}")
    if isinstance(error, exceptions.NewConnectionError):  # first, since urllib3 makes it a kind of timeout
        return OSError(str(error.__cause__ or error))
    if isinstance(error, exceptions.TimeoutError):
        return TimeoutError(str(error))
    return OSError(str(error))


def _range_header(part: slice) -> str:
    if part.start < 0:
        return f"bytes={part.start}"
    return f"bytes={part.start}-{'' if part.stop is None else part.stop - 1}"
