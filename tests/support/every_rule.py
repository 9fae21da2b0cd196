"""A finished project in the working directory, with a job of every rule.

Stores, plans and the export are made by their stages. The slow stages leave only their records.
"""

import copy
import shutil
from pathlib import Path

import numpy as np
import simulated
import tifffile

from emdiffuse.cli import stages
from emdiffuse.config import Config, layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.config.shipped import model_folder, model_in_folder
from emdiffuse.decision.record import with_decisions
from emdiffuse.evaluation import provenance as evaluation
from emdiffuse.models.backups import back_up_model
from emdiffuse.models.description import model_provenance, read_description
from emdiffuse.models.importing import import_provenance
from emdiffuse.project.completion import Project, complete_config
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.plans.plan import Plan, read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.provenance import Provenance, raw_file_provenance, read_provenance, write_with_backup
from emdiffuse.stores.tissue import masked_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.provenance import training_provenance

CUBIC = {"z": 10, "y": 10, "x": 10}
SAMPLER = {"steps": 2, "samples": 2}
SETTINGS = {
    "datasets": {
        "a": {"source": "a.tif", "voxel_size": CUBIC | {"z": 30}, "tissue_mask": "a-mask.tif"},
        "iso": {"source": "iso.tif", "voxel_size": CUBIC, "tissue_mask": "iso-mask.tif"},
        "thin": {"keep_every": {"dataset": "iso", "factor": 3}},
        "noisy": {"degrade": {"dataset": "iso", "every": 2, "noise": {"gaussian": 0.1}}, "images": True},
        "pairs": {"pairs": {"folder": "pairs"}, "voxel_size": CUBIC, "alignment": {"method": "check"}},
    },
    "models": {
        "m": {"task": "vemdiffuse-i", "weights": "gap-filler"},
        "n": {"task": "emdiffuse-n", "weights": "denoiser.pth"},
        "linear": {"task": "vemdiffuse-i", "weights": "linear"},
        "own": {
            "task": "vemdiffuse-i",
            "datasets": ["iso"],
            "factor": 2,
            "patches": {"size": 32},
            "training": {"init_from": None},
        },
    },
    "restorations": {
        "thin/m": {"model": "m", "sampler": SAMPLER},
        "a/m": {"model": "m", "sampler": SAMPLER, "calibration": {"dataset": "thin"}},
        "a/n": {"model": "n"},
        "thin/with-n": {"model": "linear", "name": "with-n", "denoiser": "n"},
        "a/linear": {"model": "linear"},
        "pairs/n": {"model": "n"},
    },
    "export": "tiff",
}
RESTORED = ("thin/m", "a/m", "a/n")
"""The restorations that are finished; the others are only planned."""
FINISHED = [
    *("acquire/a", "acquire/iso", "acquire/pairs", "keep_every/thin", "degrade/noisy", "split_pairs/pairs"),
    *(f"register/{name}" for name in SETTINGS["datasets"]),
    *("import_weights/m", "import_weights/n", "import_weights/linear", "patches/own", "train/own"),
    *(f"plan/{name}" for name in SETTINGS["restorations"]),
    *(f"pyramid/{name}" for name in RESTORED),
    *("decide/a/linear", "decide/a/n", "calibrate/a/m", "export_result/a/m", "evaluate/thin/m"),
    *("baselines/thin/gaps-of-iso", "baselines/pairs/emdiffuse-n-of-pairs"),
]
"""The IDs of the jobs that are done."""

BASELINES = {"thin": "gaps-of-iso", "pairs": "emdiffuse-n-of-pairs"}


def configured(changes: dict | None = None) -> Project:
    """Return the configuration after some changes, whose keys are paths such as ``datasets.a.invert``."""
    values = copy.deepcopy(SETTINGS)
    for path, value in (changes or {}).items():
        *sections, key = path.split(".")
        section = values
        for name in sections:
            section = section.setdefault(name, {})
        section[key] = value
    restorations = values["restorations"].items()
    values["restorations"] = [{"dataset": name.split("/")[0], **item} for name, item in restorations]
    return complete_config(Config.model_validate(values))


def judge(changes: dict | None = None) -> Judge:
    return Judge(list_jobs(configured(changes), Path()))


def causes(changes: dict | None = None) -> dict[str, str]:
    """Return the causes of the finished jobs whose own settings, files or results have changed."""
    found = dict(zip(FINISHED, map(judge(changes).change, FINISHED), strict=True))
    return {name: cause.text for name, cause in found.items() if cause and cause.purpose == "change"}


