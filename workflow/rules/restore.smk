# Restoration: one plan, N workers that write the finest level, N that build the coarser ones, and one job to finish.


rule plan:
    """Divide a restoration into overlapping tiles, and create its empty result.

    The grid of tiles depends only on the volume and the settings, so any number of workers gives the same voxels.

    Output: results/restored/{dataset}/{model}/plan.json.
    """
    input:
        model=model_description,
        weights=model_weights,
        denoiser=denoiser_files,
        source=source_volume,
        decision=decision_file,
        calibration=calibration_file,
        after=previous_job("plan"),
    output:
        PLAN,
    log:
        "logs/plan/{dataset}-{model}.log",
    benchmark:
        benchmark_file("plan/{dataset}-{model}")
    group:
        short_jobs("plan")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("plan"),
    params:
        settings=restoration_settings,
        calibration=calibration_option,
        mask=plan_mask_option,
        denoiser=denoiser_option,
        decision=decision_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} plan {input.source:q} {input.model:q} {output:q}"
        " --settings {params.settings:q} {params.calibration} {params.mask:q} {params.denoiser:q} {params.decision:q}"


rule restore:
    """Restore one share of a volume.

    The networks denoise, enlarge or fill the gaps tile by tile, and the tiles are blended where they overlap. An
    interrupted worker resumes with the shards that it has not written.

    Output: the finest level of results/restored/{dataset}/{model}/restored.ome.zarr, and the marker
    results/restored/{dataset}/{model}/restored-{scatteritem}.done.
    """
    input:
        plan=PLAN,
        source=source_volume,
        model=model_description,
        weights=model_weights,
        denoiser=denoiser_files,
        after=previous_job("restore"),
    output:
        RESTORE_DONE,
    log:
        "logs/restore/{dataset}-{model}-{scatteritem}.log",
    benchmark:
        benchmark_file("restore/{dataset}-{model}-{scatteritem}")
    group:
        short_jobs("restore")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("restore")
    resources:
        **requests("restore", gpu=gpus("restore")),
    params:
        options=device_options,
    shell:
        "emdiffuse --log {log:q} --threads {threads} restore {input.plan:q} --worker {wildcards.scatteritem}"
        " --done {output:q} {params.options}"


rule stitch:
    """Build one share of the coarser levels that viewers need.

    Each level is averaged from the finer one. Reading the finest also verifies the checksum of every shard.

    Output: further levels of results/restored/{dataset}/{model}/restored.ome.zarr, and the marker
    results/restored/{dataset}/{model}/stitched-{scatteritem}.done.
    """
    input:
        plan=PLAN,
        source=source_volume,
        restored=markers("restore", RESTORE_DONE),
        after=previous_job("stitch"),
    output:
        STITCH_DONE,
    log:
        "logs/stitch/{dataset}-{model}-{scatteritem}.log",
    benchmark:
        benchmark_file("stitch/{dataset}-{model}-{scatteritem}")
    group:
        short_jobs("stitch")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: worker_threads("stitch", 1)
    resources:
        **requests("stitch"),
    shell:
        "emdiffuse --log {log:q} --threads {threads} stitch {input.plan:q} --worker {wildcards.scatteritem}"
        " --done {output:q}"


rule pyramid:
    """Finish a restored volume.

    The few coarsest levels are averaged from those of `stitch`. The metadata are written last, so a store that has
    them is complete. A stack is then compared with its measured slices, to see whether any detail was erased.

    Output: results/restored/{dataset}/{model}/restored.ome.zarr.
    """
    input:
        plan=PLAN,
        source=source_volume,
        stitched=markers("stitch", STITCH_DONE),
        after=previous_job("pyramid"),
    output:
        RESTORED,
    log:
        "logs/pyramid/{dataset}-{model}.log",
    benchmark:
        benchmark_file("pyramid/{dataset}-{model}")
    group:
        short_jobs("pyramid")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("pyramid"),
    shell:
        "emdiffuse --log {log:q} --threads {threads} pyramid {input.plan:q}"
