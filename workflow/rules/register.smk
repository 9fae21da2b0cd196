# Alignment. A large volume passes through `motion`, `displacements` and `align` before `register` finishes its store.
# For a small volume and for pairs, `register` does it all.


rule motion:
    """Measure the motion between the slices of one share of a large volume.

    Patches of neighbouring slices are matched by correlation, from coarse to fine.

    Output: the marker results/registered/{dataset}-measured-{scatteritem}.done.
    """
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
    threads: worker_threads("motion", 2)
    resources:
        **requests("motion"),
    params:
        out=registered_store,
        settings=alignment_settings,
        instrument=instrument_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} move-slices {input:q} {params.out:q}"
        " --settings {params.settings:q} {params.instrument} --measure --worker {wildcards.scatteritem} --done {output:q}"


rule displacements:
    """Work out how far each slice of a large volume is to be moved.

    The measured motion is divided into the displacement of whole slices, which is corrected, and the slow drift of
    the tissue, which is kept.

    Output: the marker results/registered/{dataset}-estimated.done.
    """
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
        instrument=instrument_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} move-slices {input.volume:q} {params.out:q}"
        " --settings {params.settings:q} {params.instrument} --done {output:q}"


rule align:
    """Write one share of the aligned slices of a large volume.

    Each slice is resampled once, into a hidden folder that `register` then turns into the store.

    Output: the marker results/registered/{dataset}-aligned-{scatteritem}.done.
    """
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
    threads: worker_threads("align", 1)
    resources:
        **requests("align"),
    params:
        out=registered_store,
        settings=alignment_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} move-slices {input.volume:q} {params.out:q}"
        " --settings {params.settings:q} --worker {wildcards.scatteritem} --done {output:q}"


rule register:
    """Register image pairs, or align the slices of a volume.

    A pair gets a homography, and then optical flow (RAFT), tile by tile. Slices are matched by correlation, and are
    moved or only checked, as `alignment.method` says. A volume that stays as it is becomes hard links, not a copy.

    Output: results/registered/{dataset}.ome.zarr, and the measurements in results/registered/{dataset}.quality.json
    and results/registered/{dataset}.quality.png. For pairs, the folder {dataset}.quality beside them has a figure
    of each.
    """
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
        instrument=instrument_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} register {input.volume:q}"
        " {output.volume:q} {output.quality:q} {output.figure:q} --settings {params.settings:q} {params.instrument}"


rule split_pairs:
    """Split the pairs that are to be restored into a stack of inputs and a stack of ground truths.

    The clean image is registered onto the input with RAFT, so that the input keeps its pixels and its noise.

    Output: results/registered/{dataset}/input.ome.zarr and results/registered/{dataset}/truth.ome.zarr.
    """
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
