# The inputs of the rule `all`, and of the rules in scheduling.smk.
from emdiffuse.project.jobs.orders import read_batch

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


def members(wildcards):
    return AGENDA.batches[marker_of("short_jobs", wildcards)]


def batch_threads(wildcards):
    if IN_CLUSTER_JOB:
        return read_batch(marker_of("short_jobs", wildcards)).threads
    return AGENDA.batching.threads(members(wildcards))


def inputs_of_checkpoint():
    """Return the raw files. Snakemake makes a missing one only for a job that runs, which a stamp ensures."""
    is_missing = not all(map(os.path.exists, AGENDA.awaited_files))
    stamp = [local(AGENDA.stamp())] if is_missing else []
    return {"files": AGENDA.awaited_files, "stamp": stamp}
