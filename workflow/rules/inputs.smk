# The input files of the rules: one function per input, in pipeline order.
from emdiffuse.config.shipped import model_folder, retired_model_named
from emdiffuse.evaluation.provenance import needs_excerpt


def raw_files(wildcards):
    return RUN.raw_inputs(wildcards.dataset)


def origin_volume(wildcards):
    return ACQUIRED.format(dataset=CONFIG.origin(wildcards.dataset))


def conversion_inputs(wildcards):
    if wildcards.dataset in RAW:
        return raw_files(wildcards)
    return origin_volume(wildcards)


def helper_markers(rule, pattern):
    """Return the marker files of the workers that share a large dataset; a small one has none."""

    def files(wildcards):
        workers = SCHEDULING.workload.helpers(rule, wildcards.dataset)
        shares = [f"{number}-of-{workers}" for number in range(1, workers + 1)]
        return expand(pattern, dataset=wildcards.dataset, scatteritem=shares)

    return files


def training_volumes(wildcards):
    return [registered(name) for name in CONFIG.models[wildcards.model].datasets]


def section_datasets(model):
    """Return the thick sections to learn from. A dataset that is added later does not repeat the training."""
    names = CONFIG.sections_to_learn(model)
    is_stated = CONFIG.models[model].patches.sections is not None
    if is_stated or not layout.model(RUN_FOLDER, model).exists():
        return names
    return [name for name in names if Path(registered(name)).exists()]


def section_volumes(wildcards):
    return [ancient(registered(name)) for name in section_datasets(wildcards.model)]


def initial_model(wildcards):
    """Return the files of the starting model, if it is in the configuration."""
    initial = CONFIG.models[wildcards.model].training.init_from
    if initial not in CONFIG.models:
        return []
    return expand([DESCRIPTION, WEIGHTS], model=initial)


def imported_files_of(name):
    """Return the files of a model that is not trained here."""
    weights = CONFIG.models[name].weights
    if retired_model_named(weights):
        return []
    source = model_folder(weights)
    files = ("model.json", "model.safetensors")
    return [source / file for file in files] if source.is_dir() else [source]


def imported_weights(wildcards):
    return RUN.external_inputs(imported_files_of(wildcards.model))


def source_of(item):
    """Return the input of a restoration: the dataset, or its slices restored by another model."""
    if item.real_slices is None:
        return registered(CONFIG.input_store(item))
    return RESTORED.format(dataset=item.dataset, model=item.real_slices)


def source_volume(wildcards):
    return source_of(restoration(wildcards))


def model_description(wildcards):
    return DESCRIPTION.format(model=restoration(wildcards).model)


def model_weights(wildcards):
    return WEIGHTS.format(model=restoration(wildcards).model)


def denoiser_files(wildcards):
    return expand([DESCRIPTION, WEIGHTS], model=restoration(wildcards).denoiser or [])


def truth_volume(wildcards):
    return registered(CONFIG.truth_store(restoration(wildcards)))


def candidate_models(wildcards):
    """Return the files of all models that the decision for a restoration may choose."""
    request = CONFIG.request_of(restoration(wildcards))
    return expand([DESCRIPTION, WEIGHTS], model=request.models)


def decision_file(wildcards):
    item = restoration(wildcards)
    return [file_of(DECISION, item)] if CONFIG.is_decided(item) else []


def calibration_file(wildcards):
    """Return the calibration of a restoration, if it has one."""
    if restoration(wildcards).calibration is None:
        return []
    return file_of(CALIBRATION, restoration(wildcards))


def calibrated_on(wildcards):
    return CONFIG.calibrated_on(restoration(wildcards))


def calibration_restored(wildcards):
    return file_of(RESTORED, calibrated_on(wildcards))


def calibration_dataset(wildcards):
    return registered(CONFIG.input_store(calibrated_on(wildcards)))


def calibration_truth(wildcards):
    """Return the ground truth, or the second scan that replaces it."""
    return registered(CONFIG.truth_store(calibrated_on(wildcards)))


def baselines_file(wildcards):
    name = CONFIG.baselines(restoration(wildcards))
    return BASELINES.format(dataset=wildcards.dataset, baselines=name)


def baselines_restoration(wildcards):
    return CONFIG.restoration_with(wildcards.dataset, wildcards.baselines)


def baselines_dataset(wildcards):
    return source_of(baselines_restoration(wildcards))


def baselines_truth(wildcards):
    return registered(CONFIG.truth_store(baselines_restoration(wildcards)))


def restored_volumes(wildcards):
    return [file_of(RESTORED, item) for item in CONFIG.restorations]


def shown_stores(wildcards):
    """Return the inputs and ground truths of the restorations, except those deleted after an excerpt was kept."""
    files = []
    for item in CONFIG.restorations:
        if not needs_excerpt(CONFIG, item, FOLDERS["results"]):
            files += map(registered, CONFIG.shown_stores(item))
    return list(dict.fromkeys(files))


def alignments(wildcards):
    """Return the alignment metrics and figures of every dataset restored or trained on."""
    names = [item.dataset for item in CONFIG.restorations]
    names += [name for model in CONFIG.models.values() for name in model.datasets]
    return expand([QUALITY, QUALITY_FIGURE], dataset=list(dict.fromkeys(names)))


def training_histories(wildcards):
    """Return the training history of every model that this run trains and uses."""
    names = dict.fromkeys(name for item in CONFIG.restorations for name in item.models)
    return [HISTORY.format(model=name) for name in names if name in TRAINED]


def evaluations(wildcards):
    return [
        file_of(EVALUATION, item)
        for item in CONFIG.restorations
        if CONFIG.truth(item) is not None
    ]


def checks(wildcards):
    return [file_of(CHECK, CONFIG.restorations[index]) for index in RUN.checked]


def targets(wildcards):
    """Return the targets of a run: the models, the volumes, the report and its tables."""
    models = expand(DESCRIPTION, model=CONFIG.models)
    if not CONFIG.restorations:
        return [*models, *unfinished_stores()]
    tables = [
        Path(file).with_suffix(".csv") for file in (REPORT, *evaluations(wildcards))
    ]
    reports = [REPORT, Path(REPORT).with_suffix(".json"), *tables]
    volumes = restored_volumes(wildcards)
    if CONFIG.export:
        volumes += [file_of(EXPORT_DONE, item) for item in CONFIG.restorations]
    return [*map(str, reports), *volumes, *models, *unfinished_stores()]


def unfinished_stores():
    """Return stores whose zarr.json `emdiffuse verify --repair` removed; no other rule requests them."""
    files = expand([ACQUIRED, REGISTERED], dataset=list(CONFIG.datasets))
    files += expand(PATCHES, model=TRAINED)
    return [
        file
        for file in files
        if Path(prefixed(file)).parent.exists() and not Path(prefixed(file)).exists()
    ]
