# Conversion: raw files to OME-Zarr, and datasets that are derived from others.
# Names may contain spaces and begin with a dash: commands quote them, and `--` ends the options.


rule convert:
    """Convert one share of a large dataset; `acquire`, `keep_every` or `degrade` then finishes the store.

    Each worker writes its own shards into a hidden folder beside the store. A small dataset needs no workers.

    Output: shards of results/acquired/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("convert"),
    output:
        marker("convert/{dataset}/{scatteritem}"),
    log:
        "logs/convert/{dataset}-{scatteritem}.log",
    benchmark:
        benchmark_file("convert/{dataset}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("convert")
    resources:
        **requests("convert"),
    params:
        command=command("convert"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} {params.command:q}"


rule acquire:
    """Convert the raw files of a dataset to OME-Zarr.

    The voxels keep their type. The intensity range of each slice is measured here, once for all stages, and odd
    slices are found by comparing each with its neighbours.

    Output: results/acquired/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("acquire"),
    output:
        marker("acquire/{dataset}"),
    log:
        "logs/acquire/{dataset}.log",
    benchmark:
        benchmark_file("acquire/{dataset}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("acquire")
    resources:
        **requests("acquire"),
    params:
        arguments=arguments("acquire"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} acquire {params.arguments:q}"


rule keep_every:
    """Make an anisotropic volume from an isotropic one, whose omitted slices are the ground truth.

    Every nth slice is kept. With a `thickness`, it is averaged with the slices around it.

    Output: results/acquired/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("keep_every"),
    output:
        marker("keep_every/{dataset}"),
    log:
        "logs/acquire/{dataset}.log",
    benchmark:
        benchmark_file("acquire/{dataset}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("keep_every")
    resources:
        **requests("keep_every"),
    params:
        arguments=arguments("keep_every"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} keep-every {params.arguments:q}"


rule degrade:
    """Make noisy or coarse images from the slices of a clean volume, as pairs or alone.

    As in a microscope, a slice is blurred, then binned, and then gets Poisson and Gaussian noise.

    Output: results/acquired/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("degrade"),
    output:
        marker("degrade/{dataset}"),
    log:
        "logs/acquire/{dataset}.log",
    benchmark:
        benchmark_file("acquire/{dataset}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("degrade")
    resources:
        **requests("degrade"),
    params:
        arguments=arguments("degrade"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} degrade {params.arguments:q}"
