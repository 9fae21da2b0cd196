# Calibration of the uncertainty.


rule calibrate:
    """Scale the uncertainty of a restoration to intervals that contain the truth.

    The scale is that of risk-controlling prediction sets (Bates et al. 2021). It is found on another dataset, which
    has a ground truth and was restored by the same model.

    Output: results/calibration/{dataset}/{model}.json.
    """
    input:
        restored=calibration_restored,
        dataset=calibration_dataset,
        truth=calibration_truth,
        after=previous_job("calibrate"),
    output:
        CALIBRATION,
    log:
        "logs/calibrate/{dataset}-{model}.log",
    benchmark:
        benchmark_file("calibrate/{dataset}-{model}")
    group:
        short_jobs("calibrate")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("calibrate"),
    params:
        settings=calibration_settings,
        second_scan=second_scan_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} calibrate {input.restored:q} {input.dataset:q} {input.truth:q}"
        " {output:q} --settings {params.settings:q} {params.second_scan}"
