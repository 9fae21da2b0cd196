# Patches: the training examples of a model.


rule patches:
    """Store the data on which a model is trained and validated.

    Training crops its patches anew from blocks, wherever they are neither blank nor masked. The patches for
    validation are fixed, and share no voxel with the blocks. A fine-tuned vemdiffuse-i also gets blocks of the thick
    sections that it will restore.

    Output: results/patches/{model}.zarr.
    """
    input:
        earlier_jobs("patches"),
    output:
        marker("patches/{model}"),
    log:
        "logs/patches/{model}.log",
    benchmark:
        benchmark_file("patches/{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("patches")
    resources:
        **requests("patches"),
    params:
        arguments=arguments("patches"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} patches {params.arguments:q}"
