"""The methods that a restoration is compared with, and their names.

Conventions
-----------
* A *baseline* is a classical method, computed from the input alone by `emdiffuse.evaluation.baselines`. The
  *reference* of a task is the standard baseline.
* Every evaluation has one more baseline, ``smoothed``, which is tuned against the ground truth by
  `emdiffuse.evaluation.smoothing`.
* The input itself is a method. For a volume it is the nearest acquired slice, which is called ``nearest`` in
  tables of numbers and ``input`` in images.
* The task ``emdiffuse-n`` is denoising, and ``emdiffuse-r`` is super-resolution. All others interpolate
  between the slices of a volume.
"""

from importlib.util import find_spec

from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.evaluation.verdict import capitalise_first
from emdiffuse.runtime.extras import install_advice

METHOD_NAMES = {
    "input": ("Input", "its input"),
    "nearest": ("Nearest", "nearest-neighbour interpolation"),
    "gaussian": ("Gaussian", "a Gaussian"),
    "nlm": ("Non-local means", "non-local means"),
    "bm3d": ("BM3D", "BM3D"),
    "linear": ("Linear interpolation", "linear interpolation"),
    "cubic": ("Cubic interpolation", "cubic interpolation"),
    "back_projection": ("Back-projection", "back-projection"),
    "spline": ("Average-preserving spline", "the average-preserving spline"),
    "flow": ("Along the optical flow", "interpolation along the optical flow"),
    "smoothed": ("Tuned smoothing", "tuned smoothing"),
    "restored": ("Restored", "the restoration"),
    "sample": ("Diffusion sample", "a diffusion sample"),
    "truth": ("Ground truth", "the ground truth"),
    "uncertainty": ("Uncertainty", "the predicted error, or the spread of the samples"),
}
"""The label of each method, and its name within a sentence, by its name in files."""
BM3D_MISSING_MESSAGE = (
    "BM3D is not among the baselines, as its library is licensed for non-commercial use only; to add it, "
    f"{install_advice('bm3d')}."
)
UNHASHED_BASELINES = ("back_projection",)
"""Baselines that are left out of the provenance, so that stored baselines without them remain valid."""
_OTHER_MODEL_PREFIX = "variant "


def available_baselines(task: str, thick: bool = False) -> tuple[str, ...]:
    """Return the baselines of a task that can be computed here, the plain input first.

    `thick` is whether each acquired slice averages over several slices of the output.
    """
    if task == "emdiffuse-n":
        return ("input", "gaussian", "nlm", *(["bm3d"] if find_spec("bm3d") else []))
    if task == "emdiffuse-r":
        return ("nearest", "cubic", "back_projection")
    return ("nearest", "linear", "cubic", *(["spline"] if thick else []), "flow")


def hashed_baselines(task: str, thick: bool = False) -> list[str]:
    """Return the `available_baselines` that a provenance lists."""
    return [name for name in available_baselines(task, thick) if name not in UNHASHED_BASELINES]


def absent_baselines(task: str) -> list[str]:
    """Return a sentence on each baseline of a task that is not available here, and how to get it."""
    return [BM3D_MISSING_MESSAGE] if task == "emdiffuse-n" and not find_spec("bm3d") else []


def reference_baseline(task: str) -> str:
    """Return the name of a task's standard baseline."""
    return {"emdiffuse-n": "input", "emdiffuse-r": "cubic"}.get(task, "linear")


def variant_name(label: str) -> str:
    """Return what the pages call a restoration among the others of its dataset, given its label."""
    return "default" if label == DEFAULT_LABEL else label


def other_model_method(label: str) -> str:
    """Return the method name of another restoration of the same input."""
    return f"{_OTHER_MODEL_PREFIX}{variant_name(label)}"


def is_other_model(name: str) -> bool:
    """Return whether a method is a restoration by another model."""
    return name.startswith(_OTHER_MODEL_PREFIX)


def method_label(name: str, volume: bool = False) -> str:
    """Return the name of a method in tables and below images."""
    if name == "input" and volume:
        return "Input (nearest real slice)"
    return METHOD_NAMES[name][0] if name in METHOD_NAMES else capitalise_first(name)


def method_phrase(name: str) -> str:
    """Return the name of a method in a sentence."""
    return METHOD_NAMES[name][1] if name in METHOD_NAMES else name
