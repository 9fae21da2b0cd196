"""The version of the package, and the digest that tells its builds apart."""

import pytest

from emdiffuse.version import build_digest, find_version

FILES = ("__init__.py", "models/weights/a/model.safetensors", "models/weights/a/model.json", "templates/a.j2")


def write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


@pytest.fixture
def package(tmp_path):
    """A package as pip installs it."""
    for name in FILES:
        write(tmp_path / "emdiffuse" / name, name)
    write(tmp_path / "emdiffuse-1.7.0.dist-info/METADATA", "Name: emdiffuse\nVersion: 1.7.0\n")
    return tmp_path / "emdiffuse"


def test_clone_has_the_version_of_its_source_and_not_of_its_last_installation(package):
    write(package.parent / "pyproject.toml", '[project]\nname = "emdiffuse"\nversion = "1.8.0"\n')
    assert find_version(package) == "1.8.0"


def test_installation_inside_another_project_has_its_own_version(package):
    write(package.parent / "pyproject.toml", '[project]\nname = "other"\nversion = "9.0"\n')
    assert find_version(package) == "1.7.0"


def test_bare_copy_does_not_take_the_version_of_another_installation(tmp_path):
    assert find_version(tmp_path / "emdiffuse") == "0+unknown"


@pytest.mark.parametrize("name", [*FILES, "added.py"])
def test_digest_follows_the_code_and_the_models(package, name):
    before = build_digest(package)
    write(package / name, "changed")
    assert build_digest(package) != before


def test_digest_ignores_files_that_no_job_reads(package):
    before = build_digest(package)
    for name in ("__pycache__/a.pyc", "a.py~", "._a.py", ".ipynb_checkpoints/a.py", "workflow/a.py"):
        write(package / name, "stray")
    assert build_digest(package) == before
