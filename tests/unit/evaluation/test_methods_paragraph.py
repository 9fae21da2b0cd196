"""The paragraph for a methods section names the model's version and the alignment."""

from fractions import Fraction
from types import SimpleNamespace

import pytest

from emdiffuse.config import Model, Restoration
from emdiffuse.config.shipped import model_folder, versions
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.report.methods import describe
from emdiffuse.models.description import model_link
from emdiffuse.models.importing import import_model
from emdiffuse.restoration.planning.provenance import restoration_link
from emdiffuse.stores.facts import RestoredFacts, VolumeFacts
from emdiffuse.stores.provenance import made_by


@pytest.mark.parametrize("version", versions("vemdiffuse"))
def test_methods_name_the_imported_version_and_the_alignment(version, tmp_path):
    import_model(model_folder(version), "vemdiffuse-i", tmp_path / "best")
    item = Restoration(dataset="a", model="m")
    made = restoration_link(item, made_by("register", "a", {}), model_link(tmp_path / "best"))
    moved = VolumeFacts(slices_moved={"largest": 4.23, "slices": 24})
    view = SimpleNamespace(
        facts=RestoredFacts(made=made),
        volumes={"input": SimpleNamespace(facts=moved)},
        grid=SliceGrid(24, Fraction(5)),
    )
    text = describe(Model(task="vemdiffuse-i", weights="vemdiffuse"), view)
    assert f"pretrained model {version}" in text and "moved 24 of them by up to 4.2 pixels" in text
