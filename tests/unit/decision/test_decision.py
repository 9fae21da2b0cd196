"""The deciding function, as tables. No network is loaded."""

import re
from dataclasses import replace
from itertools import combinations, product
from pathlib import Path

import pytest
from own_models import own
from restoring import image_model

from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.decision.decision import decide
from emdiffuse.decision.request import ascii_name
from emdiffuse.decision.steps import Align, CorrectDefects, Denoise, Enlarge, FillGaps
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.survey import InputSurvey

FIB, SBF = {"instrument": "fib-sem"}, {"instrument": "sbf-sem"}
OWN = own("own-denoiser")
NAMES = {CorrectDefects: "correct", Align: "align"}


def request(model=None, **options):
    return with_settings(
        Enhancement(model_ref(own(model) or "emdiffuse-n"), model_named=bool(model)), options
    )


def stack(factor, **found):
    return InputSurvey(True, factor, **found)


def summary(decision):
    """Name each step, or its model; `+` stands for neighbours, and `?` for the noisy slices alone."""
    words = []
    for step in decision.steps:
        model = decision.models[0] if isinstance(step, Denoise) else decision.model
        words.append(NAMES.get(type(step)) or model.label)
        if isinstance(step, Denoise):
            words[-1] += "+" * step.neighbours + "?" * (step.slices == "noisy")
    return " ".join(words)


TABLE = [
    ({}, InputSurvey(), "emdiffuse-n"),
    (SBF, InputSurvey(factor=4), "emdiffuse-n"),
    ({}, stack(3), "emdiffuse-n+"),
    ({}, stack(4), "emdiffuse-n"),
    ({"model": "emdiffuse-n"}, stack(3), "emdiffuse-n+"),
    ({"model": OWN}, stack(3), "own-denoiser+"),
    ({"denoiser": OWN}, stack(3), "own-denoiser+"),
    ({"without": "3"}, stack(1, missing=True), "correct emdiffuse-n+"),
    ({"damage_mask": "a.tif"}, stack(1), "correct emdiffuse-n+"),
    ({"model": "emdiffuse-r"}, stack(1), "emdiffuse-r"),
    ({"model": "vemdiffuse"}, stack(4), "correct align emdiffuse-n? vemdiffuse"),
    ({"model": "clean-filler", "align": True}, stack(4), "correct align emdiffuse-n? clean-filler"),
    ({"model": "vemdiffuse", "strength": 0.5}, stack(3), "correct align emdiffuse-n+? vemdiffuse"),
    (FIB, stack(1.05), "correct align emdiffuse-n+"),
    (FIB, stack(0.5, missing=True), "correct align emdiffuse-n+"),
    (FIB, stack(1, missing=True), "correct align emdiffuse-n+ vemdiffuse"),
    (FIB, stack(0.99, uneven=True), "correct align emdiffuse-n+ vemdiffuse"),
    (FIB, stack(1.06), "correct align emdiffuse-n+? vemdiffuse"),
    (FIB, stack(3), "correct align emdiffuse-n+? vemdiffuse"),
    (FIB, stack(4), "correct align emdiffuse-n? vemdiffuse"),
    (SBF, stack(9), "correct align emdiffuse-n? vemdiffuse"),
    (SBF | {"model": "plain-filler"}, stack(9), "correct align emdiffuse-n? plain-filler"),
    ({"model": "vemdiffuse", "denoise_first": False}, stack(4), "correct align vemdiffuse"),
    (FIB | {"denoise_first": True}, stack(4), "correct align emdiffuse-n vemdiffuse"),
    (FIB | {"denoise_first": False}, stack(4), "correct align vemdiffuse"),
    (FIB | {"strength": 0, "align": False}, stack(4), "correct vemdiffuse"),
    (FIB | {"model": "vemdiffuse"}, stack(1, missing=True), "correct align emdiffuse-n+ vemdiffuse"),
    (SBF | {"model": "linear"}, stack(4), "correct align linear"),
    (SBF | {"model": "linear", "denoise_first": True}, stack(4), "correct align emdiffuse-n linear"),
    (SBF | {"model": "emdiffuse-n"}, stack(3), "correct align emdiffuse-n+"),
    (SBF | {"denoiser": OWN}, stack(3), "correct align own-denoiser+? vemdiffuse"),
]


