"""The terminal, the report and the page show the warnings of every stage, for as long as the result lasts."""

import html
import json
import re
import shutil
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from project_stages import run
from reporting import report, write, write_specimens

from emdiffuse.acquisition.defects.evidence import save_arrays
from emdiffuse.config import Config, layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.record import ModelChoice, SavedDecision
from emdiffuse.evaluation.result_warnings import result_warnings, warning_lines
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.project.running.status.ending import print_results
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.provenance import read_provenance, stage_provenance
from emdiffuse.stores.volume import open_volume

VOLUME = np.random.default_rng(0).integers(0, 256, (9, 16, 24), np.uint8)
BETTER, WORSE = Gain("PSNR", "", 2, 1, 3), Gain("PSNR", "the pretrained model", -2, -3, -1)
CHECK = {"kind": "left-out slices", "comparisons": [asdict(BETTER)], "sentence": "", "remarks": []}
FOLDER = "donor zq4711"


@pytest.fixture(autouse=True)
def _in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def warnings_of(config):
    config = parse(Config, config)
    return result_warnings(config, config.restorations[0], RESULTS)


def shown_texts(config, capsys):
    """Return the closing lines of a run, the report and the page of the first restoration, as plain text."""
    pages = [report(Path(), config), next(RESULTS.glob("exported/*.html")).read_text(encoding="utf-8")]
    config = parse(Config, config)
    item = config.restorations[0]
    output = layout.restored_store(RESULTS, item.dataset, item.label) / "zarr.json"
    job = SimpleNamespace(rule="pyramid", name=item.key, state="done", outputs=[output])
    capsys.readouterr()
    print_results(config, RESULTS, [job], [], has_report=False)
    texts = [html.unescape(re.sub(r"<[^>]+>", "", page)) for page in pages]
    unwrapped = capsys.readouterr().err.replace("\n    ", " ")
    return [unwrapped.replace("`", ""), *texts]


def test_stored_warning_is_shown_everywhere_as_text_and_without_an_all_clear(capsys):
    config = write_specimens(Path(), {"liver": VOLUME}, export="tiff")
    write_json(layout.check(RESULTS, "liver", "restorer"), CHECK)
    assert not any("Warning" in text for text in shown_texts(config, capsys))
    assert "outcome better" in (RESULTS / "exported/liver.html").read_text(encoding="utf-8")

    store = layout.restored_store(RESULTS, "liver", "restorer")
    write(store, VOLUME, dataset="liver", model="vemdiffuse", warnings=["<b>a.tif: it may do harm"])
    terminal, *pages = shown_texts(config, capsys)
    assert "1 warning" in terminal and all("<b>a.tif: it may do harm." in text for text in (terminal, *pages))
    for page in (Path("report.html"), RESULTS / "exported/liver.html"):
        assert "outcome better" not in page.read_text(encoding="utf-8")


@pytest.mark.parametrize("is_current", [True, False])
def test_loss_of_detail_is_a_warning_only_for_the_store_that_it_was_found_in(is_current):
    config = write_specimens(Path(), {"liver": VOLUME})
    store = layout.restored_store(RESULTS, "liver", "restorer")
    found_in = read_provenance(store).hash if is_current else "other"
    save_arrays(layout.comparison(store), {"hash": found_in, "warning": "Lost."})
    assert warnings_of(config) == ["Lost."] * is_current


@pytest.mark.parametrize("gain", [BETTER, WORSE])
def test_trained_model_that_loses_its_check_is_a_warning(gain):
    config = write_specimens(Path(), {"liver": VOLUME})
    write_json(layout.check(RESULTS, "liver", "restorer"), CHECK | {"over_shipped": asdict(gain)})
    assert ["Worse than the pretrained" in text for text in warnings_of(config)] == [True] * (gain is WORSE)


