"""The report: correct images at the correct contrast, and correct text."""

import base64
import csv
import html
import io
import json
import math
import os
import re
from pathlib import Path

import imagecodecs
import numpy as np
import pytest
import tifffile
from reporting import (
    CONFIG,
    measured,
    report,
    report_on_ramps,
    run,
    whole_range,
    write,
)

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.evaluation.report.captions import (
    ISLET_CAVEAT,
    SIMULATION_CAVEAT,
    describe_data_kind,
    faulty_version_warnings,
    sample_data_caveats,
)
from emdiffuse.evaluation.report.charts import training_chart
from emdiffuse.evaluation.report.pictures import encode_webp, scale_bar_fields, to_gray
from emdiffuse.evaluation.report.pipeline import stage_times
from emdiffuse.evaluation.report.tables import metric_heading, metric_table
from emdiffuse.evaluation.report.viewer import tile_slices
from emdiffuse.evaluation.report.write import write_report
from emdiffuse.readers.simulation import COPYRIGHT_TAG, ISLET_CREDIT, SPECIMEN, simulation_tag
from emdiffuse.runtime.errors import ConfigError, OutputError, StoreError


@pytest.fixture(scope="module", autouse=True)
def _whole_range():
    with whole_range():
        yield


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return report_on_ramps(tmp_path_factory)


def pictures(text: str) -> list[tuple[str, np.ndarray]]:
    """Return alternative text and grey values of every panel."""
    result = re.findall(r'<img src="data:image/webp;base64,([^"]+)" alt="([^"]+)"', text)
    return [
        (html.unescape(alt), imagecodecs.webp_decode(base64.b64decode(data))[..., 0]) for data, alt in result
    ]


def test_panels_hold_the_planes_unflipped_at_the_stated_contrast(made):
    _, truth, text = made
    panels = dict(pictures(text))
    low, high = (float(v) for v in (truth[:, :, :].min(), truth.max()))
    expected = {
        "Ground truth, xy plane at z = 100 nm": truth[10],
        "Ground truth, xz plane at y = 240 nm": truth[:, 24],
        "Input (nearest real slice), xy plane at z = 100 nm": truth[8],
        "Input (nearest real slice), xz plane at y = 240 nm": truth[np.repeat(range(0, 24, 4), 4)[1:22], 24],
    }
    for name, plane in expected.items():
        np.testing.assert_array_equal(panels[name], to_gray(plane, low, high), err_msg=name)
    stated = re.search(r"Black is (\S+), white (\S+)\.", text)
    assert [float(v) for v in stated.groups()] == [low, high]
    assert (
        panels["Ground truth, xy plane at z = 100 nm"][0, 0]
        > panels["Ground truth, xy plane at z = 100 nm"][-1, -1]
    )


def test_report_text_is_correct_and_escaped(made):
    _, _, text = made
    assert "<h1>Ramps &amp; &lt;steps&gt;</h1>" in text
    assert "21 slices that are 10 nm apart instead of 40 nm" in text
    assert "better than the best classical method in SSIM" in text
    assert "etter than classical methods</strong>" in text
    assert "the mean of 4 diffusion samples" in text
    assert "The slices are aligned." in text
    assert "100 steps, on cpu" in text
    assert "10.1038/s41467-024-49125-z" in text
    assert "<strong>" in text
    assert not re.search(r"\bnan\b", re.sub(r"base64,[^\"]+", "", text), re.IGNORECASE)


def test_trained_model_without_a_comparison_says_so(made):
    text = made[2]
    assert "Not compared with the pretrained model" in text[: text.index("</table>")]
    assert text.index("They are not results on test data") < text.index("All 100 steps were completed")


