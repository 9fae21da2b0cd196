"""Commands that read a name under which the microscope then saves other data; see `story.py` for the laws."""

import os
import tempfile
from pathlib import Path

import numpy as np
import tifffile
from life.machine import files_in, require
from life.stacks import tissue

SIZE = "--voxel-size 40,10,10"
WRITERS = {
    "enhance": "enhance scans/s_0.tif out/a.png",
    "series": "enhance scans --out out --neighbours",
    "volume": f"enhance scans out/a --model linear {SIZE}",
    "watch": "watch scans --out out --once --settle 0",
    "check": "check scans/s_0.tif --out out/a.png --json out/a.json",
    "export": "export scans out/a.h5",
    "align": f"align scans out/a.mrc --method shift {SIZE}",
    "pair": "align scans/s_0.tif scans/s_1.tif out/a.tif",
    "adapt": "adapt scans --out out/m --minutes 0.01",
}
"""Each command that turns raw files into outputs."""
KNOWN_BY_CHECKSUMS = ("check", "adapt")
"""The commands whose outputs have no voxels by which a new scan could be told from other tissue."""
SIDE = 96


def reuse_names(machine, home, name):
    """Repeat a command on a crop, on a new scan and on other tissue, and give it a raw file as its output."""
    folder = Path(tempfile.mkdtemp(dir=home))
    for subfolder in ("scans", "out"):
        (folder / subfolder).mkdir()
    command = f"emdiffuse {WRITERS[name]}"

    depth = 12 if name == "adapt" else 3

    def scan(first, noise):
        for z, image in enumerate(tissue(0, SIDE)[first : first + depth, :, :SIDE]):
            noisy = np.random.default_rng(z).normal(image, noise).clip(0, 255).astype(np.uint8)
            tifffile.imwrite(folder / f"scans/s_{z}.tif", noisy)
            os.utime(folder / f"scans/s_{z}.tif", (1000 * (first + noise),) * 2)

    def run(options=""):
        outcome = machine.call(f"{command} {options}", folder)
        require(outcome.code == 0, f"free: `{command} {options}` fails with {outcome.errors}")
        return {file.read_bytes(): file for file in files_in(folder / "out") if _is_result(file, name)}

    def require_kept(before, after, cause):
        lost = [file.name for content, file in before.items() if content not in after]
        require(not lost, f"spared: `{command}` replaces {lost} by {cause}")

    scan(0, noise=4)
    first = run()
    scan(0, noise=6)
    whole = run()
    has_no_copy = len(whole) == len(first) or name in KNOWN_BY_CHECKSUMS
    require(has_no_copy, f"free: `{command}` keeps a copy after a new scan")
    scan(30, noise=6)
    other = run()
    require_kept(whole, other, "other tissue")
    if name not in ("watch", "check", "pair", "adapt"):
        require_kept(other, run("--crop x=0:64"), "a crop")

    if name in ("enhance", "export", "align"):  # as after the shell has expanded *.tif
        raw = (folder / "scans/s_1.tif").read_bytes()
        outcome = machine.call(f"emdiffuse {name} scans/s_0.tif scans/s_1.tif", folder)
        require((folder / "scans/s_1.tif").read_bytes() == raw, f"kept: `{name}` replaces a raw file")
        require("--overwrite" not in outcome.output, f"helped: {outcome.errors} would displace a raw file")


def _is_result(file, command):
    """Return whether a file is neither hidden, nor the figure of an alignment."""
    return not file.name.startswith(".") and not (command == "align" and file.suffix == ".png")
