# Files to hand over.


rule export_result:
    """Write a result in the format of the key `export`, under the name of its dataset.

    The file carries the voxel size and the methods paragraph. It is not a declared output, because Snakemake would
    delete it together with what users have added. The job's cores share a large TIFF, MRC or HDF5 file, and an
    interrupted job resumes it.

    Output: a file in results/exported, and the marker results/restored/{dataset}/{model}/exported.done.
    """
    input:
        restored=RESTORED,
        after=previous_job("export_result"),
    output:
        EXPORT_DONE,
    log:
        "logs/export_result/{dataset}-{model}.log",
    benchmark:
        benchmark_file("export_result/{dataset}-{model}")
    group:
        short_jobs("export_result")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("export_result")
    resources:
        **requests("export_result"),
    params:
        file=exported_file,
        format=CONFIG.export,
    shell:
        "emdiffuse --log {log:q} --threads {threads} export-result {input.restored:q} {params.file:q}"
        " --format {params.format} --done {output:q}"
