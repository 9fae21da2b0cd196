# Calibration of the uncertainty.


rule calibrate:
    """Scale the uncertainty of a restoration to intervals that contain the truth.

    The scale is that of risk-controlling prediction sets (Bates et al. 2021). It is found on another dataset, which
    has a ground truth and was restored by the same model.

    Output: results/calibration/{dataset}/{model}.json.
    """
    input:
        earlier_jobs("calibrate"),
    output:
        marker("calibrate/{dataset}/{model}"),
    log:
        "logs/calibrate/{dataset}-{model}.log",
    benchmark:
        benchmark_file("calibrate/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("calibrate")
    resources:
        **requests("calibrate"),
    params:
        arguments=arguments("calibrate"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} calibrate {params.arguments:q}"
