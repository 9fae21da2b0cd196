# Models: trained here or imported.
LAUNCHER = SCHEDULING.destinations.launcher


rule train:
    """Train or fine-tune a diffusion model on its patches.

    The weights that validate best are kept. With the resource `launcher: submitit`, the rule is a light process
    beside Snakemake that submits the training and follows its job, which requeues itself. Otherwise it is an
    ordinary job.

    Output: experiments/{model}/best/model.safetensors, with model.json and metrics.json. The state for resuming,
    and a picture of the first batch, are in experiments/{model}/run.
    """
    input:
        earlier_jobs("train"),
    output:
        marker("train/{model}"),
    log:
        "logs/train/{model}.log",
    benchmark:
        benchmark_file("train/{model}")
    retries: 0  # a submitted training requeues itself
    localrule: LAUNCHER == "submitit" or IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    # The image has no SLURM client to submit a training with.
    container:
        None if LAUNCHER == "submitit" else IMAGE
    # Or all cores of a smaller machine; more do not speed up a small network.
    threads: 8
    resources:
        **requests("train", launcher=LAUNCHER),
    params:
        arguments=arguments("train"),
        launch=launch_options,
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} train {params.launch} {params.arguments:q}"


rule import_weights:
    """Bring a model that is not trained here into the project.

    A pretrained model or the folder of a model is copied. A published checkpoint is converted to safetensors.

    Output: experiments/{model}/best/model.safetensors, with model.json.
    """
    input:
        earlier_jobs("import_weights"),
    output:
        marker("import_weights/{model}"),
    log:
        "logs/import_weights/{model}.log",
    benchmark:
        benchmark_file("import_weights/{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("import_weights")
    resources:
        **requests("import_weights"),
    params:
        arguments=arguments("import_weights"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} import-weights {params.arguments:q}"