def job(name: str) -> ScheduledJob:
    """Return a job, given as its rule and its subject: ``plan a/m``."""
    rule, _, subject = name.partition(" ")
    names = subject.split("/") if subject else []
    wildcards = dict(zip(("dataset", "model"), names, strict=False))
    if rule in ("patches", "train", "import_weights"):
        wildcards = {"model": subject}
    if rule == "baselines":
        wildcards["baselines"] = BASELINES[subject]
    if rule in ("convert", "motion", "align", "restore", "stitch"):
        wildcards["scatteritem"] = "1-of-1"
    return ScheduledJob(rule, wildcards, [str(output) for output in _outputs(rule, *names)], log="")


def _outputs(rule: str, *names: str) -> list[Path]:
    match rule:
        case "acquire" | "convert" | "keep_every" | "degrade":
            return [layout.acquired_store(RESULTS, *names) / "zarr.json"]
        case "register" | "motion" | "displacements" | "align":
            store = layout.registered_store(RESULTS, *names)
            return [store / "zarr.json", layout.alignment_quality(RESULTS, *names)]
        case "split_pairs":
            stores = (layout.registered_store(RESULTS, f"{names[0]}/{part}") for part in ("input", "truth"))
            return [store / "zarr.json" for store in stores]
        case "patches":
            return [layout.patches(RESULTS, *names) / "zarr.json"]
        case "train" | "import_weights":
            return [layout.model(Path(), *names) / file for file in ("model.safetensors", "model.json")]
        case "restore" | "stitch":
            marker = "restored-1-of-1.done" if rule == "restore" else "stitched-1-of-1.done"
            return [layout.plan(RESULTS, *names).with_name(marker)]
        case "pyramid":
            return [layout.restored_store(RESULTS, *names) / "zarr.json"]
        case "baselines":
            return [layout.baselines(RESULTS, *names, BASELINES[names[0]])]
    paths = {
        "decide": layout.decision,
        "plan": layout.plan,
        "export_result": layout.export_marker,
        "calibrate": layout.calibration,
        "evaluate": layout.evaluation,
        "check": layout.check,
        "report": layout.report,
    }
    return [paths[rule](RESULTS, *names)]


def output(name: str) -> Path:
    """Return the first output of a job."""
    return Path(job(name).outputs[0])


def model(name: str) -> Path:
    return layout.model(Path(), name)


def registered(name: str) -> Path:
    return layout.registered_store(RESULTS, name)


def save_mask(name: str, columns: int) -> None:
    mask = np.zeros_like(tifffile.imread(f"{name}.tif"))
    mask[..., :columns] = 1
    tifffile.imwrite(f"{name}-mask.tif", mask, photometric="minisblack")


def record_model(name: str, made: Provenance) -> None:
    """Give a model the provenance with which it would have been trained or imported."""
    description = read_description(model(name)).but(made=made)
    write_json(model(name) / "model.json", description.as_json())
    back_up_model(model(name))


def plan(name: str, config: Project) -> Plan:
    """Run the stage `plan` with the options that the workflow gives it."""
    item = next(item for item in config.restorations if f"{item.dataset}/{item.label}" == name)
    source = registered(config.input_store(item))
    if config.is_decided(item):
        stages.decide(source, Path(), output(f"decide {name}"), config.request_of(item).canonical())
    stages.plan(
        source,
        model(item.model),
        output(f"plan {name}"),
        item.canonical(),
        calibration=output(f"calibrate {name}") if item.calibration else None,
        tissue_mask=config.restoration_mask(item),
        denoiser=model_in_folder(model(item.denoiser)) if item.denoiser else None,
        decision=output(f"decide {name}") if config.is_decided(item) else None,
    )
    return read_plan(output(f"plan {name}"))


def finish(name: str, config: Project) -> Plan:
    """Plan a restoration, and run it."""
    planned = plan(name, config)
    restore(planned, 1, 1, "cpu", done=output(f"restore {name}"))
    stitch(planned, 1, 1, output(f"stitch {name}"))
    pyramid(planned)
    return planned


def _save_raw_files() -> None:
    tissue = simulated.tissue()
    tifffile.imwrite("a.tif", tissue[30:39:3, :32, :48], photometric="minisblack")
    tifffile.imwrite("iso.tif", tissue[:16, :32, :96])
    save_mask("a", columns=40)
    save_mask("iso", columns=90)
    for kind, noise in (("noisy", 20), ("clean", 0)):
        Path("pairs", kind).mkdir(parents=True)
        image = simulated.with_noise(tissue[50, :64, :64], noise)
        tifffile.imwrite(f"pairs/{kind}/0.tif", image)


