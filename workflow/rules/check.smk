# Evaluation without a ground truth.


rule check:
    """Test a model on the data themselves, without ground truth: for stacks with gaps, or for all with `check: true`.

    For a model of gaps, measured slices are left out, and are both restored and interpolated from the others. For a
    denoiser, what it removed is examined for traces of tissue. Super-resolution enlarges a binned copy.

    Output: results/checks/{dataset}/{model}.json.
    """
    input:
        source=source_volume,
        model=model_description,
        weights=model_weights,
        denoiser=denoiser_files,
        decision=decision_file,
        after=previous_job("check"),
    output:
        CHECK,
    log:
        "logs/check/{dataset}-{model}.log",
    benchmark:
        benchmark_file("check/{dataset}-{model}")
    group:
        short_jobs("check")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("check")
    resources:
        **requests("check"),
    params:
        settings=restoration_settings,
        mask=check_mask_option,
        denoiser=denoiser_option,
        decision=decision_option,
        particles=particles_option,
        precision=precision_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} check-dataset {input.source:q} {input.model:q} {output:q}"
        " --settings {params.settings:q} {params.mask:q} {params.denoiser:q} {params.decision:q}"
        " {params.particles:q} {params.precision}"
