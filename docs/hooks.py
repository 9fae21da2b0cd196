"""MkDocs hooks that include the pages which are kept outside `docs`.

The README is the home page; the benchmarks and model cards are pages too, so that no text is duplicated.
"""

import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
NOTEBOOKS = ("notebooks/images.ipynb", "notebooks/volumes.ipynb")
CARDS = "emdiffuse/models/weights"
EXTERNAL_PAGES = {
    "README.md": "index.md",
    **{f"benchmarks/{page.name}": f"benchmarks/{page.name}" for page in (ROOT / "benchmarks").glob("*.md")},
    CARDS: "reference/models.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
}
"""Site paths of the pages that are kept outside `docs`."""
LINK = re.compile(r"\[([^\[\]]*)\]\((?!https?:|#)([^()#]+)(#[^()]*)?\)")


def on_config(config: MkDocsConfig) -> None:
    """Add the style sheet."""
    config.extra_css.append("style.css")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the pages and the notebooks that are kept outside `docs`."""
    for source, page in EXTERNAL_PAGES.items():
        text = cards() if source == CARDS else (ROOT / source).read_text(encoding="utf-8")
        files.append(File.generated(config, page, content=text))
    for notebook in NOTEBOOKS:
        files.append(File.generated(config, notebook, abs_src_path=str(ROOT / notebook)))
    return files


def on_page_markdown(markdown: str, page: Page, **context: Any) -> str:
    """Rewrite a page's links for the site."""
    path = page.file.src_uri
    source = next((file for file, external in EXTERNAL_PAGES.items() if external == path), f"docs/{path}")
    return as_page(markdown, source, path)


def cards() -> str:
    """Return the model cards as one page, without front matter, and with the credits last."""
    paths = [*sorted((ROOT / CARDS).glob("*/README.md")), ROOT / CARDS / "README.md"]
    texts = (path.read_text(encoding="utf-8").split("---\n", 2)[-1] for path in paths)
    return "# The pretrained models\n\n" + "\n".join(re.sub(r"(?m)^(#+ )", r"#\1", text) for text in texts)


def as_page(text: str, source: str, page: str) -> str:
    """Rewrite a page's links for the site; a link to a file outside the site becomes plain text."""

    def rewrite(link: re.Match[str]) -> str:
        words, target, anchor = link.groups()
        path = posixpath.normpath(posixpath.join(posixpath.dirname(source), target))
        if path.startswith(CARDS):
            path, anchor = CARDS, None
        if path not in EXTERNAL_PAGES and path not in NOTEBOOKS and not path.startswith("docs/"):
            return words
        site_page = EXTERNAL_PAGES.get(path, path.removeprefix("docs/"))
        return f"[{words}]({posixpath.relpath(site_page, posixpath.dirname(page) or '.')}{anchor or ''})"

    return LINK.sub(rewrite, text)
