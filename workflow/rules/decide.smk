# The decision on the steps of each restoration of raw data.


rule decide:
    """Choose the steps of a restoration, as `emdiffuse enhance` does.

    They follow from the instrument, and from the spacing of the slices that `acquire` has surveyed.
    A trained model that has won is first tested on the dataset, and the job fails if it does harm there.

    Output: results/restored/{dataset}/{model}/steps.json.
    """
    input:
        earlier_jobs("decide"),
    output:
        marker("decide/{dataset}/{model}"),
    log:
        "logs/decide/{dataset}-{model}.log",
    benchmark:
        benchmark_file("decide/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("decide")
    resources:
        **requests("decide"),
    params:
        arguments=arguments("decide"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} decide {params.arguments:q}"
