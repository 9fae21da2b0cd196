# Models: trained here or imported.


rule train:
    """Train or fine-tune a diffusion model on its patches.

    The weights that validate best are kept. With the resource `launcher: submitit`, the rule is a light process
    beside Snakemake that submits the training and follows its job, which requeues itself. Otherwise it is an
    ordinary job.

    Output: experiments/{model}/best/model.safetensors, with model.json and metrics.json. The state for resuming,
    and a picture of the first batch, are in experiments/{model}/run, which Snakemake never deletes.
    """
    input:
        patches=PATCHES,
        initial_model=initial_model,
    output:
        weights=WEIGHTS,
        model=DESCRIPTION,
        metrics=HISTORY,
    log:
        "logs/train/{model}.log",
    benchmark:
        benchmark_file("train/{model}")
    wildcard_constraints:
        model=one_of(TRAINED),
    retries: 0  # a submitted training requeues itself
    localrule: SCHEDULING.submits_training or IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    # The image has no SLURM client to submit a training with.
    container:
        None if SCHEDULING.submits_training else IMAGE
    # Or all cores of a smaller machine; more do not speed up a small network.
    threads: SCHEDULING.threads(renamed("train"), 8)
    resources:
        **requests("train", gpu=gpus("train"), launcher="local"),
    params:
        settings=model_settings,
        launch=launch_options,
    shell:
        "emdiffuse --log {log:q} --threads {threads} train --settings {params.settings:q} {params.launch}"
        " -- {input.patches:q} {wildcards.model:q} "
        + prefixed("experiments/{wildcards.model:q}")


rule import_weights:
    """Bring a model that is not trained here into the project.

    A pretrained model or the folder of a model is copied. A published checkpoint is converted to safetensors.

    Output: experiments/{model}/best/model.safetensors, with model.json.
    """
    input:
        imported_weights,
        after=previous_job("import_weights"),
    output:
        weights=WEIGHTS,
        model=DESCRIPTION,
    log:
        "logs/import_weights/{model}.log",
    benchmark:
        benchmark_file("import_weights/{model}")
    wildcard_constraints:
        model=one_of(IMPORTED),
    group:
        short_jobs("import_weights")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("import_weights"),
    params:
        source=imported_source,
        task=task_of,
    shell:
        "emdiffuse --log {log:q} --threads {threads} import-weights --task {params.task}"
        " --out "
        + prefixed("experiments/{wildcards.model:q}/best")
        + " -- {params.source:q}"
