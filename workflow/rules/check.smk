# Evaluation without a ground truth.


rule check:
    """Test a model on the data themselves, without ground truth: for stacks with gaps, or for all with `check: true`.

    For a model of gaps, measured slices are left out, and are both restored and interpolated from the others. For a
    denoiser, what it removed is examined for traces of tissue. Super-resolution enlarges a binned copy.

    Output: results/checks/{dataset}/{model}.json.
    """
    input:
        earlier_jobs("check"),
    output:
        marker("check/{dataset}/{model}"),
    log:
        "logs/check/{dataset}-{model}.log",
    benchmark:
        benchmark_file("check/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("check")
    resources:
        **requests("check"),
    params:
        arguments=arguments("check"),
        options=lambda wildcards, resources: check_options(resources),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} check-dataset {params.arguments:q} {params.options}"
