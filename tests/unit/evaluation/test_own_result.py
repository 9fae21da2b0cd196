"""Every restoration of a stack is compared with its measured slices, and a loss reaches the user."""

import json
import shutil
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from reporting import report
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import Restoration, Sampler, layout
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation import own_result
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.evaluation.findings import loss_warnings
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.planning.probes import ProbeWindow

RESULTS = layout.RESULTS
STORES = (layout.acquired_store(RESULTS, "a"), layout.registered_store(RESULTS, "a"))
PLAN = layout.plan(RESULTS, "a", "m")
SAVED = layout.comparison(layout.restored_store(RESULTS, "a", "m"))
DATASET = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}, "slice_thickness": 1, "without": [1]}


def fine_tissue(shape):
    """Return slices that share no fine detail, and are nearly free of it in their first rows."""
    random = np.random.default_rng(0)
    detail = 90 * gaussian_filter(random.normal(size=shape), (0, 1.5, 1.5))
    detail[:, :64] = 0
    coarse = 1000 * gaussian_filter(random.normal(size=shape[1:]), 10)
    return 128 + coarse + detail + 2 * random.normal(size=shape)


def section_keeping(fraction, box=np.s_[:, :]):
    """Return a section that keeps only a fraction of its detail within a box."""
    (measured,) = fine_tissue((1, 384, 384))
    restored = measured.copy()
    restored[box] -= (1 - fraction) * (measured - gaussian_filter(measured, 5))[box]
    return RestoredSection(ProbeWindow(7, slice(512, 896), slice(0, 384)), measured, restored)


PATCH = np.s_[192:288, 96:192]


@pytest.mark.parametrize(
    ("fraction", "box", "is_wiped"),
    [(0.955, np.s_[:], False), (0.9, np.s_[:], True), (0.75, PATCH, False), (0.6, PATCH, True)],
)
def test_loss_is_judged_in_the_section_and_in_each_region(fraction, box, is_wiped):
    assert section_keeping(fraction, box).is_smoothed == is_wiped


def test_worst_region_is_named_and_shown():
    section = section_keeping(0.2, PATCH)
    assert "slices 3-4, 7 than" in section.describe_loss([7, 3, 4])
    assert "around x = 144 and y = 752 in slice 7" in section.describe_worst_region()
    assert section.around_worst_region(96).window == (7, slice(704, 800), slice(96, 192))


def test_advised_strength_ends_the_loss():
    section = section_keeping(0.6)
    strength = float(section.remedy(Sampler(), is_thick=False, version=None).split(": ")[-1].rstrip("`."))
    weakened = section.measured + strength * (section.restored - section.measured)
    assert strength > 0 and not RestoredSection(section.window, section.measured, weakened).is_smoothed


def test_windows_of_a_large_stack_take_turns_and_reach_every_slice(monkeypatch):
    monkeypatch.setattr(own_result, "FULLY_COMPARED_PIXELS", 1)
    monkeypatch.setattr(own_result, "Array", str)
    monkeypatch.setattr(own_result, "_sections_in", lambda box, *_: [box] if box[2].start else [])
    grid = SimpleNamespace(z=ImageStack(1000))
    plan = SimpleNamespace(finest_level="", tissue=None, slices=1000, factor=Fraction(1), scale=1, grid=grid)
    boxes = list(own_result._sections(plan, SimpleNamespace(valid=(slice(0, 1100), slice(0, 2000)))))
    assert [z for slab, *_ in boxes for z in range(slab.start, slab.stop)] == list(range(1000))
    assert {(y.stop, x.stop) for _, y, x in boxes} == {
        (y, x) for y in (512, 1100) for x in (1024, 1536, 2000)
    }


def run(*command):
    done = CliRunner().invoke(app, list(map(str, command)), catch_exceptions=False)
    assert done.exit_code == 0, done.output


