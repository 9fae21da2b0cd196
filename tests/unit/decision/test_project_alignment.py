"""A project moves slices exactly where the decision lists an alignment."""

import pytest

from emdiffuse.config import validate
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.settings import Enhancement, with_model, with_settings
from emdiffuse.project.completion import complete_config
from emdiffuse.stores.survey import InputSurvey


@pytest.mark.parametrize("model", ["emdiffuse-n", "emdiffuse-r", "vemdiffuse"])
@pytest.mark.parametrize("keys", [{}, {"without": "2"}, {"repair": "brightness"}, {"instrument": "fib-sem"}])
def test_project_aligns_what_enhance_aligns(model, keys):
    dataset = {"source": "a.tif", "voxel_size": [40, 10, 10], **keys}
    config = {"datasets": {"a": dataset}, "restorations": [{"dataset": "a", "model": model}]}
    project = complete_config(validate(config, require_raw=False))
    request = with_settings(with_model(Enhancement(None), model), keys)
    decision = decide(request, InputSurvey(stack=True, factor=4))
    assert project.alignment("a").moves_slices == bool(decision.alignment)
