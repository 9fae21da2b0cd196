"""Read the GPUs that a profile requests, and spell them as SLURM and Snakemake's plugin accept them.

Users give the number in `gpu`, `gres` or `slurm_extra`, and the type there or in `gpu_model`. The plugin
forbids most options in `slurm_extra`, and SLURM refuses a job that requests GPUs with and without a type.
"""

import re
from collections.abc import Mapping
from typing import Any

from emdiffuse.project.rules import GPU_RULES
from emdiffuse.runtime.slurm.commands import parse_gpus

GPU_OPTION = re.compile(r"--gpus(-per-node)?[= ]+\S+|--gres[= ]+gpu(:[^\s,]+)?(?!\S)")
"""The options of sbatch that request nothing but GPUs."""
TYPED_COUNT = re.compile(r"[\w.+-]+:\d+")
"""A value of `gpu` that names a type, as in ``a100:2``."""
MODEL_NAME = re.compile(r"[\w.+-]+")
"""A type of GPU, as opposed to an expression that Snakemake evaluates."""
FORBIDDEN_CHARACTERS = re.compile("[+-]")
"""The characters of a type that the plugin accepts only in `slurm_extra`."""


def gpu_count(resources: Mapping[str, Any]) -> int:
    """Return the GPUs per node in the resources of a rule: by `slurm_extra`, by `gres`, or by `gpu`."""
    if listed := _listed_gpus(resources):
        return sum(listed.values())
    count = str(resources.get("gpu", 0))
    return int(count) if count.isdecimal() else 1


def gpu_model(resources: Mapping[str, Any]) -> str:
    """Return the type of GPU in the resources of a rule, if they name one."""
    return str(resources.get("gpu_model") or next(iter(_listed_gpus(resources)), ""))


def _listed_gpus(resources: Mapping[str, Any]) -> dict[str, int]:
    """Return the GPUs per node by type, from `slurm_extra`, or else `gres`, or else a typed `gpu`."""
    # Write these resources as options of sbatch, without quotes.
    options = re.sub("['\"]", "", f"{resources.get('slurm_extra', '')} --gres={resources.get('gres', '')}")
    if _has_typed_count(resources):
        options += f" --gpus-per-node={resources['gpu']}"
    for name, value in re.findall(r"--(gres|gpus|gpus-per-node)[= ]+(?!--)(\S+)", options):
        # Convert the value to the syntax of --gres: "a100:2" becomes ",gpu:a100:2".
        if counts := parse_gpus(value if name == "gres" else re.sub("^|,", ",gpu:", value)):
            nodes = str(resources.get("nodes"))
            sharing = max(int(nodes), 1) if name == "gpus" and nodes.isdecimal() else 1
            return {model: count // sharing for model, count in counts.items()}
    return {}


def _has_typed_count(resources: Mapping[str, Any]) -> bool:
    return bool(TYPED_COUNT.fullmatch(str(resources.get("gpu"))))


def resources_of_rule(rule: str, defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a profile gives to a rule, from its `defaults` and the rule's `own` resources.

    A type of GPU among the defaults is meant for the rules that compute on one. Others get a GPU only by
    `gpu`, or by their own resources.
    """
    inherited = dict(defaults)
    if rule in GPU_RULES:
        if not _has_typed_count(defaults):
            inherited.pop("gpu", None)  # these rules declare their own
    elif not gpu_count({"gpu": own.get("gpu", defaults.get("gpu", 0))}):
        inherited |= without_gpus(defaults)
    if _listed_gpus(own):  # only the type is still open
        inherited |= without_gpus(defaults) | {"gpu_model": gpu_model(defaults) or None}
    if gpu_model(own):
        inherited.pop("gpu_model", None)
    return {name: value for name, value in {**inherited, **own}.items() if value is not None}


def without_gpus(resources: Mapping[str, Any]) -> dict[str, Any]:
    """Return the resources that name GPUs without them; those of which nothing remains are None."""
    changes: dict[str, Any] = dict.fromkeys(resources.keys() & {"gpu", "gpu_model"})
    gres = str(resources.get("gres", ""))
    if parse_gpus(gres):
        changes["gres"] = ",".join(entry for entry in gres.split(",") if not parse_gpus(entry)) or None
    extra = str(resources.get("slurm_extra", ""))
    if GPU_OPTION.search(extra):
        changes["slurm_extra"] = GPU_OPTION.sub("", extra).strip() or None
    return changes


def respelled_gpus(resources: Mapping[str, Any]) -> dict[str, Any]:
    """Return the changes after which resources request their GPUs in one way; None removes a resource.

    The user's own option is kept if the plugin accepts it, because a site may insist on that option.
    """
    count = gpu_count(resources)
    model = gpu_model(resources)
    if not count:
        return {"gpu_model": None}
    if len(_listed_gpus(resources)) > 1 or (model and not MODEL_NAME.fullmatch(model)):
        return {}

    amount = f"{model}:{count}".removeprefix(":")
    changes = without_gpus(resources)
    is_forbidden = FORBIDDEN_CHARACTERS.search(model)
    has_gres = "--gres" in resources["slurm_extra"] if "slurm_extra" in changes else "gres" in changes
    other_gres = changes.get("gres", resources.get("gres"))  # the plugin takes only one entry there
    if has_gres and not (other_gres or is_forbidden):
        return changes | {"gres": f"gpu:{amount}"}
    if has_gres or is_forbidden or "slurm_extra" in changes or _has_typed_count(resources):
        others = changes.get("slurm_extra", resources.get("slurm_extra")) or ""
        return changes | {"slurm_extra": f"{others} --gpus-per-node={amount}".strip()}
    return {"gpu_model": model} if model.isdecimal() else {}  # Snakemake would read 4090 as a number
