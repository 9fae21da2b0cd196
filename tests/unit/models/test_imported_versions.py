"""An imported model is told apart from every other shipped version."""

from itertools import permutations

import pytest

from emdiffuse.config.shipped import SHIPPED, model_folder, model_ref, versions
from emdiffuse.models.description import model_link
from emdiffuse.models.importing import import_model, imported_version, is_copy


@pytest.mark.slow
@pytest.mark.parametrize("model", SHIPPED)
def test_every_pair_of_versions_is_told_apart(tmp_path, model):
    for version in versions(model):
        import_model(model_ref(version), SHIPPED[model], tmp_path / version)
        assert imported_version(model, tmp_path / version) == version
        assert is_copy(tmp_path / version, model_folder(version))
    for held, asked in permutations(versions(model), 2):
        assert not is_copy(tmp_path / held, model_folder(asked)), (held, asked)
    for version in versions(model):  # each replaces the one before it
        import_model(model_ref(version), SHIPPED[model], tmp_path / "best")
        assert model_link(tmp_path / "best").hash == model_link(tmp_path / version).hash
