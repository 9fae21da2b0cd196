# The rules that are no stages. They connect the due jobs with targets and with your own rules.
from emdiffuse.project.jobs.orders import BLOCKED, FAILED, read_batch
from emdiffuse.project.running.agenda import CHECKPOINT_FILE

RESULT_FILES = (
    rf"{re.escape(str(RUN.results))}/(report\.(html|csv|json)"
    r"|(acquired|registered|patches|restored|checks|evaluation|calibration)/.+\.(json|csv|png|done))"
    rf"|{re.escape(str(RUN.experiments))}/[^/]+/best/(model\.json|model\.safetensors|metrics\.json)"
)

# What `snakemake --report` shows: the category and the suffixes of the files of each rule.
REPORTED = {
    "register": ("Registration", {".png"}),
    "evaluate": ("Evaluation", {".csv"}),
    "report": ("Report", {".html", ".csv", ".json"}),
}
CAPTIONS = workflow.current_basedir.join("../report")


def reported_files():
    for rule, (category, suffixes) in REPORTED.items():
        caption = CAPTIONS.join(f"{rule}.rst")
        for names, files in AGENDA.results_of(rule):
            for file in (file for file in files if file.suffix in suffixes):
                labels = {**names, "file": file.name}
                yield report(local(str(file)), caption, category, labels=labels)


def targets(wildcards):
    """Return the inputs of the rule `all`, which would run if it had none."""
    if RUN.invocation.executes or RUN.invocation.shows_all_jobs:
        files = once_judged(lambda wildcards: AGENDA.everything())(wildcards)
    else:
        files = list(reported_files())
    return files or ancient(local(emdiffuse.__file__))


def inputs_of_result(wildcards):
    if not RUN.invocation.is_main:
        return []
    if not AGENDA.makes(
        wildcards.file
    ):  # a missing input leaves the file to another rule
        return local(f"{wildcards.file}: no job of the configuration makes it")
    return once_judged(lambda wildcards: AGENDA.before_result(wildcards.file))(
        wildcards
    )


rule result:
    """Stand for a file that a target or one of your rules names. It runs, and touches the file, if its job is due."""
    input:
        inputs_of_result,
    output:
        file=update(local("{file}")),
        # Snakemake compares inputs and code only if it has a record of every output, and this one is always new.
        done=touch(marker("result/{file}")),
    wildcard_constraints:
        file=RESULT_FILES,
    localrule: True
    container:
        None
    shell:
        "touch -c -- {input:q} {output.file:q}"


def members(wildcards):
    return AGENDA.batches[marker_of("short_jobs", wildcards)]


def batch_threads(wildcards):
    if IN_CLUSTER_JOB:
        return read_batch(marker_of("short_jobs", wildcards)).threads
    return AGENDA.batching.threads(members(wildcards))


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
    retries: 0
    localrule: True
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
        local("{folder}/" + CHECKPOINT_FILE),
    localrule: True
    container:
        None
    shell:
        "touch -- {input.stamp:q} {output:q}"


def inputs_of_checkpoint():
    """Return the raw files. Snakemake makes a missing one only for a job that runs, which a stamp ensures."""
    is_missing = not all(map(os.path.exists, AGENDA.awaited_files))
    stamp = [local(AGENDA.stamp())] if is_missing else []
    return {"files": AGENDA.awaited_files, "stamp": stamp}


# A `use rule` statement that leaves it out evaluates this file without it.
AGENDA.checkpoint = getattr(checkpoints, "raw_data", AGENDA.checkpoint)