def restore(sampler, *options):
    """Restore the stack by an interpolation, which blurs thick slices unless it is consistent."""
    restoration = {"dataset": "a", "model": "m", "sampler": {"denoise_first": False, **sampler}}
    run("plan", STORES[1], "experiments/m/best", PLAN, "--settings", json.dumps(restoration), *options)
    for stage in ("restore", "stitch", "pyramid"):
        run(stage, PLAN)
    models = {"m": {"task": "vemdiffuse-i", "weights": "linear"}}
    return {"datasets": {"a": DATASET}, "models": models, "restorations": [restoration]}


def warnings_of_run():
    return loss_warnings(RESULTS, [Restoration(dataset="a", model="m")])


@pytest.fixture(scope="module")
def converted(tmp_path_factory):
    folder = tmp_path_factory.mktemp("own_result")
    tifffile.imwrite(folder / "a.tif", np.uint8(fine_tissue((6, 160, 160)).clip(0, 255)))
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        run("acquire", "a", STORES[0], "--settings", json.dumps(DATASET))
        quality = layout.alignment_quality(RESULTS, "a")
        run("register", *STORES, quality, quality.with_suffix(".png"), "--settings", '{"tolerance": 9}')
        run("import-weights", "linear", "--task", "vemdiffuse-i", "--out", "experiments/m/best")
    return folder


@pytest.fixture
def folder(converted, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(converted, tmp_path / "run"))
    return tmp_path / "run"


@pytest.mark.slow
def test_project_warns_of_a_loss_until_its_remedy_is_taken(folder):
    config = restore({"consistent": False})
    (warning,) = warnings_of_run()
    assert "slices 2-5 than noise can explain" in warning and "`sampler.consistent: true`" in warning

    # The result of an earlier version is compared for the report, and that outlasts the input.
    SAVED.unlink()
    report(folder, config)
    for store in STORES:
        shutil.move(store, store.with_suffix(".away"))
    report(folder, config)
    page = (folder / "report.html").read_text()
    assert "slices 2-5 than noise" in page and "No defect" not in page and "harmless." not in page
    assert page.count('class="worst-region"') == 2 and 'class="along shallow"' in page
    assert json.loads((folder / "report.json").read_text())["kept_detail"][0]["wiped"] == [2, 3, 4, 5]

    for store in STORES:
        shutil.move(store.with_suffix(".away"), store)
    restore({"consistent": True})
    assert not warnings_of_run()
    kept = own_result.load_or_compare(read_plan(PLAN)).kept
    np.testing.assert_allclose(kept, [1, np.nan, 1, 1, 1, 1], atol=0.01)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "warns"), [("--no-consistent", True), ("--consistent", False)])
def test_enhance_warns_of_a_loss(folder, options, warns):
    command = f"enhance a.tif --model linear --factor 3 --thickness 1 --no-denoise-first {options}"
    done = CliRunner().invoke(app, command.split(), catch_exceptions=False)
    assert ("than noise can explain" in done.output) == warns == ("use `--consistent`" in done.output)
    assert ("each slice keeps at least" in done.output) != warns


@pytest.mark.slow
@pytest.mark.parametrize("is_contradicted", [False, True])
def test_report_names_a_spacing_that_the_images_contradict(tmp_path, monkeypatch, is_contradicted):
    monkeypatch.chdir(tmp_path)
    tissue = gaussian_filter(np.random.default_rng(0).standard_normal((48, 160, 160)), 4)
    slices = tissue[:6] if is_contradicted else tissue[::8]
    tifffile.imwrite("a.tif", np.uint8(128 + 25 * slices / tissue.std()))
    dataset = DATASET | {"voxel_size": {"z": 80, "y": 10, "x": 10}}
    run("acquire", "a", STORES[0], "--settings", json.dumps(dataset))
    quality = layout.alignment_quality(RESULTS, "a")
    run("register", *STORES, quality, quality.with_suffix(".png"), "--settings", '{"tolerance": 9}')
    run("import-weights", "linear", "--task", "vemdiffuse-i", "--out", "experiments/m/best")
    report(tmp_path, restore({}) | {"datasets": {"a": dataset}})
    page = (tmp_path / "report.html").read_text()
    assert ("In a, the slices are stated to be 80 nm apart, but" in page) == is_contradicted
