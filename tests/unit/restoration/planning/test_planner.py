"""The planner checks a request, and records what will be done; its models are only descriptions here."""

from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from helpers import raw_file, write_volume
from made_up_plans import DENOISING, MODEL, mask_of, plan_for, record_calls, tissue, volume_of, with_stores

from emdiffuse.config import Restoration, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.decision.steps import DenoisingStep
from emdiffuse.models.description import ModelDescription
from emdiffuse.restoration.planning import planner
from emdiffuse.restoration.planning.footprint import memory_mb
from emdiffuse.restoration.planning.plan import matches_plan, read_plan
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.facts import CalibrationMetadata, DenoisingSummary, RealSlices
from emdiffuse.stores.provenance import SourceFile, stage_provenance

VALUES = tissue(5, 6, 8)
STEP = DenoisingStep("noisy", False, True)


def description(task="vemdiffuse-i", **keys):
    conditions = 4 if task == "vemdiffuse-i" else 1
    network = {"architecture": "native", "conditions": conditions, "channels": 8, "multipliers": [1, 2]}
    return ModelDescription(task=task, network=network, **{"factors": (2, 4)} | keys)


def model(name, task="vemdiffuse-i", **keys):
    return SimpleNamespace(
        folder=Path(name), label=name, is_shipped=True, description=description(task, **keys)
    )


@pytest.fixture
def warnings(monkeypatch):
    messages = []
    monkeypatch.setattr(planner.logger, "warning", lambda text, *values: messages.append(text % values))
    return messages


@pytest.fixture
def draft(monkeypatch, warnings):
    """Return a function that drafts a plan; further keys belong to the `Restoration`."""

    def create(volume=None, main=None, denoiser=None, narrow=False, calibration=None, **keys):
        main = main or model("m")
        monkeypatch.setattr(
            planner, "read_description", lambda each: (each if each is denoiser else main).description
        )
        record_calls(monkeypatch, planner, "model_provenance", MODEL)
        record_calls(monkeypatch, planner, "weights_hash", "weights")
        chain = SimpleNamespace(model=main, denoiser=denoiser, narrow_gaps=narrow, denoising=STEP)
        chain.fills_gaps, chain.step = main.description.fills_gaps, lambda kind: None
        settings = Restoration(dataset="a", model="m", denoiser=denoiser and "n", **keys)
        return planner.draft_plan(volume or volume_of(VALUES), chain, settings, calibration)

    return create


FACTS = {"thickness": 0.5, "missing": (2,), "positions": (0, 40, 60, 80, 160), "sources": [raw_file("a")]}


def test_plan_for_gaps_describes_a_volume_without_them(draft, monkeypatch):
    monkeypatch.setattr(ModelDescription, "needs_published_range", True)
    volume = volume_of(VALUES, placement=volume_of(VALUES).placement, **FACTS)
    plan = draft(volume, model("m", corrects_slices=True), reliable=0.25)
    assert (plan.shape, plan.thickness, plan.missing, plan.offsets) == (
        (20, 6, 8),
        0.5,
        (2,),
        (0, 4, 6, 8, 16),
    )
    assert (plan.trust, plan.denoising, plan.reliable, plan.blocks) == (1, STEP, 0.25, 1)
    assert plan.matched_ranges and plan.published_range and not (plan.images or plan.cubic or plan.blended)
    assert plan.memory_mb == memory_mb(plan.grid, 1, description())
    facts = plan.facts
    assert (facts.thickness, facts.missing, facts.positions, facts.factor) == (0, (), (), 4)
    assert (facts.dataset, facts.model, facts.task, facts.weights) == ("a", "m", "vemdiffuse-i", "weights")
    assert facts.sources == volume.facts.sources and facts.placement.all_steps[-1].shape == plan.shape
    assert facts.version == planner.__version__


def test_plan_for_images_keeps_the_facts_of_the_slices(draft):
    volume = volume_of(VALUES, kind="images", display={"window": (3, 9)}, **FACTS)
    plan = draft(volume, model("r", "emdiffuse-r"))
    assert (plan.shape, plan.scale, plan.thickness, plan.offsets, plan.trust) == ((5, 12, 16), 2, 0, (), None)
    for name in ("kind", "display", *FACTS):
        assert getattr(plan.facts, name) == getattr(volume.facts, name)
    assert plan.facts.zoom == description("emdiffuse-r").zoom


