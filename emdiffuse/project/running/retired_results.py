"""Tell the user which finished work of a project rests on a retired model, and how to make it again."""

import re
import shlex
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config import Config, layout
from emdiffuse.config.shipped import RetiredModel, retired_model_named
from emdiffuse.decision.record import with_decisions
from emdiffuse.models.retired import retired_model_of, retired_models_behind
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.provenance import read_provenance

SELECTING_OPTIONS = re.compile(
    r"-[nfFp]*[nfF]p?|-[RUO-]|--(dry-?run|force|forceall|forcerun|until|omit-from)(=.*)?"
)
"""Options that choose which jobs run, and the ``--`` before targets; a repeated command leaves them out."""


class RetiredWork(NamedTuple):
    """A result or a trained model that a `retired` version has made.

    * subject: what a message calls it.
    * is_pinned: whether the configuration names that version by its number.
    * output: the file to force; None if another name in the configuration is enough to make it again.
    """

    retired: RetiredModel
    subject: str
    is_pinned: bool
    output: Path | None


def print_retired_work(config: Config, folder: Path, targets: Collection[str]) -> None:
    """List the work of retired models in a run's folder, if there is any; `targets` are those of the run."""
    works = [*_restorations(config, folder), *_training_runs(config, folder)]
    if not works:
        return
    subjects = defaultdict(list)
    for work in works:
        subjects[work.retired].append(work.subject)
    lines = ["Retired models have made some of these results:"]
    for retired, names in subjects.items():
        lines.append(f"  {abbreviated_list(names)}: {retired.name}, which {retired.fault}")

    pinned = dict.fromkeys(work.retired for work in works if work.is_pinned)
    edits = "".join(f"replace {old.name} by {old.successor} in the configuration, " for old in pinned)
    forced = dict.fromkeys(str(work.output) for work in works if work.output)
    command = [*_whole_run_command(targets), *(["--forcerun", *forced] if forced else [])]
    lines.append(f"To make them again with the current models, {edits}{'and ' if edits else ''}run:")
    print(*lines, f"  {shlex.join(command)}", sep="\n", file=sys.stderr)


def _restorations(config: Config, folder: Path) -> Iterator[RetiredWork]:
    results = folder / layout.RESULTS
    for item in with_decisions(config, results).restorations:
        named = {retired_model_named(config.models[name].weights) for name in item.models}
        plan = layout.plan(results, item.dataset, item.label)
        for retired in retired_models_behind(layout.restored_store(results, item.dataset, item.label)):
            # A version that is named by its number brings its own denoiser, which goes when it does.
            if not any(model and model.denoiser == retired.name for model in named):
                is_pinned = retired in named
                yield RetiredWork(retired, item.title, is_pinned, None if is_pinned else plan)


def _training_runs(config: Config, folder: Path) -> Iterator[RetiredWork]:
    for name, model in config.models.items():
        start = model.training.init_from
        if start is None:
            continue
        weights = config.models[start].weights if start in config.models else start
        output = layout.model(folder, name) / "model.json"
        with suppress(StoreError):  # it is unfinished
            for retired in filter(None, map(retired_model_of, read_provenance(output).inputs)):
                subject = f"the starting weights of {name}"
                yield RetiredWork(retired, subject, retired == retired_model_named(weights), output)


def _whole_run_command(targets: Collection[str]) -> list[str]:
    """Return the user's command without its targets, and without the options that choose jobs."""
    words = ["snakemake"]
    is_kept = True
    for word in sys.argv[1:]:
        if word.startswith("-"):
            is_kept = not SELECTING_OPTIONS.fullmatch(word)
        if is_kept and word not in targets:
            words.append(word)
    return words
