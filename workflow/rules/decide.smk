# The decision on the steps of each restoration of raw data.


rule decide:
    """Choose the steps of a restoration, as `emdiffuse enhance` does.

    They follow from the instrument, and from the spacing of the slices that `acquire` has surveyed.
    A trained model is first tested on the dataset, against the model that it would replace.

    Output: results/restored/{dataset}/{model}/steps.json.
    """
    input:
        source=source_volume,
        models=candidate_models,
        after=previous_job("decide"),
    output:
        DECISION,
    log:
        "logs/decide/{dataset}-{model}.log",
    benchmark:
        benchmark_file("decide/{dataset}-{model}")
    group:
        short_jobs("decide")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("decide"),
    params:
        run=run_folder,
        settings=request_settings,
    shell:
        "emdiffuse --log {log:q} --threads {threads} decide --settings {params.settings:q}"
        " -- {input.source:q} {params.run:q} {output:q}"
