"""Every default command, in a process of its own, gives on a real GPU what it gives on the CPU."""

import json
import shlex
import subprocess

import numpy as np
import pytest
import tifffile

import emdiffuse

pytestmark = pytest.mark.gpu

RESTORING = {
    "image": "enhance scan.tif {out}/result.tif",
    "16 bits": "enhance deep.tif {out}/result.tif",
    "enlarged": "enhance coarse.tif {out}/result.tif --model emdiffuse-r",
    "sample": "enhance scan.tif {out}/result.tif --texture 1",
    "block faces": "enhance sbf.tif {out}/result.tif --instrument sbf-sem",
    "sections": "enhance sbf.tif {out}/result.tif --instrument serial-sections",
    "stack": "enhance stack.tif {out}/result.tif --instrument fib-sem --voxel-size 10,10,10",
    "folder": "enhance incoming --out {out}",
    "watch": "watch incoming --out {out} --once --settle 0",
}
CHECKING = {"image": "check scan.tif", "block faces": "check sbf.tif --instrument sbf-sem"}


@pytest.fixture
def run(samples, specimen, tmp_path):
    """Return a function that runs a command on a device, in a folder with the inputs."""
    for name in ("scan.tif", "coarse.tif", "sbf.tif"):
        (tmp_path / name).symlink_to(samples / name)
    scan = tifffile.imread(samples / "scan.tif")
    (tmp_path / "incoming").mkdir()
    tifffile.imwrite(tmp_path / "incoming/result.tif", scan)
    tifffile.imwrite(tmp_path / "deep.tif", 16 * scan.astype(np.uint16) + 30_000)
    stack = np.random.default_rng(0).normal(specimen[:12], 20).clip(0, 255).astype(np.uint8)
    tifffile.imwrite(tmp_path / "stack.tif", stack, photometric="minisblack")

    def run(command, device):
        words = ["emdiffuse", *shlex.split(command), "--device", device]
        done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr

    return run


@pytest.mark.parametrize("name", RESTORING)
def test_result_is_within_a_grey_level_of_the_cpu(run, gpu, tmp_path, name):
    results = []
    for out, device in (("ours", gpu), ("theirs", "cpu")):
        (tmp_path / out).mkdir()
        run(RESTORING[name].format(out=out), device)
        (file,) = (tmp_path / out).rglob("result*.tif")
        results.append(np.asarray(emdiffuse.open(file), int))
    grey_level = 16 if name == "16 bits" else 1
    assert np.abs(results[0] - results[1]).max() <= grey_level


def assert_alike(ours, theirs):
    """Compare two JSON values, whose numbers may differ in their rounding."""
    if isinstance(ours, dict):
        assert ours.keys() == theirs.keys()
        for key in ours:
            assert_alike(ours[key], theirs[key])
    elif isinstance(ours, bool | float):
        assert ours == pytest.approx(theirs, rel=0.02, abs=0.02)


@pytest.mark.parametrize("name", CHECKING)
def test_check_gives_the_numbers_of_the_cpu(run, gpu, tmp_path, name):
    for out, device in (("ours", gpu), ("theirs", "cpu")):
        run(f"{CHECKING[name]} --out {out}.png --json {out}.json", device)
    assert_alike(*(json.loads((tmp_path / f"{out}.json").read_bytes()) for out in ("ours", "theirs")))


def test_doctor_finds_no_fault(run, gpu):
    run("doctor", gpu)


def test_model_is_adapted(run, gpu, tmp_path):
    run("adapt sbf.tif --out mine --minutes 0.1", gpu)
    metrics = json.loads((tmp_path / "mine/metrics.json").read_bytes())
    assert metrics["device"].startswith(gpu) and metrics["history"][-1]["step"] > 0