@pytest.mark.parametrize(("options", "survey", "expected"), TABLE)
def test_steps(options, survey, expected):
    decision = decide(request(**options), survey)
    assert summary(decision) == expected
    lacks_volume = "instrument" in options and not survey.stack
    assert list(dict(decision.unused)) == (["instrument"] if lacks_volume else [])


OPTIONS = {
    "without": ("3", lambda d: d.request.reading.without and d.fills_gaps),
    "positions": ("0,9,20", lambda d: d.request.reading.positions and d.fills_gaps),
    "crop": ({"y": (0, 32)}, lambda d: d.request.reading.crop),
    "tissue_mask": ("mask.tif", lambda d: d.request.tissue_mask),
    "damage_mask": ("mask.tif", lambda d: d.request.reading.damage_mask and not d.images),
    "repair": (True, lambda d: not d.images),
    "odd_slices": ("keep", lambda d: d.request.reading.odd_slices == "keep"),
    "particles": ("restore", lambda d: d.images),
    "align": (True, lambda d: d.alignment == "elastic"),
    "thickness": (0.5, lambda d: d.fills_gaps),
    "even": (True, lambda d: d.sampler.even and d.fills_gaps),
    "denoiser": (OWN, lambda d: d.models[0] == model_ref(OWN)),
    "neighbours": (False, lambda d: not d.sampler.neighbours),
    "strength": (0.7, lambda d: d.sampler.strength == 0.7),
    "denoise_first": (True, lambda d: bool(d.sampler.denoise_first) == bool(d.fills_gaps)),
    "samples": (2, lambda d: d.sampler.samples == 2 and d.sampler.smooth_uncertainty),
    "seed": (1, lambda d: d.sampler.draws),
}
"""A value of each option, and what shows that it takes effect."""


@pytest.mark.parametrize(
    ("instrument", "factor"), list(product(["fib-sem", "serial-sections"], [1, 1.25, 4]))
)
def test_no_pair_of_options_cancels_a_step_or_each_other(instrument, factor):
    for pair in combinations(OPTIONS, 2):
        survey = stack(factor, uneven="positions" in pair, missing="without" in pair)
        decision = decide(request(instrument=instrument, **{key: OPTIONS[key][0] for key in pair}), survey)
        fills = factor > 1 or survey.uneven or survey.missing
        assert list(map(type, decision.steps)) == [CorrectDefects, Align, Denoise, *[FillGaps] * fills], pair
        by_noise = factor > 1 and "denoise_first" not in pair
        assert decision.step(Denoise).slices == ("noisy" if by_noise else "all"), pair
        assert set(dict(decision.unused)) == {key for key in pair if not OPTIONS[key][1](decision)}, pair


@pytest.mark.parametrize(
    ("options", "unused"),
    [
        ({"repair": True, "align": True, "odd_slices": "correct"}, "align odd_slices repair"),
        ({"model": "emdiffuse-r", "denoiser": OWN, "neighbours": True}, "denoiser neighbours"),
        ({"model": "emdiffuse-n", "denoiser": OWN}, "model"),
        (FIB | {"denoise_first": False, "strength": 0.5, "denoiser": OWN}, "denoiser strength"),
        ({"denoise_first": False}, "no_denoise_first"),
        ({"model": "linear", "precision": "bfloat16"}, "precision"),
        ({"smooth_uncertainty": True, "override": True}, "override smooth_uncertainty"),
        ({"factor": 4, "override": True}, ""),
        ({"smooth_uncertainty": True, "samples": 2}, ""),
        ({"steps": 200, "samples": 2}, "steps"),
        ({"steps": 200, "samples": 2, "texture": 0.7}, ""),
        ({"steps": 200}, ""),
        ({"steps": 3, "texture": 0}, "steps"),
        ({"steps": 1, "samples": 2}, "samples"),
        ({"denoise_first": False, "neighbours": True}, "no_denoise_first"),
        (SBF | {"model": "emdiffuse-n", "denoise_first": False, "neighbours": True}, "neighbours"),
    ],
)
def test_unused_options(options, unused):
    assert sorted(dict(decide(request(**options), stack(4)).unused)) == unused.split()


