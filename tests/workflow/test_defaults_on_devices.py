"""Whatever `init` writes, and whatever `adapt` chooses, runs on every device up to a restored image.

The commands and the rules are the real ones, and the networks are the shipped ones. Only the hardware is
simulated, and only the amount of training is lowered. So a new default enters these tests by itself.
"""

import json
import os
import signal
import subprocess
import time
from itertools import cycle
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
import torch
import yaml
from forking import forked_commands
from helpers import ROOT

import emdiffuse
from emdiffuse.config import layout, read_config
from emdiffuse.config.tasks import TASKS
from emdiffuse.models.description import training_sources
from emdiffuse.models.unfinished import ADAPTATION_FILE
from emdiffuse.project.completion import complete_config
from emdiffuse.runtime.files.work_folders import work_folder

DEVICES = {"A100": "cuda", "T4": "cuda", "M2": "mps", "bfloat16": "cpu"}
"""The simulated hardware, and its type of device. It trains in bfloat16, float16, float32 and bfloat16."""
SECTIONS = "--raw ../sections.tif --voxel-size 30,10,10 --instrument serial-sections"
ISOTROPIC = "--raw ../isotropic.tif --voxel-size 10,10,10 --instrument fib-sem"
NOISY_IMAGES = "--raw ../noisy.tif --images --voxel-size 10,10,10"
TRAINING_DATA = {
    "emdiffuse-n": "--raw ../pairs --voxel-size 10,10,10",
    "emdiffuse-r": "--raw ../clean.tif --images --voxel-size 10,10,10 --task emdiffuse-r",
    "vemdiffuse-i": f"{SECTIONS} {ISOTROPIC}",
    "vemdiffuse-a": SECTIONS,
}
PROJECTS = {
    **{f"{task} trained": f"{TRAINING_DATA[task]} --train" for task in TASKS},
    "emdiffuse-n shipped": NOISY_IMAGES,
    "emdiffuse-r shipped": f"{NOISY_IMAGES} --model emdiffuse-r",
    "vemdiffuse shipped": SECTIONS,
}
"""The options of `init`."""
ADAPTATIONS = {
    "clean slices": ("clean.tif --voxel-size 10,10,10", "--denoiser"),
    "sections": ("sections.tif --voxel-size 30,10,10", "--model"),
}
"""The input of `adapt`, and the option by which `enhance` takes its model."""
ALWAYS = ("vemdiffuse-i trained",)
"""What meets every device in every run: the loss of sections has a denoiser within the training step."""


def on_devices(names):
    """Pair each name with every device. Without `--exhaustive`, most of them meet only one, in turn."""
    return [
        pytest.param(name, device, marks=() if device == own or name in ALWAYS else pytest.mark.exhaustive)
        for name, own in zip(names, cycle(DEVICES))
        for device in DEVICES
    ]


@pytest.fixture(scope="module")
def forks(tmp_path_factory):
    script = ROOT / "tests/support/on_device.py"
    with forked_commands(tmp_path_factory.mktemp("commands"), script) as environment:
        yield environment


@pytest.fixture
def machine(forks, device, tmp_path, monkeypatch):
    """The environment of the commands on a `device`, in a working directory with the raw data."""
    if DEVICES[device] == "cuda" and not torch.backends.cuda.is_built():
        pytest.skip("a CUDA build of PyTorch is missing; simulated NVIDIA cards need one, but no GPU")
    monkeypatch.chdir(tmp_path)
    save_raw_data()
    return forks | {"TESTS_DEVICE": device}


def save_raw_data():
    tissue = simulated.tissue()
    clean = tissue[:24:6, :72, :72]
    noisy = simulated.with_noise(clean, 25)
    sections = tissue[:15, :96, :32].reshape(5, 3, 96, 32).mean(1).astype(np.uint8)
    files = {
        "clean": clean,
        "noisy": noisy,
        "isotropic": tissue[:40, :32, :32],
        "sections": simulated.with_noise(sections, 12),
        "stack": simulated.with_noise(tissue[:8, :64, :64], 25),
        **{f"pairs/clean/{number}": image for number, image in enumerate(clean)},
        **{f"pairs/noisy/{number}": image for number, image in enumerate(noisy)},
    }
    for name, values in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(f"{name}.tif", values, photometric="minisblack")


def run(command, environment):
    done = subprocess.run(command.split(), env=environment, capture_output=True, text=True)
    assert done.returncode == 0, (done.stdout + done.stderr)[-6000:]


def shorten(model):
    """Lower the amount of training in the settings of a model."""
    model["training"] |= {"steps": 3, "batch": 2}
    model.setdefault("patches", {})["limit"] = 8


