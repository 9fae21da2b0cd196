"""Names that would spoil the folder of a group are refused before any work."""

import pytest

from emdiffuse.config import validate
from emdiffuse.project.completion import complete_config
from emdiffuse.runtime.errors import ConfigError


def configure(groups, **more):
    datasets = {name: {"source": __file__, "images": True, "group": group} for name, group in groups.items()}
    return complete_config(validate({"datasets": datasets, "export": "tiff", **more}))


@pytest.mark.parametrize(
    ("groups", "message"),
    [
        ({"a": ".."}, r"a\.group: .*write for instance"),
        ({"a": "meier/liver"}, "'meier_liver'"),
        ({"a": "<b>"}, r"a\.group"),
        ({"a": "Meier", "b": "meier"}, "differ only in case"),
        ({"a": "meier", "Meier": None}, "datasets.Meier: .*rename"),
        ({"index": "meier"}, "datasets.index: .*rename"),
        ({"a": None, "measured-a": None}, "datasets.measured-a: .*rename"),
    ],
)
def test_names_that_escape_or_collide_are_refused(groups, message):
    with pytest.raises(ConfigError, match=message):
        configure(groups)


def test_ordinary_names_are_accepted():
    project = configure({"meier": "meier", "b": "AG Müller (2)", "index": None})
    assert project.datasets["b"].group == "AG Müller (2)"


@pytest.mark.parametrize(
    ("model", "is_refused"),
    [("Rossi_denoiser", True), ("for-cell", True), ("cellular", False), ("meier_denoiser", False)],
)
def test_model_must_not_name_another_group_or_its_specimen(model, is_refused):
    groups = {"liver": "meier", "cell": "rossi"}
    keys = {
        "models": {model: {"task": "emdiffuse-n", "weights": "emdiffuse-n"}},
        "restorations": [{"dataset": "liver", "model": model}],
    }
    if is_refused:
        with pytest.raises(ConfigError, match=f"'meier' would cite '{model}'"):
            configure(groups, **keys)
    else:
        assert configure(groups, **keys).restorations[0].model == model
