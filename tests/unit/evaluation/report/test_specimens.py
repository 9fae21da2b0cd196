"""The report has one row for each specimen, with its variants next to each other."""

import json
import re

import numpy as np
from reporting import report, write, write_specimens

from emdiffuse.config import layout
from emdiffuse.evaluation.report import specimens
from emdiffuse.runtime.files.atomic import write_json

VOLUME = np.random.default_rng(0).integers(0, 200, (9, 16, 24), np.uint8)


def test_variants_share_a_row_that_says_what_differs(tmp_path):
    config = write_specimens(tmp_path, dict.fromkeys("ab", VOLUME))
    write(layout.restored_store(tmp_path / "results", "a", "soft"), VOLUME, dataset="a", model="vemdiffuse")
    variant = {"dataset": "a", "model": "restorer", "name": "soft", "sampler": {"strength": 0.5}}
    config["restorations"].append(variant)
    text = report(tmp_path, config)
    first, second = re.findall(r'(?s)<th scope="row">.*?</tr>', text)
    assert re.findall("<figcaption>(.*?)<", first) == ["Measured", "default", "soft"]
    assert "strength: 0.5" in first and "strength" not in second and "restorer" not in text
    results = json.loads((tmp_path / "report.json").read_text())["results"]
    assert [(row["dataset"], row["differences"]) for row in results] == [
        ("a", "strength: 1"),
        ("b", ""),
        ("a", "strength: 0.5"),
    ]


def test_report_is_titled_after_the_folder_of_the_project(tmp_path):
    assert f"<h1>{tmp_path.name}</h1>" in report(tmp_path, write_specimens(tmp_path, {"a": VOLUME}))


def test_all_specimens_have_thumbnails_and_the_most_urgent_a_section(tmp_path, monkeypatch):
    monkeypatch.setattr(specimens, "MAX_SECTIONS", 1)
    config = write_specimens(tmp_path, dict.fromkeys("ab", VOLUME), check=True)
    check = {"comparisons": [], "smooths": True, "sentence": "It was tested.", "remarks": []}
    write_json(layout.check(tmp_path / "results", "b", "restorer"), check)
    table, section = report(tmp_path, config).split('<section class="specimen"')
    assert table.count('<img class="top"') == 4
    assert "<h2>b</h2>" in section and "It was tested." in section


def test_report_is_made_although_its_excerpts_cannot_be_saved(tmp_path):
    config = write_specimens(tmp_path, {"a": VOLUME})
    (tmp_path / "results/excerpts").touch()
    assert '<img class="top"' in report(tmp_path, config)
