# Restoration: one plan, N workers that write the finest level, N that build the coarser ones, and one job to finish.


rule plan:
    """Divide a restoration into overlapping tiles, and create its empty result.

    The grid of tiles depends only on the volume and the settings, so any number of workers gives the same voxels.

    Output: results/restored/{dataset}/{model}/plan.json.
    """
    input:
        earlier_jobs("plan"),
    output:
        marker("plan/{dataset}/{model}"),
    log:
        "logs/plan/{dataset}-{model}.log",
    benchmark:
        benchmark_file("plan/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("plan")
    resources:
        **requests("plan"),
    params:
        arguments=arguments("plan"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} plan {params.arguments:q}"


rule restore:
    """Restore one share of a volume.

    The networks denoise, enlarge or fill the gaps tile by tile, and the tiles are blended where they overlap. An
    interrupted worker resumes with the shards that it has not written.

    Output: the finest level of results/restored/{dataset}/{model}/restored.ome.zarr.
    """
    input:
        earlier_jobs("restore"),
    output:
        marker("restore/{dataset}/{model}/{scatteritem}"),
    log:
        "logs/restore/{dataset}-{model}-{scatteritem}.log",
    benchmark:
        benchmark_file("restore/{dataset}-{model}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("restore")
    resources:
        **requests("restore"),
    params:
        arguments=arguments("restore"),
        options=lambda wildcards, resources: restore_options(resources),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} restore {params.arguments:q} {params.options}"


rule stitch:
    """Build one share of the coarser levels that viewers need.

    Each level is averaged from the finer one. Reading the finest also verifies the checksum of every shard.

    Output: further levels of results/restored/{dataset}/{model}/restored.ome.zarr.
    """
    input:
        earlier_jobs("stitch"),
    output:
        marker("stitch/{dataset}/{model}/{scatteritem}"),
    log:
        "logs/stitch/{dataset}-{model}-{scatteritem}.log",
    benchmark:
        benchmark_file("stitch/{dataset}-{model}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("stitch")
    resources:
        **requests("stitch"),
    params:
        arguments=arguments("stitch"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} stitch {params.arguments:q}"


rule pyramid:
    """Finish a restored volume.

    The few coarsest levels are averaged from those of `stitch`. The metadata are written last, so a store that has
    them is complete. A stack is then compared with its measured slices, to see whether any detail was erased.

    Output: results/restored/{dataset}/{model}/restored.ome.zarr.
    """
    input:
        earlier_jobs("pyramid"),
    output:
        marker("pyramid/{dataset}/{model}"),
    log:
        "logs/pyramid/{dataset}-{model}.log",
    benchmark:
        benchmark_file("pyramid/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("pyramid")
    resources:
        **requests("pyramid"),
    params:
        arguments=arguments("pyramid"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} pyramid {params.arguments:q}"
