# Registers image pairs; checks the alignment of a volume's slices, or aligns them (`alignment.method`). Aligned volumes
# are passed on as hard links, not copied. results/registered/{dataset}.quality/ has a figure of every pair.


# The slices of a large volume are moved in steps: workers measure their motion, one job saves the displacements,
# workers write the aligned slices, and `register` finishes the store. For a small volume, `register` does it all.
rule motion:
    input:
        ACQUIRED,
    output:
        temp(MOTION_DONE),
    log:
        "logs/motion/{dataset}-{scatteritem}.log",
    benchmark:
        benchmark_file("motion/{dataset}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 2
    resources:
        **requests("motion"),
    params:
        out=registered_store,
        settings=alignment_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} move-slices {input:q} {params.out:q}"
        " --settings {params.settings:q} --measure --worker {wildcards.scatteritem} --done {output:q}"


rule displacements:
    input:
        volume=ACQUIRED,
        measured=helper_markers("motion", MOTION_DONE),
    output:
        temp(DISPLACEMENTS_DONE),
    log:
        "logs/displacements/{dataset}.log",
    benchmark:
        benchmark_file("displacements/{dataset}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 2
    resources:
        **requests("displacements"),
    params:
        out=registered_store,
        settings=alignment_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} move-slices {input.volume:q} {params.out:q}"
        " --settings {params.settings:q} --done {output:q}"


rule align:
    input:
        volume=ACQUIRED,
        displacements=DISPLACEMENTS_DONE,
    output:
        ALIGN_DONE,
    log:
        "logs/align/{dataset}-{scatteritem}.log",
    benchmark:
        benchmark_file("align/{dataset}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("align"),
    params:
        out=registered_store,
        settings=alignment_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} move-slices {input.volume:q} {params.out:q}"
        " --settings {params.settings:q} --worker {wildcards.scatteritem} --done {output:q}"


rule register:
    input:
        volume=ACQUIRED,
        aligned=helper_markers("align", ALIGN_DONE),
        after=previous_job("register"),
    output:
        volume=REGISTERED,
        quality=QUALITY,
        figure=report(
            QUALITY_FIGURE,
            caption="../report/register.rst",
            category="Registration",
        ),
    log:
        "logs/register/{dataset}.log",
    benchmark:
        benchmark_file("register/{dataset}")
    group:
        short_jobs("register")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("register")
    resources:
        **requests("register"),
    params:
        settings=alignment_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} register {input.volume:q}"
        " {output.volume:q} {output.quality:q} {output.figure:q} --settings {params.settings:q}"


# Pairs that are restored: their inputs become one stack, and their clean images, registered onto these, another.
rule split_pairs:
    input:
        ACQUIRED,
        after=previous_job("split_pairs"),
    output:
        images=registered("{dataset}/input"),
        truth=registered("{dataset}/truth"),
    log:
        "logs/split_pairs/{dataset}.log",
    benchmark:
        benchmark_file("split_pairs/{dataset}")
    group:
        short_jobs("split_pairs")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("split_pairs")
    resources:
        **requests("split_pairs"),
    params:
        pairs=own_inputs,
        settings=alignment_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} split-pairs {params.pairs:q} {output.images:q} {output.truth:q}"
        " --settings {params.settings:q}"
