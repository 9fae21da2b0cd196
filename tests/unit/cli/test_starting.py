"""Imports of the stages: those without a network start without torch, and none imports unused packages.

Each stage runs as in the workflow, on a toy volume. A stage shares its process only with earlier ones that
may import no more than it does.
"""

import json
import re
import subprocess
import sys
from typing import Any

import pytest
import tifffile
from helpers import ROOT

from emdiffuse.config import Config

RUN = """
import json, sys
from pathlib import Path
from emdiffuse.cli import app
result = {}
for stage, *arguments in json.loads(sys.argv[1]):
    app(["--threads", "1", stage, *arguments], standalone_mode=False)
    loaded = sorted({name.partition(".")[0] for name in sys.modules})
    peak = Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]
    result[stage] = loaded, int(peak) / 1024
Path("loaded.json").write_text(json.dumps(result))
"""
HEAVY = {
    "cv2", "dask", "matplotlib", "ome_zarr", "pandas", "scipy", "skimage", "snakemake", "submitit",
    "tensorboard", "torch", "torchvision", "zarr",
}  # fmt: skip
USED: dict[str, set[str]] = {
    "acquire": {"cv2", "scipy"},  # it compares neighbouring slices
    "register": {"cv2", "matplotlib", "scipy"},  # it measures and draws every dataset's alignment
    "keep-every": {"cv2"},  # for the record of its slices
    "patches": set(),
    "plan": set(),
    "restore": {"torch"},
    "enhance": {"cv2", "torch"},
    "stitch": set(),
    "pyramid": set(),
    "verify": set(),
    "progress": set(),
    "baselines": {"cv2", "scipy", "skimage"},
    "evaluate": {"cv2", "scipy", "skimage"},
    "report": {"cv2", "scipy", "skimage"},
}
LIGHT = [stage for stage, used in USED.items() if not used or stage in ("acquire", "keep-every")]


@pytest.fixture(scope="module")
def started(specimen, small_model, tmp_path_factory) -> dict[str, tuple[list[str], float]]:
    """The packages that each stage loaded, and its peak memory in MiB."""
    folder = tmp_path_factory.mktemp("chain")
    tifffile.imwrite(folder / "raw.tif", specimen[:25, :64, :64])
    size = {"z": 10, "y": 10, "x": 10}
    tiling = {"tile": 64, "halo": 8, "blend": 8}
    config: dict[str, Any] = {
        "datasets": {
            "whole": {"source": "raw.tif", "voxel_size": size},
            "thin": {"keep_every": {"dataset": "whole", "factor": 6}},
        },
        "models": {"small": {"task": "vemdiffuse-i", "weights": str(small_model)}},
        "restorations": [{"dataset": "thin", "model": "small", "sampler": {"steps": 1}, "tiling": tiling}],
    }
    dataset = json.dumps(config["datasets"]["whole"])
    learned = {"task": "vemdiffuse-i", "datasets": ["whole"], "factor": 3, "patches": {"size": 32}}
    acquired, registered = "results/acquired/{}.ome.zarr", "results/registered/{}.ome.zarr"
    whole, thin = registered.format("whole"), registered.format("thin")
    place = "results/restored/thin/small"
    restoration = Config.model_validate(config).restorations[0].canonical()
    tifffile.imwrite(folder / "scan.tif", specimen[0, :64, :64])
    plan = f"{place}/plan.json"

    def register(name: str) -> list[str]:
        quality = (f"results/registered/{name}.quality.json", f"results/registered/{name}.quality.png")
        return ["register", acquired.format(name), registered.format(name), *quality, "--settings", "{}"]

    def run(*commands: list[str]) -> dict[str, tuple[list[str], float]]:
        command = [sys.executable, "-c", RUN, json.dumps(commands)]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return json.loads((folder / "loaded.json").read_text())

    result = run(["acquire", "whole", acquired.format("whole"), "--settings", dataset])
    result |= run(
        ["keep-every", acquired.format("whole"), "6", "thin", acquired.format("thin")],
        register("whole"),
        register("thin"),
    )
    result |= run(
        ["patches", whole, "--out", "results/patches.zarr", "--settings", json.dumps(learned)],
        ["plan", thin, str(small_model), plan, "--settings", restoration],
        ["restore", plan, "--device", "cpu"],
        ["enhance", "scan.tif"],
    )
    result |= run(
        ["stitch", plan],
        ["pyramid", plan],
        ["verify", plan],
        ["progress", "results"],
        ["baselines", thin, whole, "results/baselines.json", "--task", "vemdiffuse-i"],
        ["evaluate", f"{place}/restored.ome.zarr", thin, whole, "results/evaluation/thin/small.json"],
        ["report", "results", "experiments", "results/report.html", "--settings", json.dumps(config)],
    )
    return result


@pytest.mark.parametrize("stage", USED)
@pytest.mark.slow
def test_stage_imports_only_what_it_uses(started, stage):
    assert HEAVY.intersection(started[stage][0]) <= USED[stage]


@pytest.mark.parametrize("stage", LIGHT)
@pytest.mark.slow
def test_stage_without_a_network_uses_little_memory(started, stage):
    assert started[stage][1] < 200


@pytest.mark.slow
def test_workflow_loads_without_heavy_libraries():
    """Every job of the workflow reads it, so its rules import only light parts of the package."""
    rules = "".join(path.read_text() for path in (ROOT / "workflow").rglob("*.smk"))
    imports = re.findall(r"^from emdiffuse.*", rules, re.MULTILINE)
    assert len(imports) > 5
    start = "import sys, snakemake.api; loaded = set(sys.modules)"
    show = "print(*{name.partition('.')[0] for name in set(sys.modules) - loaded})"
    command = [sys.executable, "-c", "\n".join([start, *imports, show])]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert not set(done.stdout.split()) & HEAVY - {"snakemake"}


@pytest.mark.slow
def test_command_line_loads_no_numerical_library():
    """Otherwise `--threads` would come too late."""
    script = "import sys, emdiffuse.cli; sys.exit('numpy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script]).returncode == 0
