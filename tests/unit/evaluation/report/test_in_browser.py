"""The report in Chromium: what is drawn, and whether the controls work."""

import json
import re
from fractions import Fraction

import numpy as np
import pytest
from browsing import launched, opened, shot
from reporting import (
    CONFIG,
    report,
    report_on_ramps,
    report_with_calibration,
    restored_of,
    write,
    write_specimens,
)

from emdiffuse.config import layout
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.report.pictures import to_gray
from emdiffuse.runtime.files.atomic import write_json

pytestmark = pytest.mark.browser


@pytest.fixture(scope="module")
def browser():
    with launched() as browser:
        yield browser


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return report_on_ramps(tmp_path_factory)


@pytest.fixture(scope="module")
def calibrated(tmp_path_factory, specimen):
    return report_with_calibration(tmp_path_factory, specimen)[0]


@pytest.mark.slow
def test_details_are_folded_and_warnings_and_models_are_named(browser, tmp_path):
    volume = np.random.default_rng(0).integers(0, 256, (3, 16, 16), np.uint8)
    for name, found in {"a": "good", "b": "invents"}.items():
        write(tmp_path / f"results/registered/{name}.ome.zarr", volume)
        write(tmp_path / f"results/restored/{name}/restorer/restored.ome.zarr", volume, dataset=name)
        check = {"kind": "removed noise", "dataset": name, "verdict": found, "sentence": "", "remarks": []}
        write_json(layout.check(tmp_path / "results", name, "restorer"), check | {"weakening": 0.1})
    config = {
        "datasets": dict.fromkeys("ab", CONFIG["datasets"]["train"] | {"images": True}),
        "models": {"restorer": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}},
        "restorations": [{"dataset": name, "model": "restorer"} for name in "ab"],
        "check": True,
    }
    text = report(tmp_path, config)
    assert "restorer" not in text
    with opened(browser, tmp_path / "report.html", 1280) as page:
        assert page.locator(".overview th a").all_inner_texts() == ["b", "a"]
        assert not page.locator("details.restoration[open]").count()
        assert "Invents detail" in page.get_by_role("alert").inner_text()
        assert page.locator(".overview .fault").all_inner_texts() == ["Invents detail in pure noise"]
        page.locator(".overview").get_by_role("link", name="a", exact=True).click()
        page.locator("#specimen-2 .restoration > summary").click()
        page.locator('#specimen-2 .viewer[aria-busy="false"]').wait_for()
        for link in page.locator("nav a").all():
            assert page.locator(link.get_attribute("href")).count() == 1
        assert page.messages == []


@pytest.mark.slow
def test_long_report_has_all_rows_few_sections_and_a_filter(browser, tmp_path, monkeypatch):
    monkeypatch.setattr("emdiffuse.evaluation.report.specimens.MAX_SECTIONS", 2)
    volume = np.random.default_rng(0).integers(0, 256, (9, 16, 16), np.uint8)
    report(tmp_path, write_specimens(tmp_path, {f"stack{number}": volume for number in range(7)}))
    with opened(browser, tmp_path / "report.html") as page:
        assert page.locator(".viewer").count() == page.locator(".overview th a").count() == 2
        assert page.locator(".thumbnails img.top").count() == 14
        assert page.locator(".thumbnails img").first.bounding_box()["y"] < 600
        page.locator(".filter input").fill("STACK5")
        assert page.locator(".overview tbody tr:visible").count() == 1
        assert page.messages == []


