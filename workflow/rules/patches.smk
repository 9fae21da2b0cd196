# Patches: the training examples of a model.


rule patches:
    """Store the data on which a model is trained and validated.

    Training crops its patches anew from blocks, wherever they are neither blank nor masked. The patches for
    validation are fixed, and share no voxel with the blocks. A fine-tuned vemdiffuse-i also gets blocks of the thick
    sections that it will restore.

    Output: results/patches/{model}.zarr.
    """
    input:
        training_volumes,
        sections=section_volumes,
        after=previous_job("patches"),
    output:
        PATCHES,
    log:
        "logs/patches/{model}.log",
    benchmark:
        benchmark_file("patches/{model}")
    group:
        short_jobs("patches")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("patches"),
    params:
        volumes=patch_volumes,
        settings=patch_settings,
        masks=patch_masks,
        sections=patch_sections,
    shell:
        "emdiffuse --log {log:q} --threads {threads} patches {params.volumes:q} --out {output:q}"
        " --settings {params.settings:q} {params.masks:q} {params.sections:q}"
