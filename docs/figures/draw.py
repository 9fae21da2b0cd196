"""Draw the figures of the documentation with the shipped models.

    python docs/figures/draw.py sections long-stack image neighbours diffusion uncertainty
    python docs/figures/draw.py check report view napari

Each figure is written beside this file. Measured images of other people are never shown: the figures
use the files of `emdiffuse samples`, except for `sections`, `long-stack`, `diffusion` and `uncertainty`,
which show only what was computed from real data. For these, set EMDIFFUSE_DATA to the folder of
`config/pretrained/README.md`.
`report` needs the result of `make demo`. It and `view` need Chromium and Playwright, and `napari` needs a
screen, such as that of `xvfb-run`.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import PIL.Image
import tifffile
from matplotlib.figure import Figure
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, shift

import emdiffuse
from emdiffuse.acquisition.samples import write_samples
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.imaging.figures import display_range, draw_panel, draw_scale_bar
from emdiffuse.imaging.resampling import enlarge

HERE = Path(__file__).resolve().parent
DATA = Path(os.environ.get("EMDIFFUSE_DATA", "")).resolve()
BRAIN_PIXEL, SAMPLE_PIXEL = 3.3, 10.0
"""Nanometres."""
THICK_FACTOR, THICK_NOISE = 8, 0.4
"""The anisotropy of the slices that the README shows, and their noise relative to the contrast."""
THICK_CREDIT = (
    "Simulated slices of 80 nm with noise; z points down. "
    "Computed from Drosophila medulla of Janelia FlyEM (CC BY)."
)
MEDULLA_CREDIT = (
    "Simulated sections of 30 nm with jitter, flicker and noise; z points down. "
    "Computed from Drosophila medulla of Janelia FlyEM (CC BY)."
)
NEARBY = 8
"""Standard deviation, in pixels, of the neighbourhood that uncertainty and error are averaged over."""
Image = NDArray[np.floating]


def save(figure: Figure, name: str) -> None:
    """Write a figure as WebP, in which noisy tissue takes far less space than in a PNG."""
    figure.savefig(HERE / f"{name}.webp", pil_kwargs={"quality": 88})


def convert(picture: str) -> None:
    """Write a PNG of the working folder, such as a screenshot, as WebP."""
    with PIL.Image.open(picture) as image:
        image.convert("RGB").save(HERE / Path(picture).with_suffix(".webp"), quality=80, method=6)


def panels(rows: list[dict[str, Image]], pixel: float | None, maps: tuple[str, ...] = ()) -> Figure:
    """Return rows of labelled images with one contrast per row; the `maps` are in colour, with their own."""
    height, width = next(iter(rows[0].values())).shape
    size = (10, len(rows) * (10 / len(rows[0]) * height / width + 0.3))
    figure = Figure(figsize=size, dpi=120, layout="constrained")
    for axes, row in zip(figure.subplots(len(rows), len(rows[0]), squeeze=False), rows, strict=True):
        limits = display_range(np.stack([image for title, image in row.items() if title not in maps]))
        for axis, (title, image) in zip(axes, row.items(), strict=True):
            if title in maps:
                draw_panel(axis, image, title, display_range(image), cmap="magma")
            else:
                draw_panel(axis, image, title, limits)
            axis.title.set_fontsize(11)
        draw_scale_bar(axes[0], width, pixel)
    return figure


def closest_gaussian(image: Image, truth: Image) -> Image:
    """Return the Gaussian filter of an image or a volume that is closest to the truth."""
    smoothed = (gaussian_filter(image.astype(float), sigma) for sigma in np.arange(0.3, 2, 0.1))
    return min(smoothed, key=lambda result: np.square(result - truth).mean())


def typical_plane(difference: Image, axis: int) -> int:
    """Return the index along an axis of the plane whose mean squared difference is the median."""
    planes = np.moveaxis(difference, axis, 0)
    order = np.argsort(np.square(planes).mean(axis=(1, 2)))
    return int(order[len(order) // 2])


def draw_sections() -> None:
    """Draw a side view of noisy, thick slices as they were acquired, interpolated and restored.

    The slices are simulated from tissue that no model was trained on. The view shows the whole volume, in the
    plane in which the two methods differ by the median amount.
    """
    medulla = tifffile.imread(DATA / "more/medulla_validation_far_250.tif")[: 25 * THICK_FACTOR]
    slices = medulla.reshape(-1, THICK_FACTOR, *medulla.shape[1:]).mean(1, np.float32)
    slices += np.random.default_rng(0).normal(0, THICK_NOISE * medulla.std(), slices.shape)
    size = (THICK_FACTOR * SAMPLE_PIXEL, SAMPLE_PIXEL, SAMPLE_PIXEL)
    restored = emdiffuse.restore(slices, instrument="sbf-sem", voxel_size=size)
    cubic = interpolate(slices, restored.volume.plan.grid.z, range(restored.shape[0]), "cubic")
    result = np.asarray(restored, np.float32)

    y = typical_plane(result - cubic, axis=1)
    volumes = {
        "Acquisition": slices.repeat(THICK_FACTOR, 0),
        "Cubic interpolation": cubic,
        "emdiffuse": result,
    }
    figure = panels([{name: volume[:, y] for name, volume in volumes.items()}], SAMPLE_PIXEL)
    figure.set_figheight(figure.get_figheight() + 0.3)  # for the credit
    figure.supxlabel(THICK_CREDIT, fontsize=8)
    save(figure, "sections")


def long_stack() -> Image:
    """Return 400 displaced and noisy sections of medulla, which begin in resin."""
    random = np.random.default_rng(0)
    medulla = tifffile.imread(DATA / "more/medulla_validation_far_250.tif").astype(np.float32)
    tissue = np.pad(medulla, ((0, 1200 - len(medulla)), (0, 0), (0, 0)), "reflect")
    z, _, x = np.ogrid[:1200, :1, :250]
    resin = np.percentile(medulla, 95)
    specimen = np.where(z > 25 + 0.15 * x, tissue, resin)
    sections = []
    for section in specimen.reshape(400, 3, 250, 250).mean(1):
        displaced = shift(section, random.normal(0, 3, 2), mode="nearest")[13:-13, 13:-13]
        sections.append(displaced + random.normal(0, 4) + random.normal(0, 10, displaced.shape))
    return np.array(sections, np.float32)


def draw_long_stack() -> None:
    """Draw side views of both ends of a long stack, interpolated as it is and restored."""
    sections = long_stack()
    size = (3 * SAMPLE_PIXEL, SAMPLE_PIXEL, SAMPLE_PIXEL)
    linear = emdiffuse.restore(sections, "linear", voxel_size=size, thickness=1)
    restored = emdiffuse.restore(sections, instrument="serial-sections", voxel_size=size)
    rows = []
    for name, zs in (("First 45 sections", slice(0, 135)), ("Last 45 sections", slice(-135, None))):
        smoothed = gaussian_filter(linear[zs, 104:121], (0, 0.8, 0.8))[:, 8]
        rows.append({f"{name}, smoothed interpolation": smoothed, f"{name}, emdiffuse": restored[zs, 112]})
    figure = panels(rows, SAMPLE_PIXEL)
    figure.supxlabel(MEDULLA_CREDIT, fontsize=8)
    save(figure, "long-stack")


def draw_image() -> None:
    """Draw a fast scan and a coarse one beside their baseline, their restoration and the slow scan."""
    fast, coarse, slow = (tifffile.imread(f"{name}.tif") for name in ("scan", "coarse", "slow_scan"))
    denoising = {
        "Fast scan": fast,
        "Best Gaussian filter": closest_gaussian(fast, slow),
        "emdiffuse-n": emdiffuse.restore("scan.tif"),
        "Slow scan": slow,
    }
    enlarging = {
        "Coarse scan": coarse.repeat(2, 0).repeat(2, 1),
        "Cubic interpolation": enlarge(coarse[None].astype(np.float32), 2)[0],
        "emdiffuse-r": emdiffuse.restore("coarse.tif", "emdiffuse-r"),
        "Slow scan": slow,
    }
    rows = [{title: image[:112, :144] for title, image in row.items()} for row in (denoising, enlarging)]
    save(panels(rows, SAMPLE_PIXEL), "image")


def draw_neighbours() -> None:
    """Draw xy and xz sections of a noisy volume, denoised slice by slice and as a volume."""
    truth = tifffile.imread("fib.tif")[:56, :96, :112].astype(float)
    noise = gaussian_filter(np.random.default_rng(0).standard_normal(truth.shape), (0, 0, 0.65))
    noisy = truth + 30 * noise / noise.std()
    volumes = {
        "Noisy": noisy,
        "Slice by slice": np.asarray(emdiffuse.restore(noisy, neighbours=False)),
        "As a volume": np.asarray(emdiffuse.restore(noisy)),
        "Truth": truth,
    }
    top = {f"{name}, xy": volume[28, 20:76] for name, volume in volumes.items()}
    side = {f"{name}, xz": volume[:, 48] for name, volume in volumes.items()}
    save(panels([top, side], SAMPLE_PIXEL), "neighbours")


def draw_diffusion() -> None:
    """Draw the three results for two fields of a fast scan, on which no model was trained."""
    mosaic = tifffile.imread(DATA / "brain_noisy_mosaic_1600_uint16.tif")
    rows = []
    for scan in (mosaic[:256, 896:1152], mosaic[896:1152, :256]):
        results = {
            "Fast scan, lightly smoothed": gaussian_filter(scan, 0.7),
            "Mean (the default)": emdiffuse.restore(scan),
            "--sharpen 0.3": emdiffuse.restore(scan, sharpen=0.3),
            "--texture 1 (a sample)": emdiffuse.restore(scan, texture=1),
        }
        rows.append({title: np.asarray(image, float) for title, image in results.items()})
    figure = panels(rows, BRAIN_PIXEL)
    figure.supxlabel("Mouse brain, SEM. Computed from data of Lu et al. 2024 (MIT).", fontsize=8)
    save(figure, "diffusion")


def draw_uncertainty() -> None:
    """Draw a restored crop, its uncertainty, and uncertainty and error averaged over neighbourhoods."""
    crop = np.s_[528:, 384:624]  # no model was trained on these rows
    fast, slow = (tifffile.imread(DATA / f"brain22_level07_{role}.tif")[crop] for role in ("input", "gt"))
    restored = emdiffuse.restore(fast, uncertainty=True)
    mean, spread = np.asarray(restored, float), np.asarray(restored.uncertainty, float)
    maps = {
        "Uncertainty": spread,
        "Uncertainty, nearby": np.sqrt(gaussian_filter(np.square(spread), NEARBY)),
        "Error, nearby": np.sqrt(gaussian_filter(np.square(mean - slow), NEARBY)),
    }
    save(panels([{"Restored": mean, **maps}], BRAIN_PIXEL, tuple(maps)), "uncertainty")


def draw_check() -> None:
    """Save the pictures that `check` makes of a fast scan and of thick slices."""
    emdiffuse.check("scan.tif").save("check.png")
    emdiffuse.check("sbf.tif", instrument="sbf-sem").save("check-volume.png")
    for name in ("check.png", "check-volume.png"):
        convert(name)


def draw_report() -> None:
    """Take a screenshot of the top of the demo's report, without the pictures of other people's data."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        page = browser.new_page(viewport={"width": 1280, "height": 862})
        page.goto((HERE.parents[1] / "results" / "report.html").as_uri())
        of_islet = page.locator(".overview tr, .overview + .note", has_text="islet")
        of_islet.evaluate_all("parts => parts.forEach(part => part.remove())")
        page.screenshot(path="report.png")
    convert("report.png")


