"""Warnings at the start of a run: about what is unused, and omitted denoising."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from emdiffuse.config import Restoration
from emdiffuse.decision.in_project import ProjectRequest
from emdiffuse.decision.steps import Denoise
from emdiffuse.project.completion import Project, expected_decision
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.wording import abbreviated_list

MAX_LISTED_NAMES = 5
"""Largest number of names in one notice."""


def startup_notices(project: Project) -> Iterator[str]:
    """Yield the warnings with which a run of a project starts."""
    yield from _datasets_left_out(project)
    yield from _models_left_out(project)
    yield from _missing_steps(project)
    yield from _unused_keys(project)


def _format_names(names: list[str]) -> str:
    return abbreviated_list(names, MAX_LISTED_NAMES)


def _datasets_left_out(project: Project) -> Iterator[str]:
    used = project.supporting_datasets() | {item.dataset for item in project.restorations}
    unused = [name for name in project.datasets if name not in used]
    raw = [name for name in unused if project.datasets[name].source]
    others = [name for name in unused if name not in raw]
    if raw:
        yield (
            f"Left out, as no restoration or model uses these datasets: {_format_names(raw)}. To restore "
            f"one, add `- dataset: {raw[0]}` under `restorations`."
        )
    if others:
        yield (
            f"Left out, as no restoration or model uses these datasets: {_format_names(others)}. Add them to "
            "the `datasets` of a model, or to `restorations`."
        )


def _models_left_out(project: Project) -> Iterator[str]:
    used = set(project.models_to_make())
    used.update(name for request in project.requests.values() for name in request.models)
    unused = [name for name in project.models if name not in used]
    if unused:
        yield (
            f"Left out, as no restoration uses these models: {_format_names(unused)}. To make one, add it to "
            f"a restoration, or run Snakemake with the target 'experiments/{unused[0]}/best/model.json'."
        )


def _missing_steps(project: Project) -> Iterator[str]:
    datasets = [item.dataset for item in project.restorations if _lacks_denoising(project, item)]
    if datasets:
        yield (
            f"The restorations of {_format_names(list(dict.fromkeys(datasets)))} leave out denoising that "
            "`emdiffuse enhance` does for this instrument, which can cost several dB. Add `decide: true` to "
            "them to restore them again with all steps, or `decide: false` to keep them as they are."
        )


def _lacks_denoising(project: Project, item: Restoration) -> bool:
    """Return whether a restoration without `decide` omits denoising that the automatic choice would do."""
    dataset = project.datasets[item.dataset]
    if not dataset.instrument or item.decide is not None or item.denoiser or item.real_slices:
        return False
    if project.task_of(item).scale > 1:
        return False
    sampler = item.sampler.but(uncertainty=False)  # an old model may have no variance head
    request = ProjectRequest(dataset=dataset, model=item.model, sampler=sampler)
    try:
        decision = expected_decision(request, project.models)
    except ConfigError:
        return False
    denoise = decision.step(Denoise)
    if denoise is None:
        return False
    return decision.fills_gaps or (denoise.neighbours and not item.sampler.neighbours)


def _unused_keys(project: Project) -> Iterator[str]:
    datasets: dict[tuple[str, str], list[str]] = defaultdict(list)
    for item in project.restorations:
        if item.only_if_better and not (item.decide and project.request_of(item).fallbacks):
            reason = "it needs `decide`, and a trained model that another one can replace"
            datasets["only_if_better", reason].append(item.dataset)
        if item.decide:
            decision = expected_decision(project.request_of(item), project.models)
            for key, reason in decision.unused:
                if key in type(item.sampler).model_fields or key in ("model", "denoiser"):
                    datasets[key, reason].append(item.dataset)
    for (key, reason), names in datasets.items():
        yield f"`{key}` has no effect on {_format_names(names)}, because {reason}."