@pytest.mark.parametrize("overruled", [False, True])
def test_decision_warns_of_unused_settings_and_of_a_model_that_has_failed_its_test(overruled):
    config = write_specimens(Path(), {"liver": VOLUME})
    choice = ModelChoice(trained="a", fallback="b", use_trained=True, reason="it blurs", overruled=overruled)
    steps = {"steps": (), "model": "restorer", "sampler": {}, "warnings": ["`strength` has no effect"]}
    decision = SavedDecision(**steps, made=stage_provenance("decide", "", {}), choices=[choice])
    write_json(layout.decision(RESULTS, "liver", "restorer"), decision.as_json())
    *others, unused = warnings_of(config)
    assert "no effect" in unused and ["it blurs" in text for text in others] == [True] * overruled


def test_terminal_names_a_shared_warning_once_and_counts_what_it_leaves_out():
    assert warning_lines({"a": ["Odd."], "b": ["Odd."], "c": []}) == ["Warning: a, b: Odd."]
    *lines, rest = warning_lines({str(number): [f"Odd {number}."] for number in range(50)})
    assert f"and {50 - len(lines)} more" in rest


def restore_stack(**keys):
    """Run the stages on a stack in the `FOLDER`, with a tissue mask, and return the configuration."""
    dataset = {"source": f"{FOLDER}/stack.tif", "voxel_size": [20, 10, 10], **keys}
    restoration = {"dataset": "a", "model": "m"}
    stores = (layout.acquired_store(RESULTS, "a"), layout.registered_store(RESULTS, "a"))
    quality = layout.alignment_quality(RESULTS, "a")
    plan = layout.plan(RESULTS, "a", "m")
    run("acquire", "a", stores[0], "--settings", json.dumps(dataset))
    run("register", *stores, quality, quality.with_suffix(".png"), "--settings", '{"tolerance": 9}')
    model = shutil.copytree(model_folder("linear"), "experiments/m/best", dirs_exist_ok=True)
    description = Path(model, "model.json")
    write_json(description, json.loads(description.read_bytes()) | {"noise": 1e-6, "pixels": [100, 200]})
    options = ["--settings", json.dumps(restoration), "--tissue-mask", f"{FOLDER}/mask.tif"]
    run("plan", stores[1], "experiments/m/best", plan, *options)
    for stage in ("restore", "stitch", "pyramid"):
        run(stage, plan)
    models = {"m": {"task": "vemdiffuse-i", "weights": "linear"}}
    return {"datasets": {"a": dataset}, "models": models, "restorations": [restoration], "export": "tiff"}


@pytest.mark.slow
def test_warnings_of_the_stages_last_as_long_as_the_result(specimen, capsys):
    stack = specimen[:12:2, :48, :48]
    Path(FOLDER).mkdir()
    tifffile.imwrite(f"{FOLDER}/stack.tif", stack, photometric="miniswhite")
    tifffile.imwrite(f"{FOLDER}/mask.tif", np.ones_like(stack), photometric="minisblack")
    config = restore_stack(without="0")
    warnings = warnings_of(config)
    expected = (
        "0 is white",
        "mask excludes nothing",
        "at an end of the volume",
        "noisier",
        "pixels are 10 nm",
    )
    assert {sum(words in text for text in warnings) for words in expected} == {1}
    for text in shown_texts(config, capsys)[::2]:  # the report may name the raw data
        assert all(warning.replace("`", "") in text for warning in warnings) and "zq4711" not in text

    # A second run has nothing to do, and the stores of the input may be deleted.
    restore_stack(without="0")
    shutil.move(layout.acquired_store(RESULTS, "a"), "away")
    assert warnings_of(config) == warnings

    tifffile.imwrite(f"{FOLDER}/stack.tif", 255 - stack, photometric="minisblack")
    remaining = [text for text in warnings if "0 is white" not in text and "at an end" not in text]
    assert warnings_of(restore_stack()) == remaining


@pytest.mark.slow
def test_conversion_stores_what_only_its_worker_has_read(specimen):
    Path("stack").mkdir()
    for z in range(9):
        tifffile.imwrite(f"stack/{z}.tif", specimen[z, :48, :48], compression="jpeg" if z == 3 else None)
    command = ["acquire", "a", "a.ome.zarr", "--settings", '{"source": "stack", "voxel_size": [10, 10, 10]}']
    run(*command, "--worker", "1-of-1")
    run(*command)
    assert [text[:11] for text in open_volume(Path("a.ome.zarr")).facts.warnings] == ["3.tif: JPEG"]
