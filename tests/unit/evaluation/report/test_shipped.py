"""A trained model is compared with the pretrained one on the same voxels, by the best evidence."""

from dataclasses import asdict, replace

import pytest
from reporting import CONFIG

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import shipped
from emdiffuse.evaluation.report.files import REQUIRED_KEYS
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.runtime.files.atomic import write_json

RIVAL = "the pretrained model"


def scored(mean, parts=None, groups=(0, 1, 2), **keys):
    evaluation = {"methods": {"restored": {"xy": {"psnr": {"mean": mean}}}}, **keys}
    return evaluation | ({"parts": {"psnr": parts, "groups": groups}} if parts else {})


def test_interval_comes_from_the_paired_differences_and_is_centred_on_that_of_the_means():
    """The parts differ widely, but the trained model is ahead by exactly 1 dB in each."""
    gain = shipped.paired_gain(scored(32, [21, 31, 41]), scored(30, [20, 30, 40]))
    assert gain == Gain("PSNR", RIVAL, 2, 2, 2)


def test_gain_has_no_interval_without_enough_parts_and_no_value_for_a_perfect_result():
    whole, one_group = scored(30, [30, 30, 27]), scored(32, [31, 32, 33], (0, 0, 0))
    for trained, other in ((scored(32), whole), (one_group, scored(30)), (one_group, whole)):
        assert shipped.paired_gain(trained, other) == Gain("PSNR", RIVAL, 2)
    assert shipped.paired_gain(scored(None), whole) is None


@pytest.mark.parametrize(
    ("ours", "theirs", "is_compared"),
    [("a", "a", True), ("a", "b", False), ("", "", False), (None, "a", False), ("a", None, False)],
)
def test_best_restoration_is_paired_only_with_an_evaluation_of_the_same_voxels(
    tmp_path, ours, theirs, is_compared
):
    for label, mean, ground in (("net", 32, ours), ("sample", 25, ours), ("old", 30, theirs)):
        if ground is not None:
            evaluation = dict.fromkeys(REQUIRED_KEYS, "") | scored(mean, ground=ground)
            write_json(layout.evaluation(tmp_path, "thin", label), evaluation)
    models = CONFIG["models"] | {"old": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}}
    restorations = [{"dataset": "thin", "model": name} for name in models]
    restorations.append(restorations[0] | {"name": "sample"})
    config = parse(Config, CONFIG | {"models": models, "restorations": restorations})
    expected = {"thin": Gain("PSNR", RIVAL, 2)} if is_compared else {}
    assert shipped.gains_on_test_data(config, tmp_path) == {"net": expected}
    assert shipped.shipped_restorations(config, config.restorations[0]) == [config.restorations[1]]


@pytest.mark.parametrize(
    ("checked", "dataset", "rival"),
    [
        (Gain("PSNR", "", 0.0, -1, 1), "held", " on held"),
        (Gain("PSNR", "", None), "held", " on held"),
        (Gain("SSIM", "", -0.1, -1, 1), "held", " on held"),
        (Gain("PSNR", "", 0.5, 0.1, 1), "held", " in a check without ground truth"),
        (Gain("PSNR", "", -0.2, -0.4, 0.1), "held", " in a check without ground truth"),
        (Gain("PSNR", "", -2, -3, -1), "thin", ""),
    ],
)
def test_check_gives_way_to_own_test_data_and_if_it_is_inconclusive(checked, dataset, rival):
    config, tested = parse(Config, CONFIG), Gain("PSNR", RIVAL, 7)
    result = {"over_shipped": asdict(checked)}
    gain = shipped.gain_over_shipped(config, config.restorations[0], {dataset: tested}, result)
    assert gain == replace(checked if "check" in rival else tested, rival=RIVAL + rival)


def test_check_of_the_training_data_is_named_as_such():
    config = parse(Config, CONFIG)
    gain = shipped.gain_over_shipped(config, config.restorations[0].but(dataset="train"), {}, {})
    assert "not of test data" in gain.rival
