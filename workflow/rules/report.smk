# The report.


rule report:
    """Write the report of the whole project.

    It is built from the finished stores and scores, so its settings change no number.

    Output: results/report.html, with its numbers in report.csv and report.json.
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
