"""Read the GPUs that a profile requests: their number in `gpu`, `gres` or `slurm_extra`, and their type."""

import re
from collections.abc import Mapping
from typing import Any

from emdiffuse.project.rules import GPU_RULES
from emdiffuse.runtime.slurm.commands import parse_gpus

GPU_OPTION = re.compile(r"--gpus(-per-node)?[= ]+\S+|--gres[= ]+gpu(:[^\s,]+)?(?!\S)")
"""The options of sbatch that request nothing but GPUs."""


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
    if ":" in str(resources.get("gpu")):
        options += f" --gpus-per-node={resources['gpu']}"
    for name, value in re.findall(r"--(gres|gpus|gpus-per-node)[= ]+(?!--)(\S+)", options):
        # Convert the value to the syntax of --gres: "a100:2" becomes ",gpu:a100:2".
        if counts := parse_gpus(value if name == "gres" else re.sub("^|,", ",gpu:", value)):
            nodes = str(resources.get("nodes"))
            sharing = max(int(nodes), 1) if name == "gpus" and nodes.isdecimal() else 1
            return {model: count // sharing for model, count in counts.items()}
    return {}


def resources_of_rule(rule: str, defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a profile gives to a rule, from its `defaults` and the rule's `own` resources.

    A type of GPU among the defaults is meant for the rules that compute on one. Others get a GPU only by
    `gpu`, or by their own resources.
    """
    count = own.get("gpu", defaults.get("gpu", int(rule in GPU_RULES)))
    inherited = dict(defaults)
    if _listed_gpus(own) or not gpu_count({"gpu": count}):
        other_gres = [entry for entry in str(defaults.get("gres", "")).split(",") if not parse_gpus(entry)]
        other_options = GPU_OPTION.sub("", str(defaults.get("slurm_extra", ""))).strip()
        inherited |= {
            "gpu_model": None,
            "gres": ",".join(other_gres) or None,
            "slurm_extra": other_options or None,
        }
    return {name: value for name, value in {**inherited, **own}.items() if value is not None}