@pytest.mark.parametrize(
    ("options", "survey", "word", "mentioned"),
    [
        ({"samples": 2}, stack(1), "only the uncertainty", True),
        ({"samples": 2, "texture": 1}, stack(1), "only the uncertainty", False),
        (FIB, stack(4), "inverted", True),
        (FIB | {"odd_slices": "keep"}, stack(4), "inverted", False),
        (FIB | {"odd_slices": "keep"}, stack(4), "blank", True),
        (FIB | {"auto_correct": False}, stack(4), "blank", False),
        (FIB | {"denoise_first": True}, stack(4), "the noisy slices", False),
        (FIB, stack(4), "the noisy slices", True),
        (FIB, stack(4), "thick", False),
        (SBF, stack(4), "thick", True),
        (FIB, stack(4), "interpolat", False),
        (FIB, stack(1, missing=True), "interpolation", True),
        ({"model": "vemdiffuse"}, stack(1.5), "interpolation", True),
        ({"model": "vemdiffuse", "denoise_first": False}, stack(1.5, uneven=True), "interpolation", False),
        (FIB | {"empty": "plain"}, stack(4), "`empty: restore`", True),
        (FIB | {"samples": 2}, stack(4), "`empty: restore`", True),
        (FIB | {"samples": 2, "empty": "restore"}, stack(4), "`empty: restore`", False),
    ],
)
def test_steps_mention_only_what_is_done(options, survey, word, mentioned):
    assert (word in " ".join(decide(request(**options), survey).lines)) == mentioned


@pytest.mark.parametrize(
    ("options", "survey", "expected"),
    [
        (SBF, stack(7, pixel_size=10), "10 nm slices from 70 nm slices"),
        (FIB, stack(2.5, pixel_size=4), "4 nm slices from thin slices (10 nm apart)"),
        (SBF, stack(7, pixel_size=10, uneven=True), "thick slices (70 nm apart on average)"),
        (SBF, stack(7), "isotropic voxels from thick slices (7 pixels apart)"),
        (FIB, stack(1.5, pixel_size=8), "gaps of less than 16 nm"),
        (FIB, stack(1, pixel_size=8, missing=True), "the missing slices"),
        ({"model": "emdiffuse-r"}, InputSurvey(pixel_size=5), "from 5 nm to 2.5 nm pixels"),
    ],
)
def test_steps_give_lengths_in_nanometres_if_they_are_known(options, survey, expected):
    lines = decide(request(**options), survey).lines
    assert expected in lines[-1] and "sample" not in " ".join(lines)


def test_map_in_one_pass_needs_a_variance_head_in_every_model(tmp_path):
    headless = image_model(tmp_path)
    for options in ({"model": headless}, FIB | {"denoiser": headless}):
        with pytest.raises(ConfigError, match="samples"):
            decide(request(**options, uncertainty=True), stack(4))
        assert decide(request(**options, uncertainty=True, samples=2), stack(4)).sampler.has_map
    assert decide(request("vemdiffuse", uncertainty=True), stack(4)).sampler.has_map


def test_denoising_of_cubic_voxels_can_be_forbidden():
    assert decide(request(**FIB, denoise_first=False), stack(1)).sampler.strength == 0


@pytest.mark.parametrize("even", [False, True])
def test_steps_say_if_measured_slices_are_evened(even):
    assert ("`even: false`" in decide(request("vemdiffuse", even=even), stack(4)).lines[-1]) == even


@pytest.mark.parametrize("survey", [stack(1), stack(1, missing=True), stack(4)])
def test_shipped_model_gives_the_same_by_default_by_name_and_by_number(survey):
    default = decide(request(**FIB), survey)
    name = default.model.label
    for model in (name, f"{name}@{model_ref(name).version}"):
        named = decide(request(model, **FIB), survey)
        assert named.restoration("a") == default.restoration("a") and named.lines == default.lines


