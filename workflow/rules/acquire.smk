# Conversion: raw files to OME-Zarr, and datasets that are derived from others.
# Names may contain spaces and begin with a dash: commands quote them, and `--` ends the options.


rule convert:
    """Convert one share of a large dataset; `acquire`, `keep_every` or `degrade` then finishes the store.

    Each worker writes its own shards into a hidden folder beside the store. A small dataset needs no workers.

    Output: the marker results/acquired/{dataset}-converted-{scatteritem}.done.
    """
    input:
        conversion_inputs,
    output:
        temp(CONVERT_DONE),
    log:
        "logs/convert/{dataset}-{scatteritem}.log",
    benchmark:
        benchmark_file("convert/{dataset}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: worker_threads("convert", 2)
    resources:
        **requests("convert"),
    params:
        command=conversion_command,
        arguments=conversion_arguments,
    shell:
        "emdiffuse --log {log:q} --threads {threads} {params.command}"
        " --worker {wildcards.scatteritem} --done {output:q} {params.arguments:q}"


rule acquire:
    """Convert the raw files of a dataset to OME-Zarr.

    The voxels keep their type. The intensity range of each slice is measured here, once for all stages, and odd
    slices are found by comparing each with its neighbours.

    Output: results/acquired/{dataset}.ome.zarr.
    """
    input:
        raw_files,
        helper_markers("convert", CONVERT_DONE),
        after=previous_job("acquire"),
    output:
        ACQUIRED,
    log:
        "logs/acquire/{dataset}.log",
    benchmark:
        benchmark_file("acquire/{dataset}")
    wildcard_constraints:
        dataset=one_of(RAW),
    group:
        short_jobs("acquire")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("acquire")
    resources:
        **requests("acquire"),
    params:
        settings=acquisition_settings,
        last_file=last_file_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} acquire"
        " --settings {params.settings:q} --survey {params.last_file:q} -- {wildcards.dataset:q} {output:q}"


rule keep_every:
    """Make an anisotropic volume from an isotropic one, whose omitted slices are the ground truth.

    Every nth slice is kept. With a `thickness`, it is averaged with the slices around it.

    Output: results/acquired/{dataset}.ome.zarr.
    """
    input:
        helper_markers("convert", CONVERT_DONE),
        volume=origin_volume,
        after=previous_job("keep_every"),
    output:
        ACQUIRED,
    log:
        "logs/acquire/{dataset}.log",
    benchmark:
        benchmark_file("acquire/{dataset}")
    wildcard_constraints:
        dataset=one_of(THINNED),
    group:
        short_jobs("keep_every")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("keep_every")
    resources:
        **requests("keep_every"),
    params:
        factor=kept_factor,
        thickness=kept_thickness,
        disturbances=disturbances_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} keep-every"
        " --thickness {params.thickness} {params.disturbances:q}"
        " -- {input.volume:q} {params.factor} {wildcards.dataset:q} {output:q}"


rule degrade:
    """Make noisy or coarse images from the slices of a clean volume, as pairs or alone.

    As in a microscope, a slice is blurred, then binned, and then gets Poisson and Gaussian noise.

    Output: results/acquired/{dataset}.ome.zarr.
    """
    input:
        helper_markers("convert", CONVERT_DONE),
        volume=origin_volume,
        after=previous_job("degrade"),
    output:
        ACQUIRED,
    log:
        "logs/acquire/{dataset}.log",
    benchmark:
        benchmark_file("acquire/{dataset}")
    wildcard_constraints:
        dataset=one_of(DEGRADED),
    group:
        short_jobs("degrade")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("degrade")
    resources:
        **requests("degrade"),
    params:
        settings=degradation_settings,
        images=images_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} degrade"
        " --settings {params.settings:q} {params.images} -- {input.volume:q} {wildcards.dataset:q} {output:q}"
