# Evaluation against a ground truth.


rule baselines:
    """Score classical methods against the ground truth.

    These are interpolations for volumes, and filters such as non-local means for images. Restorations with the same
    input, truth and task share the scores, so adding one reruns nothing.

    Output: results/evaluation/{dataset}/baselines/{baselines}.json.
    """
    input:
        dataset=baselines_dataset,
        truth=baselines_truth,
        after=previous_job("baselines"),
    output:
        BASELINES,
    log:
        "logs/baselines/{dataset}-{baselines}.log",
    benchmark:
        benchmark_file("baselines/{dataset}-{baselines}")
    group:
        short_jobs("baselines")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("baselines")
    resources:
        **requests("baselines"),
    params:
        task=baselines_task,
        lpips=lpips_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} baselines {input.dataset:q} {input.truth:q} {output:q}"
        " --task {params.task} {params.lpips}"


rule evaluate:
    """Score a restoration against the ground truth, on the same voxels as the baselines.

    PSNR, SSIM and the other metrics are averaged over planes, with bootstrap intervals. In a volume, only the
    generated slices count.

    Output: results/evaluation/{dataset}/{model}.json, and a table in results/evaluation/{dataset}/{model}.csv.
    """
    input:
        restored=RESTORED,
        dataset=source_volume,
        truth=truth_volume,
        baselines=baselines_file,
        after=previous_job("evaluate"),
    output:
        json=EVALUATION,
        table=report(
            EVALUATION_TABLE,
            caption="../report/evaluate.rst",
            category="Evaluation",
        ),
    log:
        "logs/evaluate/{dataset}-{model}.log",
    benchmark:
        benchmark_file("evaluate/{dataset}-{model}")
    group:
        short_jobs("evaluate")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("evaluate")
    resources:
        **requests("evaluate"),
    params:
        lpips=lpips_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} evaluate {input.restored:q} {input.dataset:q} {input.truth:q}"
        " {output.json:q} --baselines {input.baselines:q} {params.lpips}"
