# The report.


rule report:
    """Write the report of the whole project, and with `export` a page for each result.

    They are built from the finished stores and scores, so their settings change no number. The pages are not
    declared outputs, because Snakemake would delete them all whenever a specimen is added. A job for each would
    take far longer to start than to draw its page.

    Output: results/report.html, with its numbers in report.csv and report.json; the pages in results/exported.
    """
    input:
        restored=restored_volumes,
        inputs=shown_stores,
        alignments=alignments,
        histories=training_histories,
        evaluations=evaluations,
        checks=checks,
        after=previous_job("report"),
    output:
        report(
            multiext(
                REPORT.removesuffix(".html"), html=".html", csv=".csv", json=".json"
            ),
            caption="../report/report.rst",
            category="Report",
        ),
    log:
        "logs/report.log",
    group:
        short_jobs("report")
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: 1
    resources:
        **requests("report"),
    params:
        settings=report_settings,
        left_out=left_out_option,
    shell:
        "emdiffuse --log {log:q} --threads {threads} report "
        + prefixed(RESULTS)
        + " "
        + prefixed("experiments")
        + " {output.html:q}"
        " --settings {params.settings:q} {params.left_out:q}"
