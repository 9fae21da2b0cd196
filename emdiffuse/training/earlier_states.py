"""Translate the training state that an earlier version saved.

A training run consists of *rounds*: the original training, and one more each time that it is extended.
A state used to be identified by the hash of its whole provenance, which includes the limits.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.config import Model
from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.models.specs import NativeSpec, NetworkSpec, Unet3dSpec
from emdiffuse.patches.provenance import matches_settings
from emdiffuse.runtime.errors import ModelError, StoreError
from emdiffuse.stores.provenance import Provenance, read_provenance
from emdiffuse.training import checkpoints
from emdiffuse.training.provenance import (
    SETTINGS_FILE,
    recorded_provenances,
    training_identity,
    training_provenance,
)


def upgrade_training_state(saved: dict[str, Any], round_steps: Sequence[int]) -> dict[str, Any]:
    """Return a saved state with the current keys; `round_steps` are the configured steps of each round.

    The first versions had one round, and revision 0.
    """
    round_starts: list[tuple[int, float]] = saved.get("round_starts", [(0, 0.0)])
    *ended_rounds, (first_step, _) = round_starts
    unused_steps = sum(round_steps[: len(ended_rounds)]) - first_step
    return {"round_starts": round_starts, "revision": 0, "unused_steps": unused_steps} | saved


def has_former_identity(folder: Path, provenance: Provenance) -> bool:
    """Return whether a state has the hash of this training, with any limits that are on record."""
    records = [provenance, *recorded_provenances(folder.parent)]
    with suppress(StoreError):
        records.append(read_provenance(folder / SETTINGS_FILE))
    hashes = {record.hash for record in records if training_identity(record) == training_identity(provenance)}
    saved = checkpoints.peek(folder / "state.pt")
    # The hash of a later round is not on record, but the final state of the first round was kept.
    is_later_round = len(saved.get("round_starts", ())) > 1
    first_round = checkpoints.saved_identity_in(folder / "round-0")
    return saved["identity"] in hashes or (is_later_round and first_round in hashes)


def upgrade_uncertainty_state(run: Path) -> None:
    """Identify the state of the last round by the weights of its mean, and not by their provenance."""
    with suppress(ModelError):  # the mean exists only while that round is unfinished
        mean = run / "mean"
        earlier = model_provenance(mean).hash
        if checkpoints.saved_identity_in(run / "uncertainty") == earlier:
            checkpoints.relabel(run / "uncertainty" / "state.pt", earlier, weights_hash(mean))


def has_begun(model: Model, name: str, experiment: Path) -> bool:
    """Return whether a folder holds a finished or stopped run with these settings, on whatever data."""
    for recorded in recorded_provenances(experiment):
        if recorded.stage != "train":
            continue
        patches = recorded.inputs[0]
        if not matches_settings(model, patches):
            continue
        with suppress(ModelError):  # the starting model is still to be made
            if training_identity(recorded) == training_identity(training_provenance(model, name, patches)):
                return True
    return False


def began_without_published_patches(stated: Model, current: Model, name: str, experiment: Path) -> bool:
    """Return whether a run began before 0.5.0, with the `stated` patches and not today's defaults."""
    return has_begun(stated, name, experiment) and not has_begun(current, name, experiment)


def saved_weight_names(run: Path) -> Collection[str]:
    """Return the names of the weights of the state that is saved in a folder, if any."""
    weights = checkpoints.peek(run / "state.pt").get("network")
    return set(weights) if isinstance(weights, dict) else ()


def spec_of_saved_run(
    spec: NetworkSpec, saved_weights: Collection[str], published_spec: Callable[[], NetworkSpec]
) -> NetworkSpec:
    """Return the network with which a saved run must resume; the names of its weights reveal its form."""
    if isinstance(spec, Unet3dSpec) and "cond_embed.0.weight" in saved_weights:
        return published_spec()  # without a residual
    if isinstance(spec, NativeSpec) and saved_weights and "adapters.0.filters" not in saved_weights:
        return spec.but(adapter_rank=0)
    return spec