def test_estimator_of_a_denoiser_mentions_its_neighbours(draft):
    denoiser = model("n", "emdiffuse-n")
    alone, together = (
        draft(main=denoiser, sampler={"neighbours": each}).facts.estimator for each in (False, True)
    )
    assert together == f"{alone}, with neighbouring slices where they agree"
    assert "neighbouring" not in draft(denoiser=denoiser, sampler={"neighbours": True}).facts.estimator


@pytest.mark.parametrize(
    ("helps", "facts", "sampler", "weights"),
    [
        (False, {}, {}, None),
        (True, {}, {}, "weights"),
        (False, {"missing": (2,)}, {}, "weights"),
        (False, {}, {"steps": 2}, "weights"),
    ],
)
def test_narrow_gaps_record_weights_only_if_a_network_runs(helps, facts, sampler, weights, draft):
    main = model("m", corrects_slices=True, helps_in_narrow_gaps=helps)
    plan = draft(volume_of(VALUES, spacing=15, thickness=1, **facts), main, narrow=True, sampler=sampler)
    assert (plan.cubic, plan.blended, plan.trust, plan.facts.weights) == (True, helps, None, weights)
    assert plan.facts.estimator == (planner.BLENDED_ESTIMATOR if helps else planner.CUBIC_ESTIMATOR)


def test_gap_of_two_pixels_is_wide():
    assert [planner.has_wide_gaps(SliceGrid(3, Fraction(n, 10))) for n in (19, 20)] == [False, True]


def test_calibration_changes_the_hash_of_the_volume_but_not_of_its_tiles(draft, monkeypatch):
    calibration = CalibrationMetadata(
        made=stage_provenance("calibrate", "c", {}), scale=2, sampler=Sampler(), weights=""
    )
    record_calls(monkeypatch, planner, "read_calibration", calibration)
    plain, calibrated = draft(), draft(calibration=Path("c"))
    assert calibrated.restored_by == plain.made and calibrated.made.inputs == (plain.made, calibration.made)
    assert calibrated.calibration == calibration.but(made=None)


def test_restored_slices_must_be_asked_for(draft):
    volume = volume_of(VALUES, model="n", estimator="mean", weights="w")
    expected = RealSlices(model="n", estimator="mean", weights="w", hash=volume.made.hash)
    assert draft(volume, real_slices="n").facts.real_slices == expected
    with pytest.raises(DataError, match="restored by n, but `real_slices` is not set"):
        draft(volume)
    with pytest.raises(DataError, match="restored by no model, but `real_slices` is n;"):
        draft(real_slices="n")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"sampler": {"neighbours": True}}, "this is for denoisers"),
        ({"sampler": {"strength": 0.5}}, "this weakens the denoising"),
        ({"sampler": {"consistent": True}}, "is for thick slices"),
        ({"sampler": {"denoise_first": True}, "main": model("n", "emdiffuse-n")}, "n fills no gaps"),
        ({"denoiser": model("r", "emdiffuse-r")}, "r does not denoise a slice"),
        ({"volume": volume_of(VALUES[:1])}, "a single slice has no gap"),
    ],
)
def test_settings_that_do_not_apply_are_refused(keys, message, draft):
    with pytest.raises((ConfigError, DataError), match=message):
        draft(**keys)


@pytest.mark.parametrize(
    "keys",
    [
        {"sampler": {"strength": 0}},
        {"sampler": {"strength": 0.5}, "main": model("n", "emdiffuse-n")},
        {"sampler": {"strength": 0.5}, "denoiser": model("n", "emdiffuse-n")},
    ],
)
def test_strength_applies_to_any_denoiser(keys, draft):
    plan = draft(volume_of(VALUES[:2]), **keys)
    assert (plan.sampler.strength, plan.denoiser) == (
        keys["sampler"]["strength"],
        "n" if "denoiser" in keys else None,
    )


