"""A numbered version of a shipped model never changes. Give other weights or settings a new number."""

import pytest

from emdiffuse.config.shipped import SHIPPED_FOLDER, SHIPPED_TASKS, model_folder, model_ref
from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.stores.provenance import file_sha256

VERSIONS = {
    "emdiffuse-n@10": ("4af334ed7bfef8a7", "2716012061f65ed7"),
    "emdiffuse-r@7": ("fe0a40d58df58f84", "968b1b3866d613e6"),
    "vemdiffuse@10": ("9993c3583765e614", "3d71545b8d065264"),
    "linear@1": ("100d85f9c25a8b8f", "164cca613d8cbf31"),
}
"""The beginning of the checksum of the weights, and of the hash of everything that can change a voxel."""
SHARED_NETWORKS = {
    "noise.safetensors": "63eed4e4f772285b",
    "refiner.safetensors": "228cb62e3681dc21",
    "student.safetensors": "341b53f407af87fe",
    "student_noise.safetensors": "e4587fdd03b8afe4",
}
"""The networks with which the denoisers use neighbouring slices."""


def test_every_version_is_recorded():
    assert VERSIONS.keys() == {f"{name}@{model_ref(name).version}" for name in SHIPPED_TASKS}


@pytest.mark.parametrize("version", VERSIONS)
def test_version_keeps_its_weights_and_settings(version):
    folder = model_folder(version)
    assert (weights_hash(folder)[:16], model_provenance(folder).hash[:16]) == VERSIONS[version]


def test_shared_networks_keep_their_weights():
    files = SHIPPED_FOLDER.glob("neighbours/*.safetensors")
    assert {file.name: file_sha256(file)[:16] for file in files} == SHARED_NETWORKS


def test_no_weights_are_shipped_twice():
    checksums = [file_sha256(file) for file in SHIPPED_FOLDER.glob("*/*.safetensors")]
    assert len(set(checksums)) == len(checksums)
