# Restores a volume: one plan, N workers that write level 0, N that build the coarser levels, and one job for the metadata.


rule plan:
    input:
        model=DESCRIPTION,
        weights=WEIGHTS,
        source=source_volume,
        calibration=calibration_file,
    output:
        PLAN,
    log:
        "logs/plan/{dataset}-{model}.log",
    benchmark:
        benchmark_file("plan/{dataset}-{model}")
    group:
        short_jobs("plan")
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        mem_mb=memory(1000),
        runtime=minutes("plan"),
        group_minutes=group_slot,
    params:
        settings=restoration_settings,
        calibration=calibration_option,
        mask=plan_mask_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} plan {input.source:q} {input.model:q} {output:q}"
        " --settings {params.settings:q} {params.calibration} {params.mask:q}"


rule restore:
    input:
        plan=PLAN,
        source=source_volume,
        model=DESCRIPTION,
        weights=WEIGHTS,
    output:
        RESTORE_DONE,
    log:
        "logs/restore/{dataset}-{model}-{scatteritem}.log",
    benchmark:
        benchmark_file("restore/{dataset}-{model}-{scatteritem}")
    group:
        short_jobs("restore")
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        mem_mb=planned_memory("restore"),
        runtime=planned_minutes,
        group_minutes=group_slot,
    params:
        options=device_options,
    shell:
        "emdiffuse --log {log:q} --threads {threads} restore {input.plan:q} --worker {wildcards.scatteritem}"
        " --done {output:q} {params.options}"


rule stitch:
    input:
        plan=PLAN,
        source=source_volume,
        restored=markers("restore", RESTORE_DONE),
    output:
        STITCH_DONE,
    log:
        "logs/stitch/{dataset}-{model}-{scatteritem}.log",
    benchmark:
        benchmark_file("stitch/{dataset}-{model}-{scatteritem}")
    group:
        short_jobs("stitch")
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        mem_mb=planned_memory("stitch"),
        runtime=minutes("stitch"),
        group_minutes=group_slot,
    shell:
        "emdiffuse --log {log:q} --threads {threads} stitch {input.plan:q} --worker {wildcards.scatteritem}"
        " --done {output:q}"


rule pyramid:
    input:
        plan=PLAN,
        source=source_volume,
        stitched=markers("stitch", STITCH_DONE),
    output:
        RESTORED,
    log:
        "logs/pyramid/{dataset}-{model}.log",
    benchmark:
        benchmark_file("pyramid/{dataset}-{model}")
    group:
        short_jobs("pyramid")
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        mem_mb=planned_memory("pyramid"),
        runtime=minutes("pyramid"),
        group_minutes=group_slot,
    shell:
        "emdiffuse --log {log:q} --threads {threads} pyramid {input.plan:q}"