@pytest.mark.parametrize(
    ("spacing", "missing", "narrow", "expected"),
    [
        (40, (), False, []),
        (20, (), True, ["the slices are 20 nm apart"]),
        (15, (), False, ["the slices are 15 nm apart"]),
        (15, (), True, []),
        (40, (2,), False, ["without slice 2, one gap is 80 nm wide"]),
        (40, (0,), False, ["slice 0 cannot be filled in at an end of the volume"]),
    ],
)
def test_untrained_gaps_and_missing_ends_cause_a_warning(spacing, missing, narrow, expected, draft, warnings):
    draft(volume_of(VALUES, spacing, missing=missing), model("m", factors=(4,)), narrow=narrow)
    assert len(warnings) == len(expected)
    assert all(
        message.startswith(f"a.ome.zarr: {start}") for message, start in zip(warnings, expected, strict=True)
    )


@pytest.mark.parametrize(
    ("architecture", "context", "is_shipped"),
    [("plugin", 1, False), ("native", 0, False), ("native", 0, True)],
)
def test_model_is_checked_against_the_volume(architecture, context, is_shipped, warnings, monkeypatch):
    described = SimpleNamespace(scale=2, context=context, network=SimpleNamespace(architecture=architecture))
    described.pixel_size_warning, described.underperformance_warning = "{} nm".format, "weak"
    record_calls(monkeypatch, planner, "read_description", described)
    neighbours = record_calls(monkeypatch, planner, "require_neighbours")
    weights = record_calls(monkeypatch, planner, "require_finite_weights")
    planner._check_model(SimpleNamespace(folder=Path("m"), is_shipped=is_shipped), volume_of(VALUES))
    assert warnings == ["a.ome.zarr: 5.0 nm", "weak"] and len(neighbours) == context
    assert weights == [(Path("m", planner.WEIGHTS_FILE), architecture == "plugin")] * (not is_shipped)


@pytest.mark.parametrize(
    ("has_step", "is_noisy", "denoiser"), [(True, True, "own"), (True, False, None), (False, True, None)]
)
def test_model_gets_its_own_denoiser_for_a_noisy_volume(has_step, is_noisy, denoiser, monkeypatch):
    record_calls(monkeypatch, planner, "read_description")
    record_calls(monkeypatch, planner, "is_too_noisy_for", is_noisy)
    chain = SimpleNamespace(
        model=None, denoiser=None, step=lambda kind: has_step and SimpleNamespace(denoiser="own")
    )
    assert planner._choose_denoiser(chain, None) == denoiser


@pytest.mark.parametrize(("version", "name"), [("n@1", "n@1"), (None, "own")])
def test_summary_counts_the_denoised_and_the_inverted_slices(version, name, monkeypatch):
    record_calls(monkeypatch, planner, "shipped_version", version)
    record_calls(monkeypatch, planner, "model_name_of", "own")
    monkeypatch.setattr(planner, "model_folder", str)
    monkeypatch.setattr(planner, "weights_hash", str)
    volume = volume_of(tissue(6, 4, 4), missing=(1,))
    verdicts = {
        "denoised": (0, 1, 1, 1, 1, 1),
        "replaced": (1, 1, 0, 0.5, 1, 1),
        "inverted": (0, 0.5, 1, 1, 0, 0),
    }
    facts = planner._with_verdict_metadata(plan_for(volume, **DENOISING, **verdicts), volume).facts
    expected = DenoisingSummary(model=name, weights=version or "emdiffuse-n", slices=4, replaced=3, in_part=1)
    assert (facts.denoising, facts.shown_inverted) == (expected, 2)


def test_mask_and_skipped_tiles_are_stored_for_the_workers(tmp_path, monkeypatch):
    volume = replace(volume_of(VALUES), tissue_mask=mask_of(np.ones((5, 2, 2))))
    plan = with_stores(plan_for(volume), tmp_path)
    record_calls(monkeypatch, planner, "open_input")
    record_calls(monkeypatch, planner, "estimate_tiles", np.array([True, False, False, False]))
    announced = record_calls(monkeypatch, planner, "announce")
    assert planner._with_skipped_tiles(plan, volume).skipped == 0.75 and announced[0][1:] == (25,)
    assert plan.tissue_file.exists() and (plan.work / "expected.npz").exists()
    planner._with_skipped_tiles(plan, volume_of(VALUES))
    assert not plan.tissue_file.exists()


