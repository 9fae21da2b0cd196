# Alignment. A large volume passes through `motion`, `displacements` and `align` before `register` finishes its store.
# For a small volume and for pairs, `register` does it all.


rule motion:
    """Measure the motion between the slices of one share of a large volume.

    Patches of neighbouring slices are matched by correlation, from coarse to fine.

    Output: measurements in a hidden folder beside results/registered/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("motion"),
    output:
        marker("motion/{dataset}/{scatteritem}"),
    log:
        "logs/motion/{dataset}-{scatteritem}.log",
    benchmark:
        benchmark_file("motion/{dataset}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("motion")
    resources:
        **requests("motion"),
    params:
        arguments=arguments("motion"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} move-slices {params.arguments:q}"


rule displacements:
    """Work out how far each slice of a large volume is to be moved.

    The measured motion is divided into the displacement of whole slices, which is corrected, and the slow drift of
    the tissue, which is kept.

    Output: transforms in a hidden folder beside results/registered/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("displacements"),
    output:
        marker("displacements/{dataset}"),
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
        arguments=arguments("displacements"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} move-slices {params.arguments:q}"


rule align:
    """Write one share of the aligned slices of a large volume.

    Each slice is resampled once, into a hidden folder that `register` then turns into the store.

    Output: shards of results/registered/{dataset}.ome.zarr.
    """
    input:
        earlier_jobs("align"),
    output:
        marker("align/{dataset}/{scatteritem}"),
    log:
        "logs/align/{dataset}-{scatteritem}.log",
    benchmark:
        benchmark_file("align/{dataset}-{scatteritem}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("align")
    resources:
        **requests("align"),
    params:
        arguments=arguments("align"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} move-slices {params.arguments:q}"


rule register:
    """Register image pairs, or align the slices of a volume.

    A pair gets a homography, and then optical flow (RAFT), tile by tile. Slices are matched by correlation, and are
    moved or only checked, as `alignment.method` says. A volume that stays as it is becomes hard links, not a copy.

    Output: results/registered/{dataset}.ome.zarr, and the measurements in results/registered/{dataset}.quality.json
    and results/registered/{dataset}.quality.png. For pairs, the folder {dataset}.quality beside them has a figure
    of each.
    """
    input:
        earlier_jobs("register"),
    output:
        marker("register/{dataset}"),
    log:
        "logs/register/{dataset}.log",
    benchmark:
        benchmark_file("register/{dataset}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("register")
    resources:
        **requests("register"),
    params:
        arguments=arguments("register"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} register {params.arguments:q}"


rule split_pairs:
    """Split the pairs that are to be restored into a stack of inputs and a stack of ground truths.

    The clean image is registered onto the input with RAFT, so that the input keeps its pixels and its noise.

    Output: results/registered/{dataset}/input.ome.zarr and results/registered/{dataset}/truth.ome.zarr.
    """
    input:
        earlier_jobs("split_pairs"),
    output:
        marker("split_pairs/{dataset}"),
    log:
        "logs/split_pairs/{dataset}.log",
    benchmark:
        benchmark_file("split_pairs/{dataset}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("split_pairs")
    resources:
        **requests("split_pairs"),
    params:
        arguments=arguments("split_pairs"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} split-pairs {params.arguments:q}"
