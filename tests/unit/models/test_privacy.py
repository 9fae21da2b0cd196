"""A model that is passed on, and what is made with it, name no folder; a card that was edited is kept."""

import io
import json
import shutil
import sys
from pathlib import Path
from zipfile import ZipFile, is_zipfile

import pytest
import simulated
import torch
from helpers import raw_file
from learning import save_tiny_model

import emdiffuse
from emdiffuse.models import sharing
from emdiffuse.models.card import write_card
from emdiffuse.models.description import model_provenance, training_sources
from emdiffuse.models.importing import import_model, is_copy
from emdiffuse.stores.provenance import stage_provenance

FOLDER = "patient_4711"
PATHS = [f"/home/{FOLDER}/liver.tif", rf"D:\{FOLDER}\lung.tif", f"https://lab.org/{FOLDER}/gut.zarr?{FOLDER}"]
NOTE = "Trained at 1.5 kV, on sections of 0.1 µm.".encode()


@pytest.fixture
def earlier_model(tmp_path):
    """Return a model with the paths, the card and the picture that version 0.7.0 wrote."""
    folder = save_tiny_model(tmp_path / "earlier", "emdiffuse-n")
    raw = stage_provenance("raw", "liver.tif", {"sha256": "0" * 64})
    patches = stage_provenance("patches", FOLDER, {"size": 16}, stage_provenance("acquire", FOLDER, {}, raw))
    description = json.loads((folder / "model.json").read_text()) | {
        "sources": [raw_file(str(number)) | {"path": path} for number, path in enumerate(PATHS)],
        "training": {"init_from": f"/home/{FOLDER}/start"},
        "made": stage_provenance("train", "mine", {}, patches).as_json(),
    }
    (folder / "model.json").write_text(json.dumps(description))
    listed = "".join(f"\n* `{path}` (sha256 `0123…`)" for path in PATHS)
    warning = "The training wrote the file `batch.png` beside this card.\n\n    hf upload --exclude batch.png"
    card = f"---\nlibrary_name: emdiffuse\n---\n{listed}\n\n{warning}\n\n"
    (folder / "README.md").write_bytes(card.encode() + NOTE)
    (folder / "batch.png").write_bytes(FOLDER.encode())
    return folder


def unpacked(content):
    """Return some bytes, followed by those of all archives within them."""
    if not is_zipfile(io.BytesIO(content)):
        return content
    with ZipFile(io.BytesIO(content)) as archive:
        return content + b"".join(unpacked(archive.read(name)) for name in archive.namelist())


def everything_in(path):
    return b"".join(unpacked(file.read_bytes()) for file in (path, *path.rglob("*")) if file.is_file())


def test_written_model_names_files_without_their_folders_and_keeps_its_hash(earlier_model, tmp_path):
    copy = tmp_path / "copy"
    import_model(earlier_model, "emdiffuse-n", copy)
    content = everything_in(copy)
    assert FOLDER.encode() not in content and b"batch.png" not in content and NOTE in content
    assert [file.path for file in training_sources(copy)] == ["liver.tif", "lung.tif", "gut.zarr"]
    assert model_provenance(copy).hash == model_provenance(earlier_model).hash
    assert is_copy(copy, earlier_model), "or a project would import it and restore again in every run"


@pytest.mark.slow
@pytest.mark.parametrize("export", [sharing.export_torch, sharing.export_bioimageio])
def test_package_names_no_folder_of_the_data_or_of_the_installation(earlier_model, tmp_path, export):
    export(earlier_model, tmp_path / "package.zip")
    content = everything_in(tmp_path / "package.zip")
    installation = (Path(module.__file__).parent for module in (emdiffuse, torch))
    for private in (FOLDER, tmp_path, sys.prefix, *installation):
        assert str(private).encode() not in content


@pytest.mark.slow
def test_result_names_nothing_on_which_its_model_was_trained(earlier_model, tmp_path):
    result = tmp_path / "result.ome.zarr"
    emdiffuse.restore(simulated.tissue()[0, :64, :64], denoiser=earlier_model).save(result)
    content = everything_in(result)
    assert FOLDER.encode() not in content and b"liver" not in content
    assert raw_file("0")["sha256"].encode() in content, "an evaluation must recognise the training files"


def test_only_an_edited_card_is_kept_when_a_new_one_is_written(tmp_path):
    folder = save_tiny_model(tmp_path / "best", "emdiffuse-n")
    write_card(folder)
    write_card(save_tiny_model(folder, "emdiffuse-r"))
    assert len(list(tmp_path.rglob("*.md"))) == 1
    edited = (folder / "README.md").read_bytes() + NOTE
    (folder / "README.md").write_bytes(edited)
    write_card(folder)
    assert [file.read_bytes() for file in tmp_path.glob("*.md")] == [edited]


def test_card_of_an_earlier_version_is_kept_outside_the_model(earlier_model, tmp_path):
    folder = save_tiny_model(tmp_path / "experiment/best", "emdiffuse-n")
    shutil.copy(earlier_model / "README.md", folder)
    write_card(folder)
    assert NOTE in everything_in(folder.parent) and FOLDER.encode() not in everything_in(folder)


def test_importing_a_model_again_sets_no_card_aside(tmp_path):
    for _ in range(2):
        import_model("linear", "vemdiffuse-i", tmp_path / "best")
    assert list(tmp_path.rglob("*-earlier-*")) == []
