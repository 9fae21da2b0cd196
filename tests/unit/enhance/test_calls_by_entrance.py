"""The usual mistakes, made through each entrance: the advice must lead to the volume that was asked for."""

import logging
import re
import shlex
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import tifffile
from project_stages import run_stages
from scipy.ndimage import zoom
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.runtime.errors import EmdiffuseError

pytestmark = pytest.mark.slow

FACTOR = 4
SIZE = {"voxel_size": "40,10,10"}
MAX_CORRECTIONS = 2


def save(values, size=None, axes="ZYX", name="a.tif"):
    """Write a stack for ImageJ, with a voxel size (z, y, x) in nanometers."""
    z, y, x = size or (None, 1, 1)
    calibration = {"unit": "nm", "spacing": z} if size else {}
    Path(name).parent.mkdir(exist_ok=True)
    metadata = {"axes": axes, **calibration}
    tifffile.imwrite(name, values, imagej=True, resolution=(1 / x, 1 / y), metadata=metadata)
    return name


def save_slices(values, numbers):
    for number, image in zip(numbers, values, strict=True):
        save(image, axes="YX", name=f"a/s_{number}.tif")
    return "a"


def enlarged(values):
    """Return slices with pixels of 1.67 nm, which are 24 pixels apart."""
    return values[:3, :16, :16].repeat(6, 1).repeat(6, 2)


class Mistake(NamedTuple):
    """How the slices are saved, what is typed, and the pixel size at which the advice arrives."""

    save: object
    settings: dict = {}  # noqa: RUF012
    pixel: float = 10


MISTAKES = {
    "Set Scale": Mistake(lambda v: save(v, (10, 10, 10))),
    "Set Scale, and the true size": Mistake(lambda v: save(v, (10, 10, 10)), SIZE),
    "Set Scale, and the true factor": Mistake(lambda v: save(v, (10, 10, 10)), {"factor": 4}),
    "one number as the size": Mistake(save, {"voxel_size": "10"}),
    "no size": Mistake(save),
    "size as x, y, z": Mistake(save, {"voxel_size": "10,10,40"}),
    "size in micrometers": Mistake(save, {"voxel_size": "0.04,0.01,0.01"}),
    "slices as channels": Mistake(lambda v: save(v, (40, 10, 10), "CYX")),
    "slices as time points": Mistake(lambda v: save(v, axes="TYX"), SIZE),
    "two detectors": Mistake(lambda v: save(np.stack([v, 255 - v], 1), (40, 10, 10), "ZCYX")),
    "resliced from the top": Mistake(lambda v: save(v.swapaxes(0, 1), (10, 40, 10))),
    "resliced from the side": Mistake(lambda v: save(v.swapaxes(0, 2), (10, 10, 40))),
    "resliced into files": Mistake(
        lambda v: save_slices(v.swapaxes(0, 1), range(v.shape[1])), {"voxel_size": "10,40,10"}
    ),
    "a lost file": Mistake(lambda v: save_slices(np.delete(v, 4, 0), [0, 1, 2, 3, 5, 6]), SIZE),
    "fine pixels": Mistake(lambda v: save(enlarged(v), (40, 10 / 6, 10 / 6)), pixel=10 / 3),
    "fine pixels, typed": Mistake(lambda v: save(enlarged(v)), {"voxel_size": "40,1.66667,1.66667"}, 10 / 3),
}


def run(words):
    """Run a command, and return its warnings; a refusal is raised."""
    output = CliRunner().invoke(app, words, catch_exceptions=False).output
    return "\n".join(line for line in output.splitlines() if " WARNING " in line)


def completed(advice):
    """Return the corrected call in a message, with the values that only the user knows."""
    advice = advice.replace("` in a shell, and then `", " && ")
    advice = advice.replace("SPACING", "40").replace("HEIGHT", "10").replace("WIDTH", "10")
    call = re.search(r"`(emdiffuse(?: (?:enhance|init|export) \w|\.restore).*?)`", advice)
    return call and call[1]


def follow(call, attempt):
    """Make a call and then each corrected one, until there is no more advice; return the last."""
    for _ in range(MAX_CORRECTIONS + 1):
        try:
            advice = attempt(call)
        except EmdiffuseError as refusal:
            advice = str(refusal)
            assert completed(advice), advice
        if not completed(advice):
            return call
        call = completed(advice)
    pytest.fail(f"the advice does not end: {advice}")


def attempt_in_shell(line):
    *preparations, words = (shlex.split(command)[1:] for command in line.split(" && "))
    for preparation in preparations:
        run(preparation)
    return run(words)


def written_path(line, position):
    return Path(shlex.split(line.rpartition(" && ")[2])[position])


def options(settings):
    return " ".join(f"--{key.replace('_', '-')} {value}" for key, value in settings.items())


def through_enhance(source, settings, caplog):
    line = follow(f"emdiffuse enhance {source} out.tif {options(settings)}", attempt_in_shell)
    return emdiffuse.open(written_path(line, 3))


def through_init(source, settings, caplog):
    line = follow(f"emdiffuse init run --yes --raw {source} {options(settings)}", attempt_in_shell)
    return emdiffuse.open(run_stages(written_path(line, 2)))


def through_python(source, settings, caplog):
    results = []

    def attempt(line):
        caplog.clear()
        export, _, call = line.rpartition(" && ")
        if export:
            run(shlex.split(export)[1:])
        results.append(eval(call))
        return "\n".join(record.getMessage() for record in caplog.records if record.levelno > logging.INFO)

    keywords = ", ".join(f"{key}={value!r}" for key, value in settings.items())
    follow(f"emdiffuse.restore({source!r}, {keywords})", attempt)
    return results[-1]


@pytest.mark.each_value_once
@pytest.mark.parametrize("entrance", [through_enhance, through_init, through_python])
@pytest.mark.parametrize("name", MISTAKES)
def test_advice_leads_to_a_volume_that_beats_interpolation(
    name, entrance, specimen, tmp_path, monkeypatch, caplog
):
    monkeypatch.chdir(tmp_path)
    mistake = MISTAKES[name]
    truth = specimen[: 7 * FACTOR, 40:96, 40:96].astype(float)
    slices = np.rint(truth.reshape(7, FACTOR, 56, 56).mean(1)).astype(np.uint8)

    result = entrance(mistake.save(slices), {"instrument": "sbf-sem", **mistake.settings}, caplog)

    assert result.voxel_size == pytest.approx((mistake.pixel,) * 3, rel=1e-4)
    values = np.asarray(result, float)
    if name == "a lost file":
        slices[4] = slices[3] / 2 + slices[5] / 2
    if mistake.pixel < 10:
        slices = slices[:3, :16, :16]
        truth = truth[: 3 * FACTOR, :16, :16]
        values = values.reshape(-1, 3, 16, 3, 16, 3).mean((1, 3, 5))
    linear = zoom(slices / 1, (FACTOR, 1, 1), order=1, mode="nearest", grid_mode=True)
    assert np.mean((values - truth) ** 2) < np.mean((linear - truth) ** 2)
