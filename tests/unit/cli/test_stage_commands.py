"""Each command of a stage hands over its arguments in the right order, and marks its share as done."""

import shlex
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path
from unittest.mock import ANY, Mock, call

import pytest
import typer.main

from emdiffuse.cli import app, stages
from emdiffuse.config import layout
from emdiffuse.enhance.choosing import judge
from emdiffuse.runtime.errors import ConfigError

A, B, C, D = map(Path, "abcd")
SHARE = "--worker 2-of-3 --done done"


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the package by a mock."""

    def install(name, result=None, **options):
        module, _, attribute = f"emdiffuse.{name}".rpartition(".")
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(import_module(module), attribute, mock)
        return mock

    return install


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module", autouse=True)
def _late_imports():
    """Load what the commands import late, as a module that is loaded beside a mock would keep that mock."""
    for name in (
        "acquisition.acquire",
        "acquisition.conversion.checksums",
        "acquisition.conversion.provenance",
        "acquisition.conversion.recorded_size",
        "acquisition.conversion.surveying",
        "acquisition.degradation",
        "acquisition.image_pairs",
        "decision.in_project",
        "decision.record",
        "enhance.check_files",
        "enhance.choosing",
        "enhance.inputs",
        "evaluation.calibration",
        "evaluation.evaluate",
        "evaluation.history",
        "evaluation.own_result",
        "evaluation.report.write",
        "models.devices",
        "models.gpus",
        "patches.cut",
        "project.completion",
        "project.exports",
        "project.running.data.raw_inputs",
        "project.running.data.remaking",
        "readers.arrivals",
        "registration.pairs.split",
        "registration.register",
        "registration.stacks.geometry",
        "restoration.output.stitch",
        "restoration.output.verify",
        "restoration.planning.footprint",
        "restoration.planning.plan",
        "restoration.planning.planner",
        "restoration.running.worker",
        "training.launch",
        "training.submission",
    ):
        import_module(f"emdiffuse.{name}")


def run(line):
    """Run a command without the global options, which set up the process; return any exit code."""
    name, *words = shlex.split(line)
    return typer.main.get_command(app).commands[name].main(words, name, standalone_mode=False)


@pytest.fixture
def _settings_as_typed(stub):
    stub("cli.stages.parse", side_effect=lambda section, text, *_: text)


@pytest.mark.usefixtures("_settings_as_typed")
@pytest.mark.parametrize(
    ("line", "stage", "expected"),
    [
        (
            f"keep-every a 6 n b --thickness 0.5 --disturbances s --workers 2 {SHARE}",
            "acquisition.acquire.keep_every",
            call(A, 6, B, "n", 0.5, share=(2, 3), disturbances="s"),
        ),
        (
            f"degrade a n b --settings s --images {SHARE}",
            "acquisition.degradation.degrade",
            call(A, "s", B, "n", True, (2, 3)),
        ),
        ("register a b c d --settings s", "registration.register.register", call(A, "s", B, C, D, None)),
        ("split-pairs a b c --settings s", "registration.pairs.split.split_pairs", call(A, "s", B, C)),
        (
            f"move-slices a b --settings s --measure {SHARE}",
            "registration.register.move_slices",
            call(A, "s", B, (2, 3), True, None),
        ),
        ("calibrate a b c d --settings s", "evaluation.calibration.calibrate", call(A, B, C, D, "s", False)),
        (
            "check-dataset a b c --settings s --tissue-mask m",
            "enhance.check_files.check_dataset",
            call(A, ANY, "s", C, "auto", "m", None),
        ),
        (
            "baselines a b c --task emdiffuse-n",
            "evaluation.evaluate.measure_baselines",
            call(A, B, "emdiffuse-n", C, None),
        ),
        ("evaluate a b c d --beside x", "evaluation.evaluate.evaluate", call(A, B, C, D, None, None)),
        ("export-result a b --format mrc --done c", "project.exports.export_result", call(A, B, "mrc", C)),
    ],
)
def test_stage_receives_its_arguments(line, stage, expected, stub, caplog):
    verified = stub("acquisition.conversion.checksums.require_unchanged")
    ran = stub(stage)
    run(line)
    assert ran.call_args_list == [expected] and Path("done").exists() is (SHARE in line)
    assert verified.called is line.startswith(("register", "split-pairs"))
    assert ("has no effect any more" in caplog.text) is ("--workers" in line or "--beside" in line)


@pytest.fixture
def acquisition(stub):
    """Return a mock whose attributes replace the steps of `acquire`."""
    steps = Mock()
    for name in (
        "acquisition.acquire.convert_source",
        "acquisition.acquire.warn_of_lost_tilt_angles",
        "acquisition.conversion.provenance.ConversionSettings",
        "acquisition.conversion.recorded_size.keep_recorded_size",
        "acquisition.conversion.surveying.inspect_dataset",
        "acquisition.image_pairs.acquire_pairs",
        "project.running.data.raw_inputs.RawInput",
        "registration.stacks.geometry.warn_of_geometry",
        "runtime.files.replacing.require_replaceable",
        "enhance.inputs.aligned_images",
    ):
        setattr(steps, name.rpartition(".")[2], stub(name, Mock()))
    steps.RawInput.return_value.configure_mock(refusal=None, location="raw")
    return steps


@pytest.mark.parametrize(("slot", "aligned_by"), [(None, "shift"), ((2, 3), "shift"), (None, None)])
def test_only_the_finishing_job_surveys_warns_and_tidies_up(slot, aligned_by, acquisition, stub):
    dataset = Mock(derived=None, pairs=None, aligned_by=aligned_by)
    dataset.but.return_value = dataset
    removed = stub("cli.stages.shutil").rmtree
    stages._acquire(dataset, "n", A, slot, True)
    raw = acquisition.RawInput.return_value
    finishing = (raw.set_aside_last_exports, raw.forget_confirmation, acquisition.warn_of_geometry)
    assert {step.called for step in (*finishing, acquisition.warn_of_lost_tilt_angles)} == {slot is None}
    assert acquisition.inspect_dataset.call_args.args[1] is (slot is None)
    assert removed.call_args == (call(ANY, ignore_errors=True) if aligned_by and not slot else None)
    source = (acquisition.aligned_images if aligned_by else raw.open_source).return_value
    assert acquisition.convert_source.call_args == call(source, ANY, A, "n", slot, ANY)
    assert acquisition.keep_recorded_size.called
    assert dataset.but.call_args == call(float32=acquisition.inspect_dataset.return_value.float32)


def test_pairs_are_acquired_by_one_job_and_never_replace_their_input(acquisition):
    acquisition.RawInput.return_value.refusal = "the raw data are gone"
    stages._acquire(Mock(derived=None), "n", A, None, False)
    replacement = acquisition.require_replaceable.call_args.args[1]
    assert (replacement.is_folder, replacement.inputs, str(replacement.loss)) == (
        True,
        ["raw"],
        "the raw data are gone",
    )
    assert acquisition.acquire_pairs.called and not acquisition.convert_source.called
    with pytest.raises(ConfigError, match="converted by one job"):
        stages._acquire(Mock(derived=None), "n", A, (1, 2), False)


def test_acquire_marks_its_share_as_done(stub, caplog):
    stub("cli.stages.parse", "dataset")
    acquired = stub("cli.stages._acquire")
    run(f"acquire n a --settings s --workers 2 {SHARE}")
    assert (
        acquired.call_args == call("dataset", "n", A, (2, 3), False)
        and Path("done").read_bytes() == b"done\n"
    )
    assert caplog.messages == ["--workers has no effect any more; remove it"]


def test_masks_must_belong_to_known_datasets(stub):
    stub("cli.stages.parse", model := Mock(datasets=["x"]))
    cut = stub("patches.cut.cut_patches")
    run("patches a --out b --settings s --tissue-mask x=m --tissue-mask y=n --sections y=c/zarr.json")
    cut.assert_called_once_with([A], model, B, {"x": "m", "y": "n"}, {"y": C})
    with pytest.raises(ConfigError, match="--tissue-mask z: give DATASET=FILE"):
        run("patches a --out b --settings s --tissue-mask z=m")


@pytest.mark.usefixtures("_settings_as_typed")
def test_training_runs_here_or_as_a_job(stub):
    here, submitted = stub("training.launch.train_locally"), stub("training.submission.train_on_slurm")
    run("train a n b --settings s --processes 2 --stop-if-gpu-unusable")
    job, processes = here.call_args.args
    assert (job.store, job.experiment, job.stop_if_gpu_unusable, processes, submitted.called) == (
        A,
        B,
        True,
        2,
        False,
    )
    run("train a n b --settings s --launcher submitit --resources r")
    submitted.assert_called_once_with(ANY, "r")


@pytest.mark.parametrize(("fallbacks", "more"), [([], []), (["m"], [judge])])
def test_models_are_judged_only_if_there_is_a_fallback(fallbacks, more, stub):
    stub("cli.stages.parse", request := Mock(fallbacks=fallbacks))
    decided = stub("decision.in_project.decide_restoration")
    run("decide a b c --settings s")
    decided.assert_called_once_with(A, request, B, C, *more)


@pytest.mark.usefixtures("_settings_as_typed")
def test_plan_takes_its_models_from_the_decision(stub):
    decided = Mock(model="m", denoiser="d")
    stub("decision.record.read_decision", Mock(applied_to=lambda _: decided, denoising="how"))
    planned = stub("restoration.planning.planner.make_plan")
    stages.plan(A, layout.model(D, "other"), B, "s", tissue_mask="t", decision=C)
    options = {"tissue_mask": "t", "denoiser": layout.model(D, "d"), "denoising": "how"}
    planned.assert_called_once_with(A, layout.model(D, "m"), decided, B, None, **options)


def test_worker_restores_and_stitches_its_share(stub):
    restored, stitched = stub("restoration.running.worker.restore"), stub("restoration.output.stitch.stitch")
    required = stub("models.devices.require_usable_gpu")
    claimed = stub("models.gpus.claimed_devices", nullcontext(["cuda:1"]))
    stub("restoration.planning.plan.read_plan", "plan")
    stub("runtime.threads.thread_count", 4)
    stub("runtime.machine.available_cores", 3)
    run(f"restore a {SHARE} --batch 5 --compile default --precision bfloat16 --stop-if-gpu-unusable")
    options = {
        "batch": 5,
        "compilation": "default",
        "precision": "bfloat16",
        "done": Path("done"),
        "processes": 3,
    }
    assert restored.call_args == call("plan", 2, 3, "cuda:1", **options)
    assert claimed.call_args == call("auto", 1, 2) and required.called
    run(f"stitch a {SHARE}")
    stitched.assert_called_once_with("plan", 2, 3, Path("done"))


def test_finished_volume_is_described_and_compared(stub):
    stub("evaluation.history.result_description", "description")
    stub("evaluation.own_result.load_or_compare", comparison := Mock())
    finished = stub("restoration.output.stitch.pyramid")
    stub("restoration.planning.plan.read_plan", plan := Mock(restored="store"))
    run("pyramid a")
    assert (finished.call_args, comparison.log.call_args) == (call(plan, "description"), call("store"))


@pytest.mark.parametrize(
    ("plan", "option", "obstacle", "repairs"),
    [(B, "--repair", None, True), (None, "--repair", "raw data gone", False), (None, "", None, False)],
)
def test_store_is_repaired_only_on_request_and_if_it_can_be_made_again(plan, option, obstacle, repairs, stub):
    stub("project.running.data.remaking.obstacle_to_repair", obstacle)
    stub("restoration.output.verify.find_plan_file", plan)
    verified = stub(
        "restoration.output.verify.verify_restoration" if plan else "stores.verification.verify_store"
    )
    run(f"verify a {option}")
    verified.assert_called_once_with(plan or A, repairs, (1, 1))


@pytest.mark.parametrize("is_complete", [False, True])
def test_report_completes_only_a_configuration_that_needs_it(is_complete, stub):
    written = stub("evaluation.report.write.write_report")
    stub("project.completion.complete_config", "completed")
    stub("decision.record.with_decisions", side_effect=lambda config, results: config)
    stub("cli.stages.parse", config := Mock(lists_all_models=is_complete))
    run("report a b c --settings s")
    written.assert_called_once_with(config if is_complete else "completed", A, B, C, [], {})
