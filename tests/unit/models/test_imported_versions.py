"""An imported model is told apart from every other shipped version."""

from itertools import permutations

import pytest

from emdiffuse.config.shipped import SHIPPED_TASKS, model_folder, model_ref, version_names
from emdiffuse.models.description import model_provenance
from emdiffuse.models.importing import import_model, imported_version, is_copy


@pytest.mark.slow
@pytest.mark.parametrize("model", SHIPPED_TASKS)
def test_every_pair_of_versions_is_told_apart(tmp_path, model):
    for version in version_names(model):
        import_model(model_ref(version), SHIPPED_TASKS[model], tmp_path / version)
        assert imported_version(model, tmp_path / version) == version
        assert is_copy(tmp_path / version, model_folder(version))
    for held, asked in permutations(version_names(model), 2):
        assert not is_copy(tmp_path / held, model_folder(asked)), (held, asked)
    for version in version_names(model):  # each replaces the one before it
        import_model(model_ref(version), SHIPPED_TASKS[model], tmp_path / "best")
        assert model_provenance(tmp_path / "best").hash == model_provenance(tmp_path / version).hash