def beside_shipped(folder: Path, ours: int, theirs: int, count: int, images: bool) -> str:
    """Return the report on a trained and a shipped model, whose errors have these sizes."""
    random, results = np.random.default_rng(0), folder / "results"
    truth = random.integers(50, 200, (count, 48, 48), np.uint8)
    config = CONFIG | {
        "models": CONFIG["models"] | {"old": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}}
    }
    task, source, size = "vemdiffuse-i", truth[::4], (40, 10, 10)
    if images:
        task, source, size = (
            "emdiffuse-n",
            truth + random.integers(0, 30, truth.shape, np.uint8),
            (10, 10, 10),
        )
        noisy = {"degrade": {"dataset": "whole"}, "images": True}
        config = {
            "datasets": CONFIG["datasets"] | {"thin": noisy, "pairs": {"degrade": {"dataset": "train"}}},
            "models": {"net": {"task": task, "datasets": ["pairs"]}, "old": {"task": task, "weights": task}},
        }
    write(results / "registered/whole.ome.zarr", truth)
    write(results / "registered/thin.ome.zarr", source, size)
    for model, error in (("net", ours), ("old", theirs)):
        values = (truth + random.integers(-error, error + 1, truth.shape)).astype(np.uint8)
        restored = layout.restored_store(results, "thin", model)
        write(restored, values, dataset="thin", model=model, task=task)
        stores = (results / f"registered/{name}.ome.zarr" for name in ("thin", "whole"))
        evaluate(restored, *stores, layout.evaluation(results, "thin", model))
    return report(
        folder, config | {"restorations": [{"dataset": "thin", "model": m} for m in ("net", "old")]}
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ours", "count", "images", "words"),
    [
        (8, 21, False, "dB better"),
        (12, 1, True, "Worse"),
        (10, 1, True, "No better"),
    ],
)
def test_trained_model_is_compared_with_the_shipped_one(tmp_path, ours, count, images, words):
    text = beside_shipped(tmp_path, ours, 10, count, images)
    assert text[: text.index("</table>")].count(f"{words} than the pretrained model") == 1
    assert ("use the pretrained model" in text) == (ours >= 10)
    (gain,) = json.loads((tmp_path / "report.json").read_text())["against_shipped"]
    expected = 10 * np.log10(10 * 11 / (ours * (ours + 1)))  # the ratio of the variances of uniform errors
    assert gain["model"] == "net" and gain["low"] < gain["mean"] < gain["high"]
    assert gain["mean"] == pytest.approx(expected, abs=0.25)


def test_tables_are_written_beside_the_report(made):
    folder, _, text = made
    numbers = json.loads((folder / "report.json").read_text())
    written = json.loads((folder / "results/evaluation/thin/net.json").read_text())
    assert written.pop("format_version") == 1
    assert numbers["evaluations"] == [written]
    assert numbers["trainings"]["net"]["steps"] == 100
    assert "All 100 steps were completed. More steps would help." in text
    assert numbers["trainings"]["net"]["history"][0]["loss"] is None, "JSON has no number for NaN"
    assert [(row["stage"], row["jobs"], row["seconds"]) for row in numbers["times"]] == [("restore", 1, 61.0)]
    assert numbers["versions"]["emdiffuse"]
    rows = list(csv.DictReader(io.StringIO((folder / "report.csv").read_text())))
    result = numbers["evaluations"][0]["methods"]["linear"]["xz"]["ssim"]
    row = next(r for r in rows if (r["method"], r["plane"], r["measure"]) == ("linear", "xz", "ssim"))
    assert (row["dataset"], row["model"], float(row["mean"])) == ("thin", "net", result["mean"])
    assert "1:01" in text and "250 MiB" in text


