"""Make a denoiser that `adapt` trained on single slices fit for stacks.

By default, a stack is denoised with the help of neighbouring slices, which gains more than most training. The
adapted model therefore uses them too. They also leave it less to gain, so if the pairs are pages of stacks,
the two models are compared once more, on the held-out pages together with their neighbours.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.pairs.layouts import Pair
from emdiffuse.acquisition.pairs.pixels import open_side
from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.boxes import hull
from emdiffuse.evaluation.metrics.left_out import block_means
from emdiffuse.models.card import write_card
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.importing import same_weights
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UNCERTAINTY
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.held_out import MOST_IMAGES, SIDE, validation_boxes, write_region_image
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import Origin
from emdiffuse.restoration.planning.planner import chain_of_entry, prepare
from emdiffuse.restoration.running.conditions import neighbourhood
from emdiffuse.restoration.running.in_memory import restore_box
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.mentions import filtered
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.placement import UNKNOWN_PIXEL
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.training.comparison import Errors, Improvement
from emdiffuse.training.convergence import Choice, assess
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.result import as_starting_model


class HeldOutPage(NamedTuple):
    """A region of a noisy `stack`, and the `truth` (1, y, x) of its slice `z`, NaN where there is none."""

    stack: Volume
    z: int
    truth: NDArray[Any]


def held_out_pages(
    job: TrainingJob, registered: Path, pairs: Sequence[Pair], reading: Reading
) -> list[HeldOutPage]:
    """Return the held-out pairs that are pages of stacks, with the neighbours of their noisy images."""
    pages = {pair.name: pair for pair in pairs if pair.page is not None}
    if not pages or job.model.task != "emdiffuse-n":
        return []
    return list(islice(_read_pages(job, PairSource(registered, job.model), pages, reading), MOST_IMAGES))


def _read_pages(
    job: TrainingJob, source: PairSource, pages: dict[str, Pair], reading: Reading
) -> Iterator[HeldOutPage]:
    folder = job.store.with_name("pages")
    remove(folder)  # of a run that was killed
    patches = [Origin(*row) for row in PatchStore(job.store).origins.tolist()]
    for (_, field), boxes in validation_boxes([source], patches).items():
        pair = pages.get(source.fields[field].name)
        if pair is None or pair.page is None:
            continue
        box = tuple(slice(side.start, min(side.stop, side.start + SIDE)) for side in hull(boxes))
        file = open_side(pair.moving, reading)
        around = neighbourhood(pair.page, file.shape[0])
        slices = file.read(around.start, around.stop, *box[1:])
        z = pair.page - around.start
        scan = source.image(field, "moving")
        if not np.array_equal(slices[z], scan.array[box][0]):  # it was cut to the field of its partner
            continue
        path = folder / f"{field}.ome.zarr"
        write_region_image(path, slices, (UNKNOWN_PIXEL,) * 3, kind="images", intensity=scan.intensity)
        yield HeldOutPage(open_volume(path), z, source.truth(field, box))


def prepare_for_stacks(job: TrainingJob, pages: Sequence[HeldOutPage] = ()) -> None:
    """Let a trained denoiser use neighbouring slices, or replace it by its start if it loses on the pages."""
    folder = job.experiment / "best"
    description = read_description(folder)
    if not description.denoises_images:
        return
    device = resolve_device(job.device)
    better = trained = RestorationModel.load(folder, device)
    start = RestorationModel.load(model_folder(str(job.model.training.init_from)), device)
    choice = None
    if pages and not same_weights(folder, start.directory, UNCERTAINTY):
        with filtered(lambda record: False):  # the messages would be about temporary files
            gain = Improvement.of(_errors(trained, pages), _errors(start, pages))
        choice = Choice(gain.decibels > 0, *gain, "held-out slices of the stacks, with their neighbours")
    if choice and not choice.trained:
        better = start
        description = as_starting_model(description, start.description)
    save_model(folder, better.network, description.but(neighbours=True, sources=training_sources(folder)))
    if choice:
        logger.info("%s: %s", job.name, _record(choice, folder))


def _record(choice: Choice, folder: Path) -> str:
    """Put a choice in place of that on single slices in a model's metrics and card; return it in words."""
    path = folder / "metrics.json"
    metrics = json.loads(path.read_text(encoding="utf-8"))
    assessment = assess(metrics["history"], metrics["outlook"]["ended"], choice)
    write_json(path, metrics | {"outlook": assessment.as_json()})
    write_card(folder)
    return assessment.kept


def _errors(model: RestorationModel, pages: Sequence[HeldOutPage]) -> Errors:
    """Return the squared errors in blocks of the pages, restored as `enhance` restores a stack."""
    sampler = Sampler(neighbours=True)
    settings = Restoration(dataset="held_out", model="m", sampler=sampler, tiling=Tiling(fit=True))
    errors = []
    for stack, z, truth in pages:
        plan = prepare(stack, chain_of_entry(stack, model.directory, settings), settings)
        box = (slice(z, z + 1), *(slice(0, side) for side in plan.shape[1:]))
        (restored,) = restore_box(plan, stack, model, box)
        means = block_means(((restored - truth) / stack.intensity.span) ** 2)
        errors.append(means[np.isfinite(means)])
    return np.concatenate(errors)