@pytest.mark.slow
@pytest.mark.parametrize("shape", [(181, 320, 320), (181, 128, 128), (181, 320, 64), (5, 64, 1500)], ids=str)
def test_first_screen_of_a_specimen_has_pictures_verdict_and_methods(browser, tmp_path, shape):
    volume = np.random.default_rng(0).integers(0, 256, shape, np.uint8)
    report(tmp_path, write_specimens(tmp_path, {"liver #2": volume}, export="tiff"))
    with opened(browser, tmp_path / "report.html", 1280) as page:
        page.get_by_role("link", name="its page").click()
        assert page.locator("h1").inner_text().split() == ["liver", "#2", "liver", "#2.tif"]
        parts = page.locator(".lead, .top, .from-side, .verdict, .remarks, p.methods").all()
        boxes = [part.bounding_box() for part in parts]
        assert len(boxes) == 9 and all(box["y"] + box["height"] <= 800 for box in boxes)

        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        page.get_by_role("button", name="Copy").click()
        page.get_by_role("button", name="Copied").wait_for()
        assert page.evaluate("navigator.clipboard.readText()") == page.locator("p.methods").inner_text()

        page.set_viewport_size({"width": 320, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") == 320
        assert page.messages == []


@pytest.fixture(scope="module")
def page(browser, made):
    with opened(browser, made[0] / "report.html") as page:
        page.locator(".restoration > summary").click()
        page.locator(".viewer").scroll_into_view_if_needed()  # it starts only near the screen
        page.locator('.viewer[aria-busy="false"]').wait_for()  # or its start would undo a test's choices
        yield page


def canvas(page, plane: str = "xy") -> np.ndarray:
    """Return the pixels of a plane, RGB, once it is drawn."""
    page.locator('.viewer[aria-busy="false"]').wait_for()
    code = """plane => {
        const it = document.querySelector(`.plane.${plane} canvas`);
        const copy = new OffscreenCanvas(it.width, it.height).getContext("2d", {willReadFrequently: true});
        copy.drawImage(it, 0, 0);
        return [it.height, it.width, ...copy.getImageData(0, 0, it.width, it.height).data].join();
    }"""
    height, width, *values = map(int, page.evaluate(code, plane).split(","))  # text is transferred faster
    return np.array(values, np.uint8).reshape(height, width, 4)[..., :3]


def screenshot(page) -> np.ndarray:
    page.locator('.viewer[aria-busy="false"]').wait_for()
    return shot(page.locator(".plane.xy"))[
        1:-1, 1:-1
    ]  # the plane may lie between pixels: its edge shows the page


def choose(page, **values: str | int) -> None:
    """Set some controls in one step; the tests of keyboard and pointer use real events."""
    code = """values => Object.entries(values).forEach(([name, value]) => {
        const control = document.querySelector(`.controls .${name}`);
        control.value = value;
        if (control.value !== String(value)) throw new Error(`${name} does not offer ${value}`);
        control.dispatchEvent(new Event("input", {bubbles: true}));
    })"""
    page.evaluate(code, values)


def gray(values: np.ndarray, truth: np.ndarray) -> np.ndarray:
    return np.repeat(to_gray(values, truth.min(), truth.max())[..., None], 3, axis=2)


@pytest.mark.slow
def test_three_planes_show_the_volume_at_the_crosshair(page, made):
    truth = made[1].astype(int)
    restored = restored_of(truth)
    choose(page, left="truth", right="restored", overlay="", cut=50, z=9, y=5, x=20)
    cuts = {"xy": lambda v: v[9], "xz": lambda v: v[:, 5], "yz": lambda v: v[:, :, 20].T}
    for plane, cut_along in cuts.items():
        half = cut_along(truth).shape[1] / 2
        left = np.arange(cut_along(truth).shape[1]) < half
        expected = np.where(left, cut_along(truth), cut_along(restored))
        shown = canvas(page, plane).astype(int)
        assert np.abs(shown - gray(expected, truth)).max() <= 1, plane  # canvases cut off, numpy rounds
    assert page.messages == []


@pytest.mark.parametrize("name", ["input", "linear", "cubic"])
def test_browser_interpolation_matches_the_baselines(page, made, name):
    truth = made[1].astype(int)
    kind = "nearest" if name == "input" else name
    expected = interpolate(made[1][::4], SliceGrid(6, Fraction(4)), range(21), kind)
    choose(page, left=name, right="truth", overlay="", cut=100, z=6, y=5, x=20)
    for plane, cut_along in (("xy", expected[6]), ("xz", expected[:, 5])):
        shown = canvas(page, plane).astype(int)
        one = 255 / np.ptp(truth)  # halves are rounded up in the browser, and to even elsewhere
        assert np.abs(shown - gray(cut_along.astype(int), truth)).max() <= one + 1, plane
    assert page.messages == []


def test_boundary_moves_by_keyboard_and_by_pointer(page):
    choose(page, left="input", right="restored", overlay="", z=6)
    page.locator(".cut").focus()
    page.keyboard.press("End")
    all_left = canvas(page)
    page.keyboard.press("Home")
    assert page.locator(".cut").input_value() == "0"
    all_right = canvas(page)
    assert (all_left != all_right).any()
    choose(page, cut=50)
    box = page.locator(".plane.xy").bounding_box()
    page.mouse.move(box["x"] + box["width"] / 2, box["y"] + 40)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] / 4, box["y"] + 40)
    page.mouse.up()
    assert 20 <= int(page.locator(".cut").input_value()) <= 30
    mixed, middle = canvas(page), all_left.shape[1] // 2
    np.testing.assert_array_equal(mixed[:, middle + 8 :], all_right[:, middle + 8 :])
    assert (mixed != all_right).any()
    assert page.messages == []


