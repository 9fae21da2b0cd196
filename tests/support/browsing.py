"""A page in headless Chromium: its console, requests and rendering."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import imagecodecs
import numpy as np
import pytest
from programs import require


@contextmanager
def launched() -> Iterator:
    """Start Chromium, which takes seconds; only one can run at a time."""
    sync = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
    chromium = require("Chromium")
    with sync.sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=chromium, args=["--no-sandbox", "--disable-gpu"])
        yield browser
        browser.close()


@contextmanager
def opened(browser, path: Path, width: int = 390) -> Iterator:
    """Open a file; ``page.messages`` lists its console messages and network requests."""
    page = browser.new_page(viewport={"width": width, "height": 800})
    page.messages = []
    page.on("console", lambda message: page.messages.append(message.text))
    page.on("pageerror", lambda error: page.messages.append(str(error)))
    page.on(
        "request", lambda r: None if r.url.startswith(("data:", "file:")) else page.messages.append(r.url)
    )
    page.goto(path.as_uri())
    yield page
    page.close()


@contextmanager
def browsed(path: Path, width: int = 390) -> Iterator:
    """Open a file in a browser of its own."""
    with launched() as browser, opened(browser, path, width) as page:
        yield page


def shot(locator) -> np.ndarray:
    """Return a screenshot of an element, RGB."""
    return imagecodecs.png_decode(locator.screenshot())[..., :3].astype(int)
