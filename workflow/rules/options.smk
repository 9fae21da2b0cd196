# The parameters of the rules' commands: one function each, in pipeline order.
import json
import shlex

from emdiffuse.project.patch_settings import model_with_patch_settings
from emdiffuse.project.running.cluster.gpus import gpu_count


def acquisition_settings(wildcards):
    return as_argument(CONFIG.datasets[wildcards.dataset].for_conversion())


def last_file_option(wildcards):
    file = RUN.last_files.get(wildcards.dataset)
    return [f"--last-file={file}"] if file else []


def kept_factor(wildcards):
    return CONFIG.datasets[wildcards.dataset].keep_every.factor


def kept_thickness(wildcards):
    return CONFIG.datasets[wildcards.dataset].keep_every.thickness


def disturbances_option(wildcards):
    disturbances = CONFIG.datasets[wildcards.dataset].keep_every.disturbances
    return [f"--disturbances={disturbances.canonical()}"] if disturbances else []


def degradation_settings(wildcards):
    return CONFIG.datasets[wildcards.dataset].degrade.canonical()


def images_option(wildcards):
    return "--images" if CONFIG.datasets[wildcards.dataset].images else ""


def conversion_command(wildcards):
    if wildcards.dataset in RAW:
        return "acquire"
    return "keep-every" if wildcards.dataset in THINNED else "degrade"


def conversion_arguments(wildcards, input):
    """Return the arguments that a `convert` worker has in common with the job that finishes the store."""
    name, out = wildcards.dataset, prefixed(ACQUIRED.format(dataset=wildcards.dataset))
    if name in RAW:
        options = ["--settings", acquisition_settings(wildcards)]
        return [*options, *last_file_option(wildcards), "--", name, out]
    if name in THINNED:
        thickness, factor = str(kept_thickness(wildcards)), str(kept_factor(wildcards))
        options = ["--thickness", thickness, *disturbances_option(wildcards)]
        return [*options, "--", input[0], factor, name, out]
    options = ["--settings", degradation_settings(wildcards)]
    return [*options, *images_option(wildcards).split(), "--", input[0], name, out]


def alignment_settings(wildcards):
    return CONFIG.alignment(wildcards.dataset).canonical()


def instrument_option(wildcards):
    instrument = CONFIG.datasets[wildcards.dataset].instrument
    return f"--instrument {instrument}" if instrument else ""


def registered_store(wildcards):
    """Return the store that the `align` workers share."""
    return prefixed(registered(wildcards.dataset))


def own_inputs(wildcards, input):
    """Return the inputs without the output of the previous job in the group."""
    after = input.get("after")
    return list(input)[: -1 if after else None]


def patch_settings(wildcards):
    """Return the settings of the patch store, which does not depend on the training."""
    model = model_with_patch_settings(CONFIG, wildcards.model, RUN_FOLDER)
    keys = {"task", "datasets", "factor", "thickness", "patches", "examples"}
    if model.network.architecture == "unet":  # some keys of `patches` are only for it
        keys.add("network")
    return as_argument(model.canonical(keys))


def patch_volumes(wildcards, input):
    """Return the inputs without the sections, which follow the volumes."""
    files = own_inputs(wildcards, input)
    return files[: len(files) - len(input.get("sections", []))]


def patch_sections(wildcards, input):
    stores = zip(section_datasets(wildcards.model), input.get("sections", []))
    return [f"--sections={name}={store}" for name, store in stores]


def patch_masks(wildcards):
    names = (
        *CONFIG.models[wildcards.model].datasets,
        *section_datasets(wildcards.model),
    )
    masks = {name: CONFIG.tissue_mask(name) for name in names}
    return [f"--tissue-mask={name}={mask}" for name, mask in masks.items() if mask]


def model_settings(wildcards):
    return as_argument(CONFIG.model_to_train(wildcards.model, RUN_FOLDER).canonical())


def launch_options(wildcards, resources, threads):
    """Return where a training runs; changing only resources or threads reruns nothing."""
    if resources.launcher == "local":
        return f"--processes {max(gpu_count(resources), 1)}{gpu_option(resources)}"
    request = shlex.quote(json.dumps(SCHEDULING.training_request(resources, threads)))
    launcher = f"--launcher {resources.launcher} --resources {request}"
    return launcher + gpu_option(resources)


def gpu_option(resources):
    """Return the option with which a job stops if it cannot use the GPU that it requests."""
    stops = resources.get("unusable_gpu") == "stop" and gpu_count(resources)
    return " --stop-if-gpu-unusable" if stops else ""


def imported_source(wildcards):
    return CONFIG.models[wildcards.model].weights


def task_of(wildcards):
    return CONFIG.models[wildcards.model].task


def run_folder(wildcards):
    """Return the folder that holds `experiments`, which `replace_prefix` may separate from `results`."""
    return str(FOLDERS["experiments"].parent)


def request_settings(wildcards):
    return as_argument(CONFIG.request_of(restoration(wildcards)).canonical())


def decision_option(wildcards, input):
    return [f"--decision={file}" for file in input.get("decision", [])]


def restoration_settings(wildcards):
    return restoration(wildcards).canonical()


def mask_option(mask):
    return [f"--tissue-mask={mask}"] if mask else []


def plan_mask_option(wildcards):
    return mask_option(CONFIG.restoration_mask(restoration(wildcards)))


def check_mask_option(wildcards):
    return mask_option(CONFIG.tissue_mask(wildcards.dataset))


def particles_option(wildcards):
    return f"--particles={CONFIG.datasets[wildcards.dataset].particles}"


def denoiser_option(wildcards, input):
    return [f"--denoiser={file}" for file in input.get("denoiser", [])[:1]]


def calibration_option(wildcards, input):
    return (
        f"--calibration {shlex.quote(input.calibration)}" if input.calibration else ""
    )


def precision_option(wildcards, resources):
    return f"--precision {resources.get('precision', 'auto')}"


def device_options(wildcards, resources):
    """Return how the network runs; this depends on the device, so the profile sets it."""
    mode = resources.get("compile")
    compiled = f" --compile {mode}" if mode else ""
    precision = precision_option(wildcards, resources)
    batch = resources.get("batch", "auto")
    return f"--batch {batch} {precision}{compiled}{gpu_option(resources)}"


def calibration_settings(wildcards):
    return restoration(wildcards).calibration.canonical()


def second_scan_option(wildcards):
    return "--second-scan" if calibrated_on(wildcards).second_scan else ""


def baselines_task(wildcards):
    return CONFIG.baselines_task(baselines_restoration(wildcards))


def lpips_option(wildcards):
    """Return the LPIPS weights, if given."""
    weights = CONFIG.lpips
    return f"--lpips {shlex.quote(weights)}" if weights else ""


def exported_file(wildcards):
    name = restoration(wildcards).file_name
    return prefixed(layout.exported_path(RESULTS, name, CONFIG.export))


def report_settings(wildcards):
    """Return the whole configuration; a function, as Snakemake takes braces in strings for wildcards."""
    return as_argument(CONFIG.canonical())


def left_out_option(wildcards):
    files = RUN.left_out
    return [f"--left-out={as_argument(json.dumps(files))}"] if files else []
