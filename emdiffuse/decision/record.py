"""The decision for a restoration of a project, as the job `decide` saves it for the later jobs.

A *decision* lists the steps and models that restore a dataset. Once saved, it stays in force until the user's
settings or the data change, so an upgrade of emdiffuse repeats no finished work. But no voxels are computed
from the decision of another release. Models are named by their entries in the section `models` of the
configuration.
"""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pydantic import ConfigDict

from emdiffuse.config import Config, Restoration, Sampler, layout
from emdiffuse.config.settings import Record, added_field, parse_record
from emdiffuse.decision.steps import Steps
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.disks import read_regular_file
from emdiffuse.stores.provenance import Provenance

DECISION_REMEDY = "run the stage `decide`"


class Verdict(NamedTuple):
    """Whether a training or a test speaks for a trained model, and the `reason` as a clause."""

    use_trained: bool
    reason: str


class ModelChoice(Record):
    """The choice between two entries of `models`: a `trained` one and its `fallback`.

    It is `overruled` if the trained one is used although it has failed its test on the specimen.
    """

    trained: str
    fallback: str
    use_trained: bool
    reason: str
    overruled: bool = added_field(False)

    def __str__(self) -> str:
        if self.overruled:
            return (
                f"The trained model '{self.trained}' is used against the verdict of its test: {self.reason}"
            )
        if self.use_trained:
            return f"The trained model '{self.trained}' is used, and not {self.fallback}: {self.reason}"
        return f"{self.fallback} is used, and not the trained model '{self.trained}': {self.reason}"


class SavedDecision(Record):
    """The file ``steps.json``: the `steps` in words, and as the `chain` that the planner executes.

    `model` and `denoiser` are entries of `models`. `choices` say whether each trained one is used.
    `version` is that of emdiffuse. `warnings` name the settings that have no effect.
    """

    model_config = ConfigDict(extra="ignore")  # up to 0.8.0, it has `denoising` instead of a `chain`
    written_as = "decision"
    steps: tuple[str, ...]
    model: str
    denoiser: str | None = None
    chain: Steps = added_field(())
    sampler: Sampler
    made: Provenance
    choices: tuple[ModelChoice, ...] = added_field(())
    version: str | None = added_field(None)
    warnings: tuple[str, ...] = added_field(())

    def applied_to(self, restoration: Restoration) -> Restoration:
        """Return a copy of a restoration with the decided models and settings."""
        return restoration.but(
            name=restoration.label, model=self.model, denoiser=self.denoiser, sampler=self.sampler
        )


def read_decision(path: Path) -> SavedDecision:
    """Read a decision; one that is missing or unreadable raises `StoreError`."""
    try:
        content = read_regular_file(path)
    except OSError as error:
        raise StoreError(f"{path}: cannot be read ({error.strerror}); {DECISION_REMEDY}", path) from None
    return parse_record(SavedDecision, content, path, StoreError, DECISION_REMEDY)


def choices_of(item: Restoration, results: Path) -> tuple[ModelChoice, ...]:
    """Return the choices that were made between the trained models of a restoration and their fallbacks."""
    path = layout.decision(results, item.dataset, item.label)
    return read_decision(path).choices if path.exists() and not item.real_slices else ()


def with_decisions[ConfigType: Config](config: ConfigType, results: Path) -> ConfigType:
    """Return a configuration whose restorations have the steps that were decided for them, if any."""
    return config.but(
        restorations=tuple(
            _apply_saved_decision(restoration, config, results) for restoration in config.restorations
        )
    )


def _apply_saved_decision(restoration: Restoration, config: Config, results: Path) -> Restoration:
    """Apply the saved decision to a restoration, unless it is missing, unreadable or outdated."""
    if not config.is_decided(restoration):
        return restoration
    with suppress(StoreError):
        decision = read_decision(layout.decision(results, restoration.dataset, restoration.label))
        decided = decision.applied_to(restoration)
        # A decision that names a model which is no longer in the configuration is outdated.
        if all(name in config.models for name in decided.models):
            return decided
    return restoration
