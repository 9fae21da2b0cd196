# Tests restorations without ground truth on the data themselves: `check: true`.


rule check:
    input:
        source=source_volume,
        model=DESCRIPTION,
        weights=WEIGHTS,
    output:
        CHECK,
    log:
        "logs/check/{dataset}-{model}.log",
    benchmark:
        benchmark_file("check/{dataset}-{model}")
    group:
        short_jobs("check")
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("check")
    resources:
        mem_mb=memory(4000),
        runtime=minutes("check"),
        group_minutes=group_slot,
    params:
        settings=restoration_settings,
        mask=check_mask_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} check-dataset {input.source:q} {input.model:q} {output:q}"
        " --settings {params.settings:q} {params.mask:q}"
