"""What `init` proposes on a machine with GPUs."""

import numpy as np
import pytest
import tifffile
import yaml

from emdiffuse.models import devices
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.runtime import machine


@pytest.fixture
def project(tmp_path, specimen, monkeypatch):
    """Return a function that writes a project for the GPUs that the driver lists and PyTorch can use."""
    tifffile.imwrite(tmp_path / "block.tif", np.asarray(specimen[:18:3]))

    def write(listed, usable):
        monkeypatch.setattr(machine, "gpu_names", lambda: ["Quadro P4000"] * listed)
        monkeypatch.setattr(devices, "usable_gpus", lambda: list(range(usable)))
        folder = tmp_path / f"{usable}-of-{listed}"
        initialise(folder, InitOptions((str(tmp_path / "block.tif"),), ((30, 10, 10),), train=True))
        files = ("config.yaml", "profiles/local/profile.yaml")
        return [yaml.safe_load((folder / name).read_text()) for name in files]

    return write


@pytest.mark.slow
def test_gpu_does_not_change_what_is_delivered(project):
    (plain, _), (config, profile) = project(0, 0), project(3, 2)
    assert config["restorations"] == plain["restorations"]
    assert config["models"]["gaps"]["training"]["init_from"] == "vemdiffuse"
    assert profile["resources"]["gpu"] == 2
