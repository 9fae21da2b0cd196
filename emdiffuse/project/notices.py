"""Warnings at the start of a run, about datasets and keys that have no effect."""

from collections import defaultdict
from collections.abc import Iterator

from emdiffuse.project.completion import Project, expected_decision
from emdiffuse.runtime.wording import abbreviated_list

MAX_LISTED_NAMES = 5
"""Largest number of names in one notice."""


def startup_notices(project: Project) -> Iterator[str]:
    """Yield the warnings with which a run of a project starts."""
    yield from _datasets_left_out(project)
    yield from _unused_keys(project)


def _format_names(names: list[str]) -> str:
    return abbreviated_list(names, MAX_LISTED_NAMES)


def _datasets_left_out(project: Project) -> Iterator[str]:
    used = project.supporting_datasets() | {item.dataset for item in project.restorations}
    unused = [name for name in project.datasets if name not in used]
    if unused:
        yield (
            f"Left out, as no restoration or model uses these datasets: {_format_names(unused)}. Add them to "
            "the `datasets` of a model, or to `restorations`."
        )


def _unused_keys(project: Project) -> Iterator[str]:
    datasets: dict[tuple[str, str], list[str]] = defaultdict(list)
    for item in project.restorations:
        if project.is_decided(item):
            decision = expected_decision(project.request_of(item), project.models)
            for key, reason in decision.unused:
                if key in type(item.sampler).model_fields or key in ("model", "denoiser"):
                    datasets[key, reason].append(item.dataset)
    for (key, reason), names in datasets.items():
        yield f"`{key}` has no effect on {_format_names(names)}, because {reason}."
