"""The recipe of an `adapt` that an earlier version began, which recorded only the parts that it used."""

from __future__ import annotations

from collections.abc import Container

from emdiffuse.config import Augmentation, Model

LATERAL_PATCHES = 6000
"""The number of patches that were cut from restored planes, on any device."""


def began_with_interpolated_planes(recorded: Container[str] | None) -> bool:
    """Return whether an adaptation to gaps began before their planes were restored."""
    return recorded is not None and "recipe" not in recorded and "restored_planes" not in recorded


def as_begun(model: Model, recorded: Container[str], gpu: bool) -> Model:
    """Return today's recipe without the parts that an interrupted adaptation has not `recorded`."""
    if model.patches.restored_planes:
        model = model.but(patches=model.patches.but(restorer=None, limit=LATERAL_PATCHES))
    if model.augmentation.scan_noise and "other_noise" not in recorded:
        model = model.but(augmentation=Augmentation(transposition=False))
    if model.network.reverse_process and "reverse_process" not in recorded:
        network = model.network.but(reverse_process=False)
        model = model.but(network=network, training=model.training.but(mean_share=1.0))
    if model.training.uncertainty_share and "uncertainty" not in recorded:
        share_on_cpu = 1.0 if model.network.mean else 0.75
        training = model.training.but(uncertainty_share=0.0, mean_share=0.5 if gpu else share_on_cpu)
        model = model.but(training=training)
    return model
