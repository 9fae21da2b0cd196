"""A numbered version of a shipped model never changes. Add a line here for a new version, and edit none."""

import pytest

from emdiffuse.config.shipped import SHIPPED_FOLDER, SHIPPED_TASKS, model_folder, version_names
from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.stores.provenance import file_sha256

VERSIONS = {
    "emdiffuse-n@1": ("c21302d12ab034e9", "57eaad3cb7b906a3"),
    "emdiffuse-n@2": ("b837619597916396", "6a35c5218b5abd66"),
    "emdiffuse-n@3": ("12434eb4f27f4657", "4e8b5a225b358252"),
    "emdiffuse-n@4": ("7872060f44ce05ee", "3dde106c08870baf"),
    "emdiffuse-n@5": ("7872060f44ce05ee", "ad9a956e88da70e6"),
    "emdiffuse-n@6": ("7872060f44ce05ee", "6b5bc3116c07a01e"),
    "emdiffuse-n@7": ("7b150f75ccaa93bf", "730c1e57c9291ab9"),
    "emdiffuse-n@8": ("7b150f75ccaa93bf", "0bc50fbbf2f577c7"),
    "emdiffuse-n@9": ("b71a337346997113", "a81a3d67e8c5a936"),
    "emdiffuse-n@10": ("4af334ed7bfef8a7", "2716012061f65ed7"),
    "emdiffuse-r@1": ("984a282c3654a0a1", "6ea184e2eac1359e"),
    "emdiffuse-r@2": ("565a88c69ebb0e8f", "36e546f9852d254a"),
    "emdiffuse-r@3": ("7ae0bcad02e16a08", "648bbb2c869de6e1"),
    "emdiffuse-r@4": ("77ebd7ac83a15da1", "13d19715a0be1a4a"),
    "emdiffuse-r@5": ("536610a5ba46155f", "07fc22c2fbc6097a"),
    "emdiffuse-r@6": ("bafc969929eba503", "2f4bc9ca1796a2ad"),
    "emdiffuse-r@7": ("fe0a40d58df58f84", "968b1b3866d613e6"),
    "vemdiffuse@1": ("339969db38f46dfb", "c2e18481187cc8c4"),
    "vemdiffuse@2": ("339969db38f46dfb", "7fd0eb875af1329d"),
    "vemdiffuse@3": ("308404acb89f53c2", "108ad4ed07aa6b24"),
    "vemdiffuse@4": ("308404acb89f53c2", "10996939a08797eb"),
    "vemdiffuse@5": ("dffc21ba856dea52", "78bc311f818b0858"),
    "vemdiffuse@6": ("dffc21ba856dea52", "d372e6c780302763"),
    "vemdiffuse@7": ("dffc21ba856dea52", "d11788ef126fde9d"),
    "vemdiffuse@8": ("f9fa99d9e0d608a3", "6729f63bf2661531"),
    "vemdiffuse@9": ("9993c3583765e614", "7482a08eb83c7947"),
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
    assert VERSIONS.keys() == {version for model in SHIPPED_TASKS for version in version_names(model)}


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