def assert_trained_on(device, model):
    metrics = json.loads((model / "metrics.json").read_text())
    assert metrics["device"].startswith(DEVICES[device])
    assert np.isfinite(metrics["history"][-1]["loss"])


def assert_shows_tissue(result):
    """NaN, or a network that returns nothing, would give a flat or a saturated image."""
    voxels = np.asarray(emdiffuse.open(result))
    assert voxels.std() == pytest.approx(simulated.tissue().std(), rel=0.5)


@pytest.mark.parametrize(("name", "device"), on_devices(["mine"]))
def test_short_configuration_trains_restores_and_grows(machine, device, name):
    stack = {"source": "sections.tif", "instrument": "sbf-sem", "voxel_size": "30,10,10"}
    model = {"task": "emdiffuse-n", "datasets": ["dwell"], "training": {"steps": 3}}
    settings = {
        "datasets": {"liver": stack, "dwell": {"pairs": "pairs"}},
        "models": {name: model},
        "restorations": [{"dataset": "liver", "denoiser": name}],
    }
    command = f"snakemake --snakefile {ROOT}/workflow/Snakefile --configfile my.yaml --cores 1"
    command += " --set-scatter restore=1 stitch=1"
    Path("my.yaml").write_text(yaml.safe_dump(settings), encoding="utf-8")
    run(command, machine)
    metrics = layout.model(Path(), name) / "metrics.json"
    assert_trained_on(device, metrics.parent)
    finished = [metrics, layout.restored_store(layout.RESULTS, "liver", "restorer") / "zarr.json"]
    times = [file.stat().st_mtime_ns for file in finished]

    settings["datasets"]["cell"] = {"source": "stack.tif", "instrument": "fib-sem", "voxel_size": "10,10,10"}
    weaker = {"dataset": "liver", "denoiser": name, "name": "weaker", "sampler": {"strength": 0.5}}
    settings["restorations"].append(weaker)
    Path("my.yaml").write_text(yaml.safe_dump(settings), encoding="utf-8")
    run(command, machine)
    assert [file.stat().st_mtime_ns for file in finished] == times
    results = layout.find_restored_stores(Path())
    assert len(results) == 3
    for result in results:
        assert_shows_tissue(result)
    report = layout.report(layout.RESULTS).read_text(encoding="utf-8")
    assert json.loads(metrics.read_text(encoding="utf-8"))["verdict"] in report


@pytest.mark.parametrize(("project", "device"), on_devices(PROJECTS))
def test_project_of_init_runs(machine, device, project, monkeypatch):
    Path("lab").mkdir()
    monkeypatch.chdir("lab")
    run(f"emdiffuse init . --yes {PROJECTS[project]}", machine)
    settings = yaml.safe_load(Path("config.yaml").read_text(encoding="utf-8"))
    trained = {name: model for name, model in settings.get("models", {}).items() if "training" in model}
    for model in trained.values():
        shorten(model)
    Path("config.yaml").write_text(yaml.safe_dump(settings), encoding="utf-8")

    restorations = complete_config(read_config("config.yaml")).restorations
    results = [layout.restored_store(layout.RESULTS, item.dataset, item.label) for item in restorations]
    targets = " ".join(str(result / "zarr.json") for result in results)
    run(f"snakemake --profile profiles/local --cores 1 -- {targets}", machine)

    assert results
    assert bool(trained) == ("--train" in PROJECTS[project])
    for name in trained:
        assert_trained_on(device, layout.model(Path(), name))
    if project in ALWAYS:
        sources = training_sources(layout.model(Path(), "gaps"))
        assert any(file.path.endswith("sections.tif") for file in sources)
    for result in results:
        assert_shows_tissue(result)


@pytest.mark.parametrize(("data", "device"), on_devices(ADAPTATIONS))
def test_adapted_model_restores(machine, device, data):
    source, option = ADAPTATIONS[data]
    command = f"emdiffuse adapt {source} --out mine"

    # The batch of a GPU is too large for a simulated one. An interrupted call resumes with the recipe that it
    # has stored, so that can be shortened like a configuration.
    stored = work_folder(Path("mine"), "adapting") / ADAPTATION_FILE
    with subprocess.Popen(command.split(), env=machine, process_group=0) as first:
        while not stored.exists():
            assert first.poll() is None
            time.sleep(0.01)
        os.killpg(first.pid, signal.SIGKILL)
    state = json.loads(stored.read_text())
    shorten(state["recipe"])
    stored.write_text(json.dumps(state))
    run(command, machine)
    assert_trained_on(device, Path("mine"))

    run(f"emdiffuse enhance {source} restored.tif {option} mine", machine)
    assert_shows_tissue("restored.tif")
