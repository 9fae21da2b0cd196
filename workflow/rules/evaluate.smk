# Evaluation against a ground truth.


rule baselines:
    """Score classical methods against the ground truth.

    These are interpolations for volumes, and filters such as non-local means for images. Restorations with the same
    input, truth and task share the scores, so adding one reruns nothing.

    Output: results/evaluation/{dataset}/baselines/{baselines}.json.
    """
    input:
        earlier_jobs("baselines"),
    output:
        marker("baselines/{dataset}/{baselines}"),
    log:
        "logs/baselines/{dataset}-{baselines}.log",
    benchmark:
        benchmark_file("baselines/{dataset}-{baselines}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("baselines")
    resources:
        **requests("baselines"),
    params:
        arguments=arguments("baselines"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} baselines {params.arguments:q}"


rule evaluate:
    """Score a restoration against the ground truth, on the same voxels as the baselines.

    PSNR, SSIM and the other metrics are averaged over planes, with bootstrap intervals. In a volume, only the
    generated slices count.

    Output: results/evaluation/{dataset}/{model}.json, and a table in results/evaluation/{dataset}/{model}.csv.
    """
    input:
        earlier_jobs("evaluate"),
    output:
        marker("evaluate/{dataset}/{model}"),
    log:
        "logs/evaluate/{dataset}-{model}.log",
    benchmark:
        benchmark_file("evaluate/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("evaluate")
    resources:
        **requests("evaluate"),
    params:
        arguments=arguments("evaluate"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} evaluate {params.arguments:q}"