def _make_stores(config: Project) -> None:
    acquired = {name: layout.acquired_store(RESULTS, name) for name in config.datasets}
    for name in ("a", "iso", "pairs"):
        stages.acquire(name, acquired[name], config.datasets[name].for_conversion())
    stages.keep_every(acquired["iso"], 3, "thin", acquired["thin"])
    degradation = config.datasets["noisy"].degrade.canonical()
    stages.degrade(acquired["iso"], "noisy", acquired["noisy"], degradation, images=True)
    for name, store in acquired.items():
        quality = layout.alignment_quality(RESULTS, name)
        alignment = config.alignment(name).canonical()
        stages.register(store, registered(name), quality, quality.with_suffix(".png"), alignment)
    halves = (registered("pairs/input"), registered("pairs/truth"))
    stages.split_pairs(acquired["pairs"], *halves, config.alignment("pairs").canonical())
    settings = config.models["own"].canonical()
    stages.patches([registered("iso")], layout.patches(RESULTS, "own"), settings, ["iso=iso-mask.tif"])


def _make_models(config: Project, gap_filler: Path, denoiser: Path) -> None:
    shutil.copytree(gap_filler, "gap-filler")
    sources = {"m": gap_filler, "n": denoiser, "own": gap_filler, "linear": model_folder("linear")}
    for name, source in sources.items():
        back_up_model(shutil.copytree(source, model(name)))
    checkpoint = Path("denoiser.pth")
    checkpoint.write_bytes(b"published weights")
    record_model("n", import_provenance("n", "emdiffuse-n", raw_file_provenance(checkpoint)))
    patches = read_provenance(layout.patches(RESULTS, "own"))
    record_model("own", training_provenance(config.models["own"], "own", patches))


def _record(name: str, made: Provenance) -> None:
    write_with_backup(output(name), {"made": made.as_json()})


def _make_results(config: Project) -> None:
    scored = finish("thin/m", config)
    thin, iso, noisy, clean = (
        read_provenance(registered(name)) for name in ("thin", "iso", "pairs/input", "pairs/truth")
    )
    settings = config.restorations[1].calibration
    made = evaluation.calibration_provenance("thin", settings, False, scored.made, thin, iso)
    calibration = CalibrationMetadata(
        made=made, scale=2, sampler=scored.sampler, weights=scored.facts.weights
    )
    write_with_backup(output("calibrate a/m"), calibration.as_json())
    for name in list(SETTINGS["restorations"])[1:]:
        (finish if name in RESTORED else plan)(name, config)
    exported = layout.exported_path(RESULTS, "a-m", "tiff")
    stages.export_result(output("pyramid a/m").parent, exported, "tiff", output("export_result a/m"))

    baselines = evaluation.baselines_provenance("thin", {"task": "gaps"}, thin, iso, None)
    _record("baselines thin", baselines)
    _record("baselines pairs", evaluation.baselines_provenance("pairs", {}, noisy, clean, None))
    names = {"dataset": "thin", "model": "m", "truth": "iso"}
    _record(
        "evaluate thin/m", evaluation.evaluation_provenance(names, scored.reliable, scored.made, baselines)
    )
    volume = with_tissue_mask(open_volume(registered("thin")), "iso-mask.tif")
    source = masked_provenance(volume.made, volume.tissue_provenance)
    models = (model_provenance(model(name)) for name in ("linear", "n"))
    _record("check thin/with-n", evaluation.check_provenance(config.restorations[4], source, *models))
    output("report").touch()
    for item in config.restorations:
        write_json(layout.page_card(RESULTS, item.dataset, item.label), {"key": ""})
    inputs = evaluation.report_hash(with_decisions(config, RESULTS), RESULTS)
    write_json(output("report").with_suffix(".json"), {"inputs": inputs})


def make_project(gap_filler: Path, denoiser: Path) -> None:
    """Make the project, with copies of two models."""
    _save_raw_files()
    config = configured()
    _make_stores(config)
    _make_models(config, gap_filler, denoiser)
    _make_results(config)
    for file in (model("own") / "metrics.json", output("evaluate thin/m").with_suffix(".csv")):
        file.touch()
    judge().save_adopted()
