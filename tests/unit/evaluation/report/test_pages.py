"""The page beside an exported result is drawn once, and again only if what it shows has changed."""

import re
import shutil

import numpy as np
import pytest
from reporting import report, write, write_specimens

from emdiffuse.config import Restoration, layout
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.evaluation.provenance import check_provenance
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.provenance import read_provenance

VOLUME = np.random.default_rng(0).integers(0, 256, (9, 16, 24), np.uint8)


@pytest.fixture
def config(tmp_path):
    """The configuration of two finished specimens, which is reported without the second."""
    config = write_specimens(tmp_path, {"liver": VOLUME, "kidney": VOLUME[::-1]}, export="tiff")
    report(tmp_path, config | {"restorations": config["restorations"][:1]})
    return config


@pytest.fixture
def page(tmp_path, config):
    return tmp_path / "results/exported/liver.html"


def with_a_fault(folder, config):
    """Return the configuration with a check, which finds that the liver has lost detail."""
    check = {"kind": "binned copy", "smooths": True, "sentence": "", "remarks": []}
    write_json(layout.check(folder / "results", "liver", "restorer"), check)
    return config | {"check": True}


def test_project_without_exports_has_no_pages(tmp_path):
    report(tmp_path, write_specimens(tmp_path, {"liver": VOLUME}))
    assert not (tmp_path / "results/exported").exists()


def test_page_is_not_drawn_again_for_a_new_specimen(tmp_path, config, page):
    card = layout.page_card(tmp_path / "results", "liver", "restorer")
    before = card.stat()
    assert 'href="results/exported/kidney.html"' in report(tmp_path, config)
    assert page.with_stem("kidney").exists()
    assert (card.stat().st_ino, card.stat().st_mtime_ns) == (before.st_ino, before.st_mtime_ns)


def test_page_follows_its_verdict_and_the_format(tmp_path, config, page):
    report(tmp_path, with_a_fault(tmp_path, config))
    assert "Erases measured detail" in page.read_text()
    report(tmp_path, config | {"export": "mrc"})
    assert "liver.mrc" in page.read_text() and not list(page.parent.glob("*earlier*"))


@pytest.mark.parametrize(
    ("strength", "check", "is_shown"), [(1, None, True), (0.5, None, False), (1, False, False)]
)
def test_denoised_stack_shows_the_check_of_its_own_result(tmp_path, config, page, strength, check, is_shown):
    """A stack is checked before it proves to have no gaps, although a denoiser is not checked by default."""
    results = tmp_path / "results"
    result = read_provenance(layout.restored_store(results, "liver", "restorer"))
    checked = Restoration(dataset="liver", model="restorer", sampler={"strength": strength})
    made = check_provenance(checked, result).model_dump(mode="json")
    content = {"kind": "removed noise", "noise_removed": 0.8, "sentence": "", "remarks": [], "made": made}
    write_json(layout.check(results, "liver", "restorer"), content)
    models = {"restorer": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}}
    report(tmp_path, config | {"models": models, "check": check})
    assert ("Not tested" not in page.read_text()) == is_shown


def test_page_follows_its_findings(tmp_path, config, page):
    store = layout.registered_store(tmp_path / "results", "liver")
    for z in (1, 2):
        write(store, VOLUME[::4], (40, 10, 10), findings=[Finding(kind="noisy", first=z, last=z)])
        report(tmp_path, config)
        assert f"Slice {z} " in page.read_text()


def test_deleted_page_is_drawn_the_same_without_the_input(tmp_path, config, page):
    before = page.read_text()
    layout.page_card(tmp_path / "results", "liver", "restorer").unlink()
    shutil.rmtree(layout.registered_store(tmp_path / "results", "liver"))
    report(tmp_path, config)
    assert page.read_text() == before


def test_page_names_no_folder_and_no_internal_label(tmp_path, page):
    assert not [text for text in (str(tmp_path), "results/", "restorer") if text in page.read_text()]


def test_page_holds_nothing_of_the_ground_truth_or_the_title(tmp_path):
    config = write_specimens(tmp_path, {"liver": VOLUME}, export="tiff", title="zq4711")
    config["datasets"]["zq4711"] = {"source": "zq4711.tif", "voxel_size": [10, 10, 10]}
    config["restorations"][0]["truth"] = "zq4711"
    results = tmp_path / "results"
    stores = [layout.registered_store(results, name) for name in ("liver", "zq4711")]
    page = results / "exported/liver.html"
    pictures = []
    for truth in (VOLUME // 2, VOLUME // 3):
        write(stores[1], truth, dataset="zq4711")
        restored = layout.restored_store(results, "liver", "restorer")
        evaluate(restored, *stores, layout.evaluation(results, "liver", "restorer"))
        assert "zq4711" in report(tmp_path, config)
        text = page.read_text()
        assert "ground truth" in text and "zq4711" not in text
        pictures.append(re.findall(r"data:image/webp[^\"]+", text))
        layout.page_card(results, "liver", "restorer").unlink()
    assert pictures[0] and pictures[0] == pictures[1]
