"""The workflow's stage `decide`: choose the steps of a restoration in a project, and save them.

A project's configuration lists its models under names, which are called *entries* here. This module turns the
configuration into a request for `decision.decide`, and writes the answer to ``steps.json``. A trained model
may have a *fallback*: the entry of the pretrained model, which takes its place unless its training has won.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from pydantic import Field

from emdiffuse.config import Dataset, Sampler, layout
from emdiffuse.config.instruments import IF_NEEDED, Instrument
from emdiffuse.config.names import Name
from emdiffuse.config.settings import Section, added_field
from emdiffuse.config.shipped import ModelRef, model_in_folder, model_ref, name_or_successor
from emdiffuse.decision.decision import (
    SHIPPED_DENOISER,
    SHIPPED_GAP_FILLER,
    DefaultModels,
    decide,
)
from emdiffuse.decision.record import ModelChoice, SavedDecision, Verdict
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import Decision
from emdiffuse.decision.trained_models import refusal, verdict_of_training
from emdiffuse.models.description import model_provenance, read_description
from emdiffuse.models.importing import shipped_version
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.result_warnings import collect_warnings, collected_warnings, warn_of_result
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.provenance import Provenance, stage_provenance
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.version import __version__

Judge = Callable[[Volume, ModelRef, Decision[Request], Decision[Request]], Verdict]
"""Tests a trained model on a volume, given the steps with it and the steps without it."""
SliceComparer = Callable[[InputSurvey, Volume], InputSurvey]
"""Adds to the survey of a store what a comparison of its slices shows."""

UNHASHED_FIELDS = {"dataset", "overrule_test"}
"""The fields of a request that its hash leaves out. `overrule_test` concerns only a specimen that refuses."""


class ProjectRequest(Section):
    """What a configuration asks for one restoration. Models are given by the names of their entries.

    * dataset, model, denoiser, sampler, overrule_test: as the user wrote them.
    * default_denoiser, default_filler: the models that the decision may add; None if it cannot need them.
    * pinned: the entries whose `weights` are a numbered version of a shipped model.
    * fallbacks: for each trained model that is used only if it has won, the entry of the pretrained one.
    * calibrated: see `Request`.
    """

    dataset: Dataset
    model: Name | None = None
    denoiser: Name | None = None
    sampler: Sampler = Field(default_factory=Sampler)
    default_denoiser: Name | None = None
    default_filler: Name | None = None
    pinned: tuple[Name, ...] = ()
    fallbacks: tuple[tuple[Name, Name], ...] = added_field(())
    overrule_test: bool = added_field(False)
    calibrated: bool = added_field(False)

    @property
    def models(self) -> list[str]:
        """The entries of all models that the decision may use."""
        names = [self.model, self.denoiser, self.default_denoiser, self.default_filler]
        names += [fallback for _, fallback in self.fallbacks]
        return list(dict.fromkeys(name for name in names if name))

    def falling_back(self, trained: str, fallback: str, denoises: bool) -> ProjectRequest:
        """Return the request with a trained model replaced by its fallback.

        If it `denoises`, the fallback is named as the `denoiser`, so that all other steps stay the same.
        """
        request = self.but(model=fallback) if self.model == trained else self
        return request.but(denoiser=fallback) if denoises else request

    def as_request(self, model_of: Callable[[str], ModelRef]) -> Request:
        """Return the equivalent request of `enhance`; `model_of` resolves the name of an entry."""
        dataset = self.dataset
        method = dataset.alignment.method
        aligns = dataset.alignment.moves_slices
        return Request(
            model=model_of(self.model) if self.model else None,
            model_named=self.model is not None,
            denoiser=model_of(self.denoiser) if self.denoiser else None,
            sampler=self.sampler,
            instrument=Instrument(dataset.instrument) if dataset.instrument else None,
            thickness=dataset.slice_thickness,
            reading=dataset.reading,
            repair=dataset.repairs_slices,
            align=IF_NEEDED if method == IF_NEEDED else aligns,
            calibrated=self.calibrated,
        )

    def entries_of(self, model: ModelRef, denoiser: ModelRef | None) -> tuple[str, str | None]:
        """Return the names of the entries for the models that `choose_models` has returned."""
        if read_description(model).task == "emdiffuse-n":
            entry = self.denoiser or self.model or self.default_denoiser
        else:
            entry = self.model or self.default_filler
        assert entry is not None
        return entry, (self.denoiser or self.default_denoiser) if denoiser else None


def decision_provenance(
    name: str, request: ProjectRequest, source: Provenance, models: list[Provenance]
) -> Provenance:
    """Return the provenance of a decision, whose hash changes whenever the decision must be made again.

    Most settings of the dataset are left out, because the provenance of the `source` covers them. So is the
    training history of the `models`: it is long, and no step depends on it.
    """
    settings = request.model_dump(mode="json", exclude=UNHASHED_FIELDS)
    settings["instrument"] = request.dataset.instrument
    settings["images"] = bool(request.dataset.images)
    networks = [stage_provenance(model.stage, model.name, model.settings) for model in models]
    return stage_provenance("decide", name, settings, source, *networks)


def decide_restoration(
    source: Path,
    request: ProjectRequest,
    run: Path,
    out: Path,
    compare_slices: SliceComparer,
    judge: Judge | None = None,
) -> None:
    """Decide how a registered volume is restored by the models of a `run`, and write ``steps.json``.

    A request with `fallbacks` needs a `judge`. If the volume refuses a trained model, `DataError` is raised.
    """
    require_replaceable_file(out, [source])
    volume = open_volume(source)
    name = volume.facts.dataset or source.name
    folders = {entry: layout.model(run, entry) for entry in request.models}
    provenance = decision_provenance(
        name, request, volume.made, [model_provenance(folder) for folder in folders.values()]
    )
    models = {entry: _identify_model(folder, entry in request.pinned) for entry, folder in folders.items()}
    defaults = DefaultModels(
        denoiser=models.get(request.default_denoiser or "", SHIPPED_DENOISER),
        filler=models.get(request.default_filler or "", SHIPPED_GAP_FILLER),
    )
    survey = _survey_of(volume, request)
    acquired = layout.acquired_store(source.parent.parent, name)
    try:
        survey = compare_slices(survey, open_volume(acquired))  # `enhance` also compares unaligned slices
    except StoreError:  # that store was cleaned away
        survey = compare_slices(survey, volume)

    def decision_for(request: ProjectRequest) -> Decision[Request]:
        return decide(request.as_request(models.__getitem__), survey, defaults)

    choices = []
    for trained, fallback in request.fallbacks:
        candidate = models[trained]
        if candidate not in decision_for(request).models:
            continue
        task = read_description(candidate).task
        fallback_request = request.falling_back(trained, fallback, denoises=task == "emdiffuse-n")
        has_won, reason = verdict_of_training(folders[trained], folders[fallback], request.sampler)
        choice = ModelChoice(trained=trained, fallback=fallback, use_trained=has_won, reason=reason)
        if has_won:
            assert judge is not None
            tissue = with_tissue_mask(volume, request.dataset.tissue_mask)
            passes, finding = judge(tissue, candidate, decision_for(request), decision_for(fallback_request))
            choice = choice.but(
                reason=f"{reason}, and {finding}" if passes else finding, overruled=not passes
            )
        else:
            request = fallback_request
        if choice.overruled and not request.overrule_test:
            out.unlink(missing_ok=True)  # or else the next run would return to an earlier decision
            raise refusal(name, choice, "denoiser" if request.denoiser == trained else "model", task)
        announce("%s: %s", name, choice)
        choices.append(choice)

    decision = decision_for(request)
    announce("%s: the steps are\n  %s", name, "\n  ".join(decision.lines))
    with collect_warnings():
        for key, reason in decision.unused:
            if key in (*Sampler.model_fields, "model", "denoiser"):
                warn_of_result(name, f"`{key}` has no effect, because {reason}.")
        warnings = collected_warnings() or ()
    model, denoiser = request.entries_of(decision.model, decision.denoiser)
    saved = SavedDecision(
        steps=decision.lines,
        model=model,
        denoiser=denoiser,
        chain=decision.steps,
        sampler=decision.sampler,
        made=provenance,
        choices=tuple(choices),
        version=__version__,
        warnings=warnings,
    )
    write_json(out, saved.as_json())


def _identify_model(folder: Path, pinned: bool) -> ModelRef:
    """Return the model in a folder. A copy of a shipped model counts as that one, to get the same steps."""
    version = shipped_version(folder)
    if version is None:
        return model_in_folder(folder)
    return replace(model_ref(version), pinned=pinned)


def is_pinned_version(weights: str | None) -> bool:
    """Return whether `weights` name a shipped model by its version, and that model has several."""
    if weights is None:
        return False
    model = model_ref(name_or_successor(weights))
    return model.pinned and model.version != 1


def _survey_of(volume: Volume, request: ProjectRequest) -> InputSurvey:
    """Return the stored survey of the raw data, or else derive one from the volume's metadata."""
    metadata = volume.facts
    spacing, pixel_size, _ = volume.voxel_size
    # A store keeps its survey if its slices are later declared to be separate images.
    if metadata.survey is not None and not request.dataset.images:
        return metadata.survey
    if metadata.kind == "images":
        # Data that are stored as separate images may still be consecutive slices of a stack.
        are_slices = bool(request.dataset.instrument) or not request.dataset.images
        is_stack = are_slices and volume.array.shape[0] > 1
        return InputSurvey(is_stack, pixel_size=known_pixel_size(pixel_size))
    is_stack = volume.array.shape[0] > 1
    return InputSurvey(
        stack=is_stack,
        factor=spacing / pixel_size,
        uneven=bool(metadata.positions),
        missing=bool(metadata.missing),
        pixel_size=known_pixel_size(pixel_size),
    )
