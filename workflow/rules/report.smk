# The report.


rule report:
    """Write the report of the whole project, and with `export` draw the page of each result.

    They are built from the finished stores and scores, so their settings change no number. A job for each would
    take far longer to start than to draw its page.

    Output: results/report.html, with its numbers in report.csv and report.json; page.json beside each export.
    """
    input:
        earlier_jobs("report"),
    output:
        marker("report"),
    log:
        "logs/report.log",
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: threads_of("report")
    resources:
        **requests("report"),
    params:
        arguments=arguments("report"),
    shell:
        "emdiffuse --log {log:q} --job {output:q} --threads {threads} report {params.arguments:q}"
