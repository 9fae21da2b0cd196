"""The name of an export never claims a trained model that has given way."""

from emdiffuse.config import validate
from emdiffuse.project.export_names import pretrained_labels


def test_each_label_with_a_trained_model_gets_a_substitute_of_its_own():
    trained = {"task": "emdiffuse-n", "datasets": ["pairs"]}
    names = ["mine", "mine (2)", "mine-weak", "amines", "Pretrained-2"]
    values = {
        "datasets": {"pairs": {"pairs": "pairs"}, "a": {"source": "a.tif", "images": True}},
        "models": {"mine": trained, "mine (2)": trained},
        "restorations": [{"dataset": "a", "model": "mine", "name": name} for name in names],
    }
    assert pretrained_labels(validate(values, require_raw=False)) == {
        "mine": "pretrained",
        "mine (2)": "pretrained-3",
        "mine-weak": "pretrained-weak",
    }