def test_programs_may_give_a_folder_or_an_empty_path():
    given = Enhancement(model_folder(OWN))
    assert (given.model, given.named_model) == (model_folder(OWN), model_ref(OWN))
    assert Enhancement(Path()).model is None


def test_denoiser_must_denoise():
    with pytest.raises(ConfigError, match="--denoiser"):
        decide(request(denoiser="emdiffuse-r"), InputSurvey())


@pytest.mark.parametrize(
    ("options", "survey", "number", "pattern"),
    [
        (FIB | {"auto_correct": False}, stack(1), 1, "intensity range"),
        (FIB | {"repair": True, "damage_mask": "a.tif"}, stack(1), 1, "folds.*debris.*marked damage"),
        (FIB, stack(1), 2, "if necessary"),
        (FIB | {"align": True}, stack(1), 2, "align the slices"),
        (FIB | {"denoise_first": False}, stack(1), 3, "without denoising"),
        ({}, InputSurvey(), 1, "the image with emdiffuse-n$"),
        ({}, stack(3), 1, "all slices.*neighbours"),
        ({"model": "emdiffuse-n"}, stack(4), 1, "all slices with emdiffuse-n$"),
        (SBF | {"model": "emdiffuse-n"}, stack(4), 3, "`--denoiser`"),
        (SBF | {"model": "emdiffuse-n", "neighbours": False}, stack(1), 3, "emdiffuse-n$"),
        ({"model": "linear"}, stack(1, missing=True), 3, "missing slices by linear interpolation$"),
        ({"model": "linear"}, stack(2, missing=True, pixel_size=4), 3, "8 nm apart.*missing"),
        ({"model": "emdiffuse-r"}, stack(1), 1, "all slices 2-fold"),
        (SBF, stack(4), 4, "`consistent: false`"),
        (SBF | {"consistent": False}, stack(4), 4, "vemdiffuse$"),
        (FIB, stack(4), 4, "vemdiffuse$"),
    ],
)
def test_each_step_has_a_numbered_line(options, survey, number, pattern):
    assert re.match(rf"{number}\. .*{pattern}", decide(request(**options), survey).lines[number - 1])


def test_own_model_leaves_narrow_gaps_to_interpolation():
    line = decide(request("clean-filler"), stack(1.5, pixel_size=4)).lines[-1]
    assert "in gaps of less than 8 nm, use interpolation instead; only interpolate empty regions" in line


@pytest.mark.parametrize(
    ("options", "survey", "unused"),
    [
        ({"thickness": 0.5, "positions": "0,9", "even": True}, stack(1), "even positions thickness"),
        (FIB | {"thickness": 0.5}, stack(1.02), ""),
        ({"model": "emdiffuse-n", "thickness": 1}, stack(2), "thickness"),
        ({"factor": 2, "neighbours": True}, InputSurvey(), "factor neighbours"),
        ({"model": "linear", "strength": 0, "denoise_first": False}, stack(4), ""),
        ({"voxel_size": (5, 5, 5), "override": True}, stack(1), ""),
    ],
)
def test_unused_options_depend_on_the_input(options, survey, unused):
    assert sorted(dict(decide(request(**options), survey).unused)) == unused.split()


@pytest.mark.parametrize("survey", [stack(1), InputSurvey()])
def test_corrections_need_a_volume_which_a_stack_can_become(survey):
    unused = dict(decide(replace(request(repair=True), drift="remove"), survey).unused)
    assert unused.keys() == {"repair", "drift"} and ("`--instrument`" in unused["repair"]) == survey.stack


@pytest.mark.parametrize(
    ("keys", "unused"),
    [({"sharpen": 0.5}, ["seed"]), ({"sharpen": 0.5, "samples": 2}, []), ({"samples": 2}, [])],
)
def test_seed_has_no_effect_on_sharpening_by_a_reverse_process(keys, unused):
    assert list(dict(decide(request("emdiffuse-n", seed=1, **keys), stack(1)).unused)) == unused


