"""The planner checks a request, and records what will be done."""

from fractions import Fraction

import pytest
import simulated
from helpers import raw_file, write_volume
from learning import save_tiny_model
from made_up_plans import DENOISING, MODEL, plan_for, volume_of
from own_models import own

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.models.description import weights_hash
from emdiffuse.restoration.planning.planner import denoising_summary, has_wide_gaps, make_plan
from emdiffuse.restoration.plans.plan import matches_plan, read_plan
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.volume import open_volume
from emdiffuse.version import __version__

VALUES = simulated.tissue()[:30:6, :32, :40]
FACTS = {"thickness": 0.5, "missing": (2,), "positions": (0, 40, 60, 80, 160), "sources": [raw_file("a")]}


@pytest.fixture
def planned(tmp_path, small_model, image_models):
    """A function that plans the restoration of some slices; further keys belong to the `Restoration`."""
    models = {"gaps": small_model, "linear": model_folder("linear"), "shipped": model_folder("vemdiffuse")}
    models["own"] = model_folder(own("plain-filler"))
    models |= {"denoiser": image_models / "emdiffuse-n", "upsampler": image_models / "emdiffuse-r"}

    def plan(model="gaps", values=VALUES, spacing=60, facts=None, denoiser=None, calibration=None, **keys):
        dataset = write_volume(tmp_path / "a.ome.zarr", values, (spacing, 10, 10), **facts or {})
        settings = Restoration(dataset="a", model="m", denoiser=denoiser, **keys)
        file = tmp_path / "out/plan.json"
        return make_plan(dataset, models[model], settings, file, calibration, denoiser=models.get(denoiser))

    return plan


def test_plan_for_gaps_describes_a_volume_without_them(planned, small_model):
    plan = planned(spacing=40, facts=FACTS)
    assert (plan.thickness, plan.missing, plan.offsets) == (0.5, (2,), (0, 4, 6, 8, 16))
    facts = plan.facts
    assert (facts.thickness, facts.missing, facts.positions, facts.factor) == (0, (), (), 4)
    assert (facts.dataset, facts.task, facts.weights) == ("a", "vemdiffuse-i", weights_hash(small_model))
    assert (facts.model, facts.version) == ("m", __version__)
    assert not plan.cubic and not plan.blended and not facts.denoising
    assert facts.sources == open_volume(plan.input).facts.sources
    assert read_plan(plan.folder / "plan.json") == plan and matches_plan(plan, plan.finest_level)


def test_plan_for_images_keeps_the_facts_of_the_slices(planned):
    plan = planned("upsampler", spacing=40, facts=FACTS | {"kind": "images", "display": {"window": (3, 9)}})
    assert (plan.shape, plan.scale) == ((5, 64, 80), 2)
    for name in ("kind", "display", *FACTS):
        assert getattr(plan.facts, name) == getattr(open_volume(plan.input).facts, name)


def test_plan_lists_the_files_on_which_its_input_was_trained(planned):
    facts = {"model": "n", "estimator": "mean", "weights": "w", "training_sources": [raw_file("b")]}
    plan = planned(facts=facts)
    assert [file.sha256 for file in plan.facts.training_sources] == [raw_file("b")["sha256"]]


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"sampler": {"neighbours": True}}, "for denoisers"),
        ({"sampler": {"strength": 0.5}}, "weakens the denoising"),
        ({"sampler": {"consistent": True}}, "for thick slices"),
        ({"sampler": {"denoise_first": True}, "model": "denoiser"}, "fills no gaps"),
        ({"denoiser": "upsampler"}, "is no denoiser"),
        ({"denoiser": "denoiser", "model": "shipped", "sampler": {"uncertainty": True}}, "uncertainty"),
        ({"values": VALUES[:1]}, "single slice"),
    ],
)
def test_settings_that_do_not_apply_are_refused(keys, message, planned):
    with pytest.raises((ConfigError, DataError), match=message):
        planned(**keys)


@pytest.mark.parametrize("keys", [{"model": "denoiser"}, {"denoiser": "denoiser"}])
def test_strength_and_neighbours_apply_to_any_denoiser(keys, planned):
    plan = planned(sampler={"strength": 0.5, "neighbours": True}, **keys)
    assert plan.sampler.strength == 0.5 and plan.denoising.neighbours
    assert ("neighbouring" in plan.facts.estimator) == plan.images