@pytest.mark.parametrize(
    ("temporary", "denoises", "names"), [(False, True, "abc"), (False, False, "ab"), (True, True, "")]
)
def test_plan_lists_the_training_files_of_its_models_and_is_reported(
    temporary, denoises, names, tmp_path, monkeypatch
):
    volume = volume_of(VALUES, training_sources=[raw_file("b")])
    summary = DenoisingSummary(model="n", weights="", slices=1, replaced=1) if denoises else None
    plan = plan_for(volume, shape=(65, 513, 8), facts={"denoising": summary, "shown_inverted": 2})
    record_calls(monkeypatch, planner, "draft_plan", plan)
    monkeypatch.setattr(ModelDescription, "needs_published_range", True)
    record_calls(monkeypatch, planner, "read_description", description())
    for name in ("with_noise_verdicts", "_with_skipped_tiles", "_make_stores"):
        monkeypatch.setattr(planner, name, lambda plan, volume: plan)
    monkeypatch.setattr(
        planner, "training_sources", lambda names: tuple(SourceFile(**raw_file(n)) for n in names)
    )
    announced = record_calls(monkeypatch, planner, "announce")
    logged, warned = (record_calls(monkeypatch, planner.logger, level) for level in ("info", "warning"))
    chain = SimpleNamespace(model="ab", denoiser="ac")
    made = planner.plan_chain(volume, chain, None, tmp_path / "plan.json", None, *[True] * temporary)
    assert list(made.facts.training_sources) == [SourceFile(**raw_file(name)) for name in names]
    assert announced[0][1:] == (2, 5) and logged[0][1:] == ("65 x 513 x 8", 4, 32, 16, 1)
    assert "too much contrast" in warned[0][1]


def test_isotropic_volume_needs_missing_slices_or_positions(tmp_path):
    def planned(**facts):
        dataset = write_volume(tmp_path / "a.ome.zarr", VALUES, (10, 10, 10), **facts)
        settings = Restoration(dataset="a", model="m")
        return planner.make_plan(dataset, model_folder("linear"), settings, tmp_path / "plan.json")

    with pytest.raises(ConfigError):
        planned()
    plan = planned(missing=(2,))
    assert plan.grid.z.generated(1) == range(2, 3)
    assert read_plan(tmp_path / "plan.json") == plan and matches_plan(plan, plan.finest_level)
    assert not matches_plan(plan.but(facts=plan.facts.but(made=MODEL)), plan.finest_level)


@pytest.mark.parametrize(("slices", "expected"), [(1, {}), (2, {"stack": True, "factor": 3, "uneven": True})])
def test_steps_of_a_configuration_follow_from_the_spacing(slices, expected, monkeypatch):
    record_calls(monkeypatch, planner, "read_description", description())
    monkeypatch.setattr(planner, "model_in_folder", str)
    calls = record_calls(monkeypatch, planner, "explicit_chain")
    volume = volume_of(VALUES[:slices], positions=(0, 30)[:slices])
    settings = Restoration(dataset="a", model="m", denoiser="n")
    planner.chain_from_settings(volume, Path("m"), settings, Path("n"), STEP)
    assert calls == [("m", "n", settings.sampler, planner.InputSurvey(**expected), STEP)]
    with pytest.raises(ConfigError, match="belong together"):
        planner.chain_from_settings(volume, Path("m"), settings)


def test_draft_checks_its_model_and_fits_its_tiles(draft, monkeypatch):
    checks = record_calls(monkeypatch, planner, "_check_model")
    ensembles = record_calls(monkeypatch, ModelDescription, "require_ensemble")
    plan = draft(volume_of(tissue(2, 512, 8)), tiling={"fit": True})
    assert (plan.tiling.tile, plan.tiling.width, len(checks), len(ensembles)) == (512, 256, 1, 1)


def test_inputs_are_protected_before_anything_is_written(monkeypatch):
    steps = Mock()
    names = ["require_latest_run", "require_not_an_input", "remove_stale_tile_store", "renew_store"]
    for name in names:
        monkeypatch.setattr(planner, name, getattr(steps, name))
    planner._make_stores(plan_for(volume_of(VALUES)), None)
    assert [name for name, *_ in steps.mock_calls] == names
    monkeypatch.setattr(planner, "require_replaceable_file", Mock(side_effect=FileExistsError))
    with pytest.raises(FileExistsError):
        planner.make_plan("a", "m", None, "plan.json", denoiser="n")
    planner.require_replaceable_file.assert_called_once_with("plan.json", ["a", "m", "n"])