def test_defaults_of_the_sampler_yield_to_the_user():
    plain = decide(request(), stack(1)).sampler
    assert plain.hide_annotations and not plain.smooth_uncertainty
    chosen = decide(request(hide_annotations=False, smooth_uncertainty=False, samples=2), stack(1)).sampler
    assert chosen.hide_annotations is chosen.smooth_uncertainty is False


def test_restoration_records_the_models_and_the_tiling():
    decision = decide(request("linear", denoiser=OWN), stack(4))
    restoration = decision.restoration("a")
    assert (restoration.model, restoration.denoiser) == ("linear", "own-denoiser")
    assert (restoration.sampler, restoration.tiling) == (decision.sampler, decision.request.tiling)
    assert ascii_name("é" * 99, "") == "e" * 70 and ascii_name("_図", "model") == "model"


@pytest.mark.parametrize(
    ("options", "survey", "expected"),
    [
        ({}, stack(1), (True, None)),
        ({}, stack(1, estimated_factor=2), (True, None)),
        ({}, stack(4), (False, None)),
        ({}, stack(1, estimated_factor=6), (False, None)),
        (SBF, stack(1.5), (True, None)),
        (SBF, stack(3), (True, "evenly")),
        (SBF, stack(4), (False, "evenly")),
        (SBF | {"neighbours": False}, stack(3), (False, "evenly")),
        (SBF | {"neighbours": True}, stack(8), (True, "evenly")),
        ({"instrument": "serial-sections"}, stack(2), (True, "at structures")),
        ({"instrument": "serial-sections"}, stack(10), (False, "at structures")),
    ],
)
@pytest.mark.parametrize("denoiser", [{}, {"denoiser": OWN}], ids=["pretrained", "own"])
def test_distance_of_the_slices_decides_how_they_are_denoised(denoiser, options, survey, expected):
    decision = decide(request(**options, **denoiser), survey)
    assert (decision.denoising.neighbours, decision.filling.returned_detail) == expected


@pytest.mark.parametrize(
    ("options", "survey", "steps"),
    [
        ({}, InputSurvey(), [Denoise("all", weight=0.5)]),
        ({"model": "emdiffuse-r"}, InputSurvey(), [Enlarge(weight=0.5)]),
        (FIB, stack(4), [Denoise("noisy", weight=0.5), FillGaps(False, 0.5, 0.5, "evenly")]),
        (SBF, stack(4), [Denoise("noisy", weight=1), FillGaps(False, 0.5, 0.5, "evenly")]),
        (
            SBF | {"consistent": False},
            stack(4),
            [Denoise("noisy", weight=0.5), FillGaps(False, 0.5, 0.5, "evenly")],
        ),
        (SBF, stack(1.5), [Denoise("noisy", True, weight=0.5), FillGaps(True, 0.5, 0.5)]),
        (SBF | {"denoise_first": False}, stack(4), [FillGaps()]),
        (SBF | {"strength": 0}, stack(4), [FillGaps(distrust=0, removed_flicker=0)]),
    ],
)
def test_strength_weakens_the_denoising_once(options, survey, steps):
    assert list(decide(request(**{"strength": 0.5} | options), survey).network_steps) == steps


@pytest.mark.parametrize("model", ["vemdiffuse", "clean-filler", "linear"])
@pytest.mark.parametrize("survey", [stack(4), stack(1.5), stack(1, missing=True), stack(3, uneven=True)])
def test_gaps_are_filled_with_the_steps_of_fib_sem_unless_an_instrument_is_named(model, survey):
    assert decide(request(model), survey).steps == decide(request(model, **FIB), survey).steps


@pytest.mark.parametrize("kind", ["alone", "calibrated"])
def test_experiments_and_calibrations_keep_the_measured_slices(kind):
    decision = decide(replace(request("vemdiffuse"), **{kind: True}), stack(4))
    assert decision.denoiser is None and decision.denoising == Denoise("noisy", shown_in_result=False)