def draw_view() -> None:
    """Take a screenshot of the viewer in a browser."""
    from playwright.sync_api import sync_playwright

    command = ["emdiffuse", "view", "sbf.tif", "--instrument", "sbf-sem"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as viewer, sync_playwright() as driver:
        try:
            address = next(line for line in viewer.stdout if line.startswith("http"))
            flags = ["--no-sandbox", "--use-angle=swiftshader", "--enable-unsafe-swiftshader"]
            browser = driver.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
            page = browser.new_page(viewport={"width": 1100, "height": 700})
            page.set_default_timeout(300_000)
            page.goto(address.strip())
            page.get_by_text("What you see is restored").wait_for()
            page.wait_for_timeout(15_000)  # the restored chunks are still on their way
            page.screenshot(path="view.png")
        finally:
            viewer.terminate()
    convert("view.png")


def draw_napari() -> None:
    """Take a screenshot of the plugin, with the input and its restoration seen from the side."""
    import napari
    from qtpy.QtWidgets import QApplication

    from emdiffuse.napari.options import INSTRUMENTS

    viewer = napari.Viewer()
    viewer.window.resize(1400, 760)
    viewer.open("sbf.tif", plugin="emdiffuse")
    _, widget = viewer.window.add_plugin_dock_widget("emdiffuse", "Restore")
    widget.options.instruments.setCurrentIndex(list(INSTRUMENTS.values()).index("sbf-sem"))
    widget.restore()
    widget.side_view.click()
    viewer.dims.set_point(1, 920)
    for layer in viewer.layers:
        layer.visible = True
    viewer.grid.enabled, viewer.grid.shape, viewer.scale_bar.visible = True, (2, 1), True
    viewer.reset_view()
    settled = time.monotonic() + 10
    while time.monotonic() < settled or "What you see is restored" not in widget.state.text():
        QApplication.processEvents()
        time.sleep(0.1)
    viewer.screenshot("napari.png", canvas_only=False, flash=False)
    viewer.close()
    convert("napari.png")


if __name__ == "__main__":
    figures = {
        "sections": draw_sections,
        "long-stack": draw_long_stack,
        "image": draw_image,
        "neighbours": draw_neighbours,
        "diffusion": draw_diffusion,
        "uncertainty": draw_uncertainty,
        "check": draw_check,
        "report": draw_report,
        "view": draw_view,
        "napari": draw_napari,
    }
    if not sys.argv[1:] or set(sys.argv[1:]) - set(figures):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        write_samples(Path())
        for name in sys.argv[1:]:
            figures[name]()