@pytest.mark.parametrize(
    ("spacing", "missing", "warning"),
    [
        (60, (), None),
        (30, (), "30 nm apart"),
        (60, (2,), "120 nm wide"),
        (60, (0,), "slice 0 cannot be filled"),
    ],
)
def test_untrained_gaps_and_missing_ends_cause_a_warning(spacing, missing, warning, planned, caplog):
    """The model was trained for gaps of six pixels."""
    planned(spacing=spacing, facts={"missing": missing})
    assert [warning in message for message in caplog.messages] == ([True] if warning else [])


def test_gap_of_two_pixels_is_wide():
    assert [has_wide_gaps(SliceGrid(3, Fraction(n, 10))) for n in (19, 20)] == [False, True]


def test_isotropic_volume_needs_missing_slices(planned):
    with pytest.raises(ConfigError):
        planned("linear", spacing=10)
    assert planned("linear", spacing=10, facts={"missing": (2,)}).grid.z.generated(1) == range(2, 3)


def test_file_of_the_user_is_not_replaced_by_a_plan(planned, tmp_path):
    (tmp_path / "out").mkdir()
    (tmp_path / "out/plan.json").write_bytes(b"mine")
    with pytest.raises(OutputError):
        planned("linear")
    assert [path.read_bytes() for path in (tmp_path / "out").iterdir()] == [b"mine"]


def test_summary_counts_the_trusted_slices_that_are_denoised_and_replaced():
    verdicts = {"denoised": (0, 1, 1, 1, 1), "replaced": (1, 1, 0, 0.5, 1)}
    plan = plan_for(volume_of(VALUES, missing=(1,)), **DENOISING, **verdicts)
    summary = denoising_summary(plan)
    assert (summary.slices, summary.replaced, summary.in_part) == (3, 2, 1)
    assert summary.weights == weights_hash(model_folder("emdiffuse-n"))
    assert denoising_summary(plan.but(denoised=0)) is None


def test_plan_lists_the_training_files_of_both_models_once(tmp_path):
    model = save_tiny_model(tmp_path / "m", "vemdiffuse-i", sources=[raw_file("a"), raw_file("b")])
    denoiser = save_tiny_model(tmp_path / "n", "emdiffuse-n", sources=[raw_file("b"), raw_file("c")])
    dataset = write_volume(tmp_path / "a.ome.zarr", VALUES, (60, 10, 10))
    settings = Restoration(dataset="a", model="m", denoiser="n", sampler={"denoise_first": True})
    plan = make_plan(dataset, model, settings, tmp_path / "out/plan.json", denoiser=denoiser)
    assert [file.sha256 for file in plan.facts.training_sources] == [raw_file(n)["sha256"] for n in "abc"]


def test_calibration_adds_the_bounds_to_the_outputs_and_keeps_the_tiles(planned, tmp_path):
    request = {"sampler": {"samples": 2, "steps": 2}, "reliable": 0.3}
    plain = planned(**request)
    calibration = CalibrationMetadata(made=MODEL, scale=2, sampler=plain.sampler, weights=plain.facts.weights)
    (tmp_path / "calibration.json").write_text(calibration.model_dump_json())
    plan = planned(calibration=tmp_path / "calibration.json", **request)
    assert plan.outputs == ("restored", "uncertainty", "lower", "upper")
    assert all(matches_plan(plan, plan.restored / name / "0") for name in plan.outputs)
    assert (plan.calibration.scale, plan.reliable) == (2, 0.3)
    assert plan.hash != plain.hash and plan.restored_by == plain.restored_by


@pytest.mark.parametrize(
    ("model", "missing", "is_blended", "needs_weights"),
    [("shipped", (), True, True), ("own", (), False, False), ("own", (2,), False, True)],
)
def test_plan_names_the_weights_unless_interpolation_fills_all_gaps(
    model, missing, is_blended, needs_weights, planned
):
    plan = planned(model, spacing=15, facts={"missing": missing})
    assert plan.cubic and plan.blended == is_blended and bool(plan.facts.weights) == needs_weights
    assert "cubic" in plan.facts.estimator and ("network" in plan.facts.estimator) == is_blended
