"""The options of commands that follow from the resources of their rules. They change no job's receipt."""

from collections.abc import Mapping
from typing import Any

from emdiffuse.project.running.cluster.gpus import gpu_count


def gpu_option(resources: Mapping[str, Any]) -> str:
    """Return the option with which a job stops if it cannot use the GPU that it requests."""
    stops = resources.get("unusable_gpu") == "stop" and gpu_count(resources)
    return " --stop-if-gpu-unusable" if stops else ""


def check_options(resources: Mapping[str, Any]) -> str:
    """Return the precision of the network."""
    return f"--precision {resources.get('precision', 'auto')}"


def restore_options(resources: Mapping[str, Any]) -> str:
    """Return how the network runs; this depends on the device, so the profile sets it."""
    mode = resources.get("compile")
    compiled = f" --compile {mode}" if mode else ""
    batch = resources.get("batch", "auto")
    return f"--batch {batch} {check_options(resources)}{compiled}{gpu_option(resources)}"