def test_scrubber_changes_the_slice(page):
    choose(page, right="restored", overlay="", cut=0, z=5)
    before, text = canvas(page), page.locator("output").inner_text()
    page.locator(".controls .z").focus()
    page.keyboard.press("ArrowRight")
    assert (canvas(page) != before).any()
    assert page.locator("output").inner_text() != text
    page.keyboard.press("Home")
    canvas(page)
    assert page.locator("output").inner_text().startswith("z = 0 nm, real slice")
    assert "z = 0 nm, real slice" in page.locator(".plane.xy canvas").get_attribute("aria-label")
    assert page.messages == []


def test_click_in_one_plane_moves_the_others(page):
    choose(page, left="restored", overlay="", cut=0, z=3, y=3, x=3)
    before = canvas(page, "yz")
    box = page.locator(".plane.xy").bounding_box()
    page.mouse.click(box["x"] + box["width"] * 0.75, box["y"] + box["height"] * 0.5)
    assert (canvas(page, "yz") != before).any()
    assert [page.locator(f".controls .{axis}").input_value() for axis in "zyx"] == ["3", "24", "48"]
    assert page.messages == []


@pytest.mark.slow
def test_overlay_draws_differences_at_its_scale(page, made):
    truth = made[1].astype(int)
    choose(page, left="linear", right="restored", overlay="", cut=0, z=9)
    plain = canvas(page).astype(int)
    choose(page, overlay="truth")
    drawn = canvas(page).astype(int)
    white = json.loads(page.locator(".viewer script").inner_text())["white"]
    expected = plain + (np.array([255, 140, 0]) - plain) * (1 / white)  # one intensity too bright everywhere
    assert np.abs(drawn - expected).max() <= 1
    assert page.locator(".legend").is_visible()
    assert f"+{white:g} or more" in page.locator(".legend").inner_text()
    choose(page, right="truth")
    assert np.abs(canvas(page).astype(int) - gray(truth[9], truth)).max() <= 1, "the truth has no difference"
    choose(page, overlay="")
    assert not page.locator(".legend").is_visible()
    assert page.messages == []


@pytest.mark.parametrize("width", [320, 800])
def test_report_fits_a_phone_screen(made, page, width):
    page.set_viewport_size({"width": width, "height": 800})
    try:
        assert page.evaluate("document.documentElement.scrollWidth") == width
    finally:
        page.set_viewport_size({"width": 390, "height": 800})


@pytest.mark.slow
def test_all_controls_work_by_keyboard(page):
    """Tab visits them in page order; the arrow keys change each, and the image with it."""
    choose(page, left="linear", right="flow", overlay="", cut=50, z=11, y=5, x=20)
    controls = page.locator(".controls input, .controls select")
    controls.first.focus()
    for number in range(controls.count()):
        control = controls.nth(number)
        assert control.evaluate("node => node === document.activeElement"), number
        assert control.evaluate("node => node.labels[0].textContent.trim()"), "it has a name"
        before, value = screenshot(page), control.input_value()
        page.keyboard.press("ArrowDown")
        assert control.input_value() != value
        canvas(page)
        assert (screenshot(page) != before).any(), control.get_attribute("class")
        page.keyboard.press("Tab")
    assert page.messages == []


def test_printed_report_takes_a_few_pages_with_still_images(page):
    pages = len(re.findall(rb"/Type\s*/Page\b", page.pdf(prefer_css_page_size=True)))
    assert pages <= 4
    page.emulate_media(media="print")
    assert not page.locator(".viewer").first.is_visible()
    page.evaluate("dispatchEvent(new Event('beforeprint'))")
    assert page.locator(".panels img").first.is_visible()
    page.evaluate("dispatchEvent(new Event('afterprint'))")
    page.emulate_media(media="screen")


def test_dark_mode_leaves_images_unchanged(page):
    picture = canvas(page)
    page.emulate_media(color_scheme="dark")
    color = page.evaluate("getComputedStyle(document.body).backgroundColor")
    assert max(int(v) for v in re.findall(r"\d+", color)) < 64
    np.testing.assert_array_equal(canvas(page), picture)


@pytest.fixture(scope="module")
def trust_page(browser, calibrated):
    with opened(browser, calibrated / "report.html") as page:
        page.evaluate("document.querySelectorAll('.restoration, .part').forEach((part) => part.open = true)")
        page.locator(".viewer").first.scroll_into_view_if_needed()  # its start moves what lies below it
        page.locator('#specimen-1 .viewer[aria-busy="false"]').wait_for()
        yield page


