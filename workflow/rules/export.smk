# Files to hand over.


rule export_result:
    """Write a result in the format of the key `export`, under the name of its dataset.

    It comes with what was measured, and separate images get a file each. The job's cores share a large TIFF, MRC or HDF5 file, and an
    interrupted job resumes it.

    Output: results/restored/{dataset}/{model}/exported, which the end of the run links into results/exported.
    """
    input:
        earlier_jobs("export_result"),
    output:
        marker("export_result/{dataset}/{model}"),
    log:
        "logs/export_result/{dataset}-{model}.log",
    benchmark:
        benchmark_file("export_result/{dataset}-{model}")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("export_result")
    resources:
        **requests("export_result"),
    params:
        arguments=arguments("export_result"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} export-result {params.arguments:q}"
