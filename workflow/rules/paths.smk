# File patterns of the rules, derived from emdiffuse/config/layout.py.
# Rules refer to a store by its zarr.json and to a model by its model.json, because these are written last.
from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS

DATASET, MODEL = "{dataset}", "{model}"

ACQUIRED = str(layout.acquired_store(RESULTS, DATASET) / "zarr.json")
REGISTERED = str(layout.registered_store(RESULTS, DATASET) / "zarr.json")
QUALITY = str(layout.alignment_quality(RESULTS, DATASET))
QUALITY_FIGURE = str(Path(QUALITY).with_suffix(".png"))
PATCHES = str(layout.patches(RESULTS, MODEL) / "zarr.json")
DECISION = str(layout.decision(RESULTS, DATASET, MODEL))
PLAN = str(layout.plan(RESULTS, DATASET, MODEL))
RESTORED = str(layout.restored_store(RESULTS, DATASET, MODEL) / "zarr.json")
EXPORT_DONE = str(layout.export_marker(RESULTS, DATASET, MODEL))
CALIBRATION = str(layout.calibration(RESULTS, DATASET, MODEL))
BASELINES = str(layout.baselines(RESULTS, DATASET, "{baselines}"))
EVALUATION = str(layout.evaluation(RESULTS, DATASET, MODEL))
EVALUATION_TABLE = str(Path(EVALUATION).with_suffix(".csv"))
CHECK = str(layout.check(RESULTS, DATASET, MODEL))
REPORT = str(layout.report(RESULTS))

DESCRIPTION = "experiments/{model}/best/model.json"
WEIGHTS = "experiments/{model}/best/model.safetensors"
HISTORY = "experiments/{model}/best/metrics.json"

# Marker files of jobs that write part of a shared store.
CONVERT_DONE = str(Path(ACQUIRED).parents[1] / "{dataset}-converted-{scatteritem}.done")
MOTION_DONE = str(Path(QUALITY).with_name("{dataset}-measured-{scatteritem}.done"))
# Not `-displacements.done`: older projects still have that file, although the work that it stands for is gone.
DISPLACEMENTS_DONE = str(Path(QUALITY).with_name("{dataset}-estimated.done"))
ALIGN_DONE = str(Path(QUALITY).with_name("{dataset}-aligned-{scatteritem}.done"))
RESTORE_DONE = str(Path(PLAN).with_name("restored-{scatteritem}.done"))
STITCH_DONE = str(Path(PLAN).with_name("stitched-{scatteritem}.done"))

# Snakemake applies a module's `prefix` or `replace_prefix` to inputs, outputs and logs, but not to parameters.
FOLDERS = {
    name: Path(rules.folders.log[name]).parent for name in ("results", "experiments")
}
RUN_FOLDER = FOLDERS["results"].parent


def prefixed(path):
    top, *rest = Path(path).parts
    return str(FOLDERS[top].joinpath(*rest))


def benchmark_file(job):
    return str(layout.benchmarks(RESULTS) / f"{job}.tsv")


def registered(dataset):
    return REGISTERED.format(dataset=dataset)


def file_of(pattern, item):
    """Fill in a pattern for a restoration."""
    return pattern.format(dataset=item.dataset, model=item.label)