def test_curves_and_table_are_drawn_and_fit_a_phone(trust_page):
    first = trust_page.locator("#specimen-1")
    curves = first.locator(".trust polyline")
    assert curves.count() == 3 + 2
    boxes = [curves.nth(i).bounding_box() for i in range(5)]
    assert all(box["width"] > 50 and box["height"] > 20 for box in boxes)
    label = first.locator(".trust svg").first.get_attribute("aria-label")
    assert "Gaussian" in label and "calibrated" in label and "promised" in label
    table = first.locator("table.coverage")
    assert table.locator("tbody tr").first.inner_text().split()[-1] == "no"
    assert table.locator("tbody tr").count() > 8
    assert trust_page.locator("#specimen-2 table.coverage").count() == 0
    assert trust_page.locator("#specimen-2 .trust polyline").count() == 2 + 2, "it is not calibrated"
    assert trust_page.evaluate("document.documentElement.scrollWidth") == 390
    assert trust_page.messages == []


def color_of(page, name: str) -> np.ndarray:
    """Return a colour of the page, RGB."""
    text = page.evaluate(f"getComputedStyle(document.documentElement).getPropertyValue('{name}')").strip()
    return np.array([int(text[i : i + 2], 16) for i in (1, 3, 5)])


@pytest.mark.parametrize("scheme", [pytest.param("light", marks=pytest.mark.exhaustive), "dark"])
def test_curves_are_drawn_at_their_values(calibrated, trust_page, scheme):
    """The screenshot shows the calibrated curve in its colour at every point of the diagram."""
    trust_page.emulate_media(color_scheme=scheme)
    trust = json.loads((calibrated / "report.json").read_text())["evaluations"][0]["trust"]
    expected = [(100 * r["nominal"], 100 * r["calibrated"]) for r in trust["diagram"] if "calibrated" in r]
    drawn = trust_page.locator("#specimen-1 .trust svg").first
    place = """(svg, [x, y]) => {
        const at = new DOMPoint(x, y).matrixTransform(svg.getScreenCTM()), box = svg.getBoundingClientRect();
        return [at.x - box.x, at.y - box.y];
    }"""
    ticks = drawn.locator("text[text-anchor=end][x='-6']")
    scale = ticks.evaluate_all("ticks => ticks.map(tick => [+tick.textContent, tick.getAttribute('y') - 3])")
    (low, bottom), (high, top) = scale[0], scale[-1]
    last = 100 * max(row["nominal"] for row in trust["diagram"])
    picture, accent, paper = shot(drawn), color_of(trust_page, "--accent"), color_of(trust_page, "--paper")
    for x, y in expected:
        at = [300 * x / last, bottom + (y - low) * (top - bottom) / (high - low)]
        column, row = (round(v) for v in drawn.evaluate(place, at))
        near = picture[row - 3 : row + 4, column - 3 : column + 4]  # other curves may cross there
        assert np.abs(near - accent).sum(axis=-1).min() < 60, (x, y)
    assert np.abs(picture - paper).sum(axis=-1).max() > 200, "text is readable on it"
    assert (np.abs(picture - paper).sum(axis=-1) < 10).mean() > 0.8, "and most of it is paper"
    trust_page.emulate_media(color_scheme="light")


@pytest.mark.slow
def test_all_images_load_and_have_alt_text(trust_page):
    code = """nodes => nodes.map(node => [
        node.alt || (node.role === 'img' && node.getAttribute('aria-label')),
        node.naturalWidth ?? node.width?.baseVal?.value ?? node.width,
    ])"""
    pictures = trust_page.locator("img, canvas, svg").evaluate_all(code)
    assert len(pictures) > 20
    for words, width in pictures:
        assert words and len(words) > 5 and width > 0
    assert trust_page.messages == []


def test_first_table_fits_a_phone_and_gives_each_verdict(trust_page):
    rows = trust_page.locator("table.overview tbody tr")
    assert rows.count() == 2 and "Better" in rows.first.inner_text()
    assert trust_page.evaluate("document.body.scrollWidth <= document.body.clientWidth")


@pytest.mark.slow
def test_table_of_all_metrics_shows_the_result_on_a_laptop(browser, made):
    with opened(browser, made[0] / "report.html", width=1280) as page:
        page.locator(".restoration > summary").click()
        page.get_by_text("All metrics").click()
        table = page.get_by_role("region", name="All metrics")
        assert table.evaluate("element => element.scrollWidth <= element.clientWidth")