def test_report_accepts_any_title_and_intensity_range(tmp_path):
    """Emoji and markup in the title, and NaN voxels, which only a ground truth would refuse."""
    volume = np.random.default_rng(0).normal(size=(9, 16, 16)).astype(np.float32)
    volume[0, 0] = np.nan, np.inf, -np.inf, *[0] * 13
    run(tmp_path, volume, volume)
    thin = {"source": "c.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}}
    title = "\U0001f52c <script>alert(1)</script> {{ 7 * 7 }}"
    config = CONFIG | {"datasets": CONFIG["datasets"] | {"thin": thin}, "title": title}
    text = report(tmp_path, config)
    assert "<h1>\U0001f52c &lt;script&gt;alert(1)&lt;/script&gt; {{ 7 * 7 }}</h1>" in text

    def refuse(name):
        raise AssertionError(f"{name} is not JSON")

    for viewer in re.findall(r'<script type="application/json">(.*?)</script>', text, re.DOTALL):
        json.loads(viewer, parse_constant=refuse)
    json.loads((tmp_path / "report.json").read_text(), parse_constant=refuse)


@pytest.mark.parametrize("title", ["two\nlines", "\ud83d", "a\x00b", "x" * 201])
def test_unsupported_titles_are_refused_early(title):
    with pytest.raises(ConfigError, match="title:"):
        parse(Config, CONFIG | {"title": title})


@pytest.mark.parametrize("content", ["", "torn {", "[1]", "null", '{"methods": {}}', "\x00"])
def test_damaged_evaluation_is_named(tmp_path, content):
    path = tmp_path / "results/evaluation/thin/net.json"
    path.parent.mkdir(parents=True)
    path.write_text(content)
    with pytest.raises(StoreError, match=r"thin/net\.json"):
        report(tmp_path)
    assert not (tmp_path / "report.html").exists()


def test_report_is_one_self_contained_file_of_bounded_size(made):
    text = made[2]
    assert len(text) < 2_000_000
    assert not re.search(r'(?:src|srcset)="(?!data:)', text)
    assert "@import" not in text
    assert "default-src 'none'" in text
    assert all(alt for alt in re.findall(r'<img[^>]+alt="([^"]*)"', text))


def test_run_without_truth_training_or_alignment_has_a_report(tmp_path):
    volume = np.random.default_rng(0).integers(0, 256, (9, 16, 16), np.uint8)
    run(tmp_path, volume, volume)
    thin = {"source": "c.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}}
    config = CONFIG | {"datasets": CONFIG["datasets"] | {"thin": thin}}
    text = report(tmp_path, config)
    assert "There is no ground truth to compare with" in text
    assert re.findall("<table[^>]*>", text) == ['<table class="overview">']
    assert text.count('<img class="whole-stack') == 2
    assert "difference from the ground truth" not in text and "<h2>Trained" not in text
    (row,) = csv.DictReader(io.StringIO((tmp_path / "report.csv").read_text()))
    assert (row["dataset"], row["verdict"], row["findings"]) == ("thin", "Not tested", "0")
    assert {alt.split(",")[0] for alt, _ in pictures(text)} == {
        "Input (nearest real slice)",
        "Linear interpolation",
        "Restored",
    }


def test_report_shows_denoised_slices_as_the_input_of_gaps(tmp_path):
    volume = np.random.default_rng(0).integers(0, 200, (9, 16, 16), np.uint8)
    run(tmp_path, volume, volume)
    facts = {
        "dataset": "thin",
        "model": "net",
        "real_slices": {"model": "n", "estimator": "mean of 8 samples", "weights": "w", "hash": "h"},
    }
    write(tmp_path / "results/restored/thin/net/restored.ome.zarr", volume, **facts)
    write(tmp_path / "results/restored/thin/n/restored.ome.zarr", volume[::4] + 50, (40, 10, 10))
    images = {"task": "emdiffuse-n", "datasets": ["pairs"]}
    config = CONFIG | {
        "datasets": CONFIG["datasets"] | {"pairs": {"degrade": {"dataset": "train"}}},
        "models": CONFIG["models"] | {"n": images},
        "restorations": [
            {"dataset": "thin", "model": "n"},
            {"dataset": "thin", "model": "net", "real_slices": "n"},
        ],
    }
    text = report(tmp_path, config)
    assert "denoised (n) and reconstructed" in text
    inputs = [values for alt, values in pictures(text) if alt.startswith("Input (nearest real slice), xy")]
    assert len(inputs) == 1  # of the gaps; images say "Input"
    low, high = (float(v) for v in (volume.min(), volume.max()))
    np.testing.assert_array_equal(inputs[0], to_gray(volume[4] + 50, low, high))


def test_images_are_lossless_within_the_size_budget():
    noise = np.random.default_rng(0).integers(0, 256, (96, 96), np.uint8)
    exact = encode_webp([noise], 10**6)[0]
    decoded = imagecodecs.webp_decode(base64.b64decode(exact.partition(",")[2]))
    np.testing.assert_array_equal(decoded[..., 0], noise)
    assert sum(map(len, encode_webp([noise] * 4, 24_000))) * 3 / 4 < 24_200


def test_contrast_is_linear_and_clipped():
    assert to_gray(np.array([-5, 10, 60, 110, 500]), 10, 110).tolist() == [0, 0, 128, 255, 255]


@pytest.mark.parametrize(
    ("pixels", "voxel", "text", "percent"),
    [
        (184, 10, "500 nm", 27.174),
        (320, 8, "500 nm", 19.531),
        (300, 10, "1 µm", 33.333),
        (100, 1, "20 nm", 20),
    ],
)
def test_scale_bars_have_round_and_correct_lengths(pixels, voxel, text, percent):
    assert scale_bar_fields(pixels, voxel) == {"percent": percent, "text": text}


def numbers(psnr: float | None, ssim: float) -> dict:
    cell = {"mean": ssim, "low": ssim, "high": ssim}
    first = {"mean": psnr, "low": None, "high": None} | ({"identical": 3} if psnr is None else {})
    plane = {"psnr": first, "ssim": cell, "fsim": cell, "high_frequency_ratio": cell}
    return {"xy": plane, "xz": plane, "yz": plane}


def test_best_value_is_marked_and_ties_are_reported():
    table = metric_table({"methods": {"linear": numbers(20.0, 0.5), "restored": numbers(None, 0.25)}})
    linear, restored = ([row["cells"][name] for row in table] for name in ("linear", "restored"))
    assert linear[1] == {"mean": "0.500", "interval": "0.500 to 0.500", "best": True}
    assert restored[0]["mean"] == "identical"
    assert not linear[0]["best"]
    assert not any(row[3]["best"] for row in (linear, restored))


def test_table_lists_every_metric_and_method():
    def value(mean: float) -> dict:
        return {"mean": mean, "low": None, "high": None}

    methods = {
        "flow": {"xy": {"nrmse": value(0.2), "new_measure": value(1.23456)}},
        "restored": {"xy": {"nrmse": value(0.1), "psnr": value(30)}, "xz": {"psnr": value(29)}},
    }
    table = metric_table({"methods": methods})
    assert [(row["plane"], metric_heading(row["measure"]), row["main"]) for row in table] == [
        ("xy", "PSNR (dB)", True),
        ("xy", "NRMSE", False),
        ("xy", "new measure", False),
        ("xz", "PSNR (dB)", True),
    ]
    psnr, nrmse, unknown, _ = ([row["cells"][name] for name in methods] for row in table)
    assert [(cell["mean"], cell["best"]) for cell in nrmse] == [("0.200", False), ("0.100", True)]
    assert [cell["mean"] for cell in psnr] == ["\u2013", "30.00"]
    assert not any(cell["best"] for cell in unknown), "what is unknown is not ranked"


def test_times_add_up_over_the_jobs_of_this_run(tmp_path):
    measured(tmp_path, "acquire/whole", 2, "NA")
    for worker in (1, 2, 3):  # an earlier run, with three workers
        os.utime(measured(tmp_path, f"restore/thin-net-{worker}-of-3", 1000, 1), (1, 1))
    measured(tmp_path, "restore/thin-net-1-of-2", 60, 300)
    measured(tmp_path, "restore/thin-net-2-of-2", 90.5, 200)
    measured(tmp_path, "restore/other-net-1-of-2", 5000, 200)
    measured(tmp_path, "train/net", 10, 700)
    rows = stage_times(tmp_path, {"whole", "net", "thin-net"}, {"net": 3600.0})
    summary = [(r["stage"], r["jobs"], r["seconds"], r["longest"], r["memory"]) for r in rows]
    assert summary == [
        ("acquire", 1, 2, 2, None),
        ("train", 1, 3600, 3600, 700),
        ("restore", 2, 150.5, 90.5, 300),
    ]
    assert stage_times(tmp_path / "nowhere", {"net"}, {}) == []


@pytest.mark.parametrize(("shape", "columns"), [((7, 5, 9), 3), ((1, 5, 9), 1), ((61, 3, 2), 8)])
def test_sprite_sheet_holds_every_slice_at_its_offset(shape, columns):
    stack = np.random.default_rng(0).integers(0, 256, shape, np.uint8)
    laid = tile_slices(stack, columns)
    for z in range(shape[0]):
        top, left = z // columns * shape[1], z % columns * shape[2]
        np.testing.assert_array_equal(laid[top : top + shape[1], left : left + shape[2]], stack[z])


def test_pictures_say_what_is_simulated(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", np.zeros((8, 8), np.uint8), extratags=[simulation_tag([SPECIMEN])])
    sample = CONFIG["datasets"]["train"] | {"source": str(tmp_path / "a.tif")}
    config = parse(Config, CONFIG | {"datasets": CONFIG["datasets"] | {"train": sample}})
    assert describe_data_kind(config, ["whole"]) == "Real specimen, as acquired"
    assert describe_data_kind(config, ["thin"]) == "Real specimen, simulated degradation"
    assert describe_data_kind(config, ["train"]) == "Simulated specimen, as acquired"
    assert (
        describe_data_kind(config, ["train", "whole"], True)
        == "Real and simulated specimen, simulated degradation"
    )


def test_gaps_are_shown_beside_smoothed_interpolation(made):
    assert "Tuned smoothing, xz plane at y = 240 nm" in dict(pictures(made[2]))
    assert '<option value="smoothed" selected>' in made[2]


def test_charts_omit_nan():
    history = [{"step": 0, "loss": math.nan}, {"step": 10, "loss": 2.0}, {"step": 20, "loss": 1.0}]
    drawn = training_chart("Loss", history, {"loss": "training", "other": "missing"})
    assert list(drawn["lines"]) == ["training"]
    assert [x for x, _ in drawn["lines"]["training"]] == [150, 300]
    assert all(0 <= y <= 150 for _, y in drawn["lines"]["training"])
    assert training_chart("Loss", history[:2], {"loss": "training"}) is None


def test_samples_come_with_their_caveats(tmp_path):
    def of_sample(weights: str, *tags: tuple) -> list[str]:
        tifffile.imwrite(tmp_path / "b.tif", np.zeros((8, 8), np.uint8), extratags=tags)
        whole = CONFIG["datasets"]["whole"] | {"source": str(tmp_path / "b.tif")}
        models = {"net": {"task": "vemdiffuse-i", "weights": weights}}
        datasets = CONFIG["datasets"] | {"whole": whole}
        return sample_data_caveats(parse(Config, CONFIG | {"datasets": datasets, "models": models}))

    islet = (COPYRIGHT_TAG, "s", 0, ISLET_CREDIT, True)
    assert of_sample("vemdiffuse", simulation_tag([SPECIMEN])) == [SIMULATION_CAVEAT]
    assert of_sample("vemdiffuse", islet) == [ISLET_CAVEAT]
    assert of_sample("vemdiffuse") == of_sample("my/model", islet) == []


def test_results_of_faulty_versions_are_named_with_their_remedy():
    (sentence,) = faulty_version_warnings(
        [("a", "vemdiffuse@7"), ("b", "vemdiffuse@10"), ("c", "vemdiffuse@7")]
    )
    assert "vemdiffuse@7, which restored a, c, was retired, as it erases" in sentence
    assert "vemdiffuse@10" in sentence


@pytest.mark.parametrize("name", ["report.htm", "report.html", "report.csv", "report.json"])
def test_report_replaces_no_file_of_the_user(tmp_path, name):
    (tmp_path / name).write_text("mine")
    with pytest.raises(OutputError, match=name):
        write_report(parse(Config, CONFIG), tmp_path, tmp_path, tmp_path / "report.htm")


def test_report_of_a_failed_run_names_the_failures_and_does_not_count_as_current(tmp_path):
    truth = np.random.default_rng(0).integers(0, 200, (9, 16, 24), np.uint8)
    run(tmp_path, truth, truth)
    out = tmp_path / "report.html"
    failures = [{"name": "other", "stage": "restore", "reason": "out of memory", "log": "a.log"}]
    write_report(parse(Config, CONFIG), tmp_path / "results", tmp_path, out, failures, {"thin": ["7.tif"]})
    assert "out of memory" in out.read_text() and "7.tif" in out.read_text()
    assert "inputs" not in json.loads(out.with_suffix(".json").read_text())
