# The rules that are no stages. They connect the due jobs with targets and with your own rules.
from emdiffuse.project.jobs.orders import BLOCKED, FAILED
from emdiffuse.project.running.agenda import CHECKPOINT_FILE

RESULT_FILES = (
    rf"{re.escape(str(RUN.results))}/(report\.(html|csv|json)"
    r"|(acquired|registered|patches|restored|checks|evaluation|calibration)/.+\.(json|csv|png|done))"
    rf"|{re.escape(str(RUN.experiments))}/[^/]+/best/(model\.json|model\.safetensors|metrics\.json)"
)


rule result:
    """Stand for a file that a target or one of your rules names. It runs, and touches the file, if its job is due."""
    input:
        inputs_of_result,
    output:
        file=update(local("{file}")),
        # Snakemake compares inputs and code only if it has a record of every output, and this one is always new.
        done=touch(marker("result/{file}")),
    log:
        marker("result/{file}", ".log"),
    wildcard_constraints:
        file=RESULT_FILES,
    localrule: True
    conda:
        "../envs/emdiffuse.yaml"
    container:
        None
    shell:
        "touch -c -- {input:q} {output.file:q}"


rule short_jobs:
    """Run short jobs of several rules in one process, with the resources, logs and benchmarks of these rules.

    A failure stops only the jobs that depend on it. With `--resources group_minutes=0`, each job runs on its own.
    """
    input:
        earlier_jobs("short_jobs"),
    output:
        marker("short_jobs/{batch}"),
    log:
        "logs/short_jobs/{batch}.log",
    localrule: IN_CLUSTER_JOB
    conda:
        "../envs/emdiffuse.yaml"
    threads: batch_threads
    resources:
        **AGENDA.batching.requests(members),
    shell:
        "emdiffuse --log {log:q} --threads {threads} short-jobs {output:q}"


rule finish:
    """Fail if a job in a batch has failed. The batch itself succeeds, so that the other specimens continue."""
    input:
        once_judged(lambda wildcards: AGENDA.before_finish(wildcards.job)),
    output:
        marker("finish/{job}"),
    log:
        marker("finish/{job}", ".log"),
    retries: 0
    localrule: True
    conda:
        "../envs/emdiffuse.yaml"
    container:
        None
    params:
        outcomes=lambda wildcards: AGENDA.outcomes(wildcards.job),
    shell:
        f"! grep -rqx -e {FAILED} -e {BLOCKED} {{params.outcomes:q}} && touch {{output:q}}"


checkpoint raw_data:
    """Let your own rules make or update the raw data, before the jobs are compared with their receipts."""
    input:
        unpack(lambda wildcards: inputs_of_checkpoint()),
    output:
        local(f"{{folder}}/{CHECKPOINT_FILE}"),
    log:
        local(f"{{folder}}/{CHECKPOINT_FILE}.log"),
    localrule: True
    conda:
        "../envs/emdiffuse.yaml"
    container:
        None
    shell:
        "touch -- {input.stamp:q} {output:q}"


# A `use rule` statement that leaves it out evaluates this file without it.
AGENDA.checkpoint = getattr(checkpoints, "raw_data", AGENDA.checkpoint)
