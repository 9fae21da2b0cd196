"""Test a denoiser that `adapt` has trained on single slices as it will be used on stacks.

A stack is denoised with the help of neighbouring slices, and the training then makes less of a difference. So
if the training pairs are *pages*, that is, slices of stack files, the trained and the starting model are
compared once more: on the held-out pages, together with their neighbours.

The "moving" image of a pair is the noisy one. A *field* is the index of a pair among the registered pairs.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.pairs.layouts import PairFiles
from emdiffuse.acquisition.pairs.pixels import open_pair_image
from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.boxes import bounding_box
from emdiffuse.enhance.adapt_choice import apply_choice, has_new_weights
from emdiffuse.evaluation.metrics.left_out import error_block_means
from emdiffuse.models.description import read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.held_out import (
    MAX_IMAGE_REGIONS,
    MAX_REGION_SIDE,
    validation_boxes,
    write_region_image,
)
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import PatchOrigin
from emdiffuse.restoration.planning.planner import chain_from_settings, draft_plan
from emdiffuse.restoration.running.conditions import NEIGHBOUR_RADIUS, neighbourhood
from emdiffuse.restoration.running.in_memory import restore_box
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.mentions import filter_messages
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.training.choice import BlockErrors, Improvement, Measurement, choose
from emdiffuse.training.launch import TrainingJob


class HeldOutPage(NamedTuple):
    """A held-out slice with its neighbours.

    * stack: a region of the noisy stack around the slice.
    * z: index of the slice in that region.
    * truth: (1, y, x), the clean slice; NaN where there is none.
    """

    stack: Volume
    z: int
    truth: NDArray[Any]


def held_out_pages(
    job: TrainingJob, registered: Path, pairs: Sequence[PairFiles], reading: Reading
) -> list[HeldOutPage]:
    """Return the held-out pairs that are pages of stacks, with the neighbours of their noisy images."""
    pages = {pair.name: pair for pair in pairs if pair.page is not None}
    if not pages or job.model.task != "emdiffuse-n":
        return []
    return list(
        islice(_read_pages(job, PairSource(registered, job.model), pages, reading), MAX_IMAGE_REGIONS)
    )


def _read_pages(
    job: TrainingJob, source: PairSource, pages: dict[str, PairFiles], reading: Reading
) -> Iterator[HeldOutPage]:
    """Yield a region of each held-out page, whose neighbours are copied to a temporary store."""
    folder = job.store.with_name("pages")
    remove(folder)  # left by a run that was killed
    patches = [PatchOrigin(*row) for row in PatchStore(job.store).origins.tolist()]
    for (_, field), boxes in validation_boxes([source], patches).items():
        pair = pages.get(source.fields[field].name)
        if pair is None or pair.page is None:
            continue
        # Take the bounding box (z, y, x) of the validation patches, with a limited size.
        box = tuple(
            slice(side.start, min(side.stop, side.start + MAX_REGION_SIDE)) for side in bounding_box(boxes)
        )
        file = open_pair_image(pair.moving, reading)
        neighbours = neighbourhood(pair.page, file.shape[0])
        slices = file.read(neighbours.start, neighbours.stop, *box[1:])
        z = pair.page - neighbours.start
        scan = source.image(field, "moving")
        # Skip an image that was cropped to match its ground truth, as the box is then elsewhere in the file.
        if not np.array_equal(slices[z], scan.array[box][0]):
            continue
        path = folder / f"{field}.ome.zarr"
        write_region_image(path, slices, (UNKNOWN_PIXEL_SIZE,) * 3, kind="images", intensity=scan.intensity)
        yield HeldOutPage(open_volume(path), z, source.truth(field, box))


def choose_on_pages(pages: Sequence[HeldOutPage], job: TrainingJob) -> None:
    """Replace a trained denoiser by its starting model if it loses on the held-out pages."""
    if pages and read_description(job.experiment / "best").replaces_denoiser and has_new_weights(job):
        apply_choice(choose("held-out stacks", _measure(job, pages)), job)


def _measure(job: TrainingJob, pages: Sequence[HeldOutPage]) -> Measurement:
    """Compare the trained and the starting model on the pages that have the most neighbours.

    Pages near the end of a stack have fewer neighbours, and would overstate the gain from training.
    """
    depth = max(page.stack.array.shape[0] for page in pages)
    deepest_pages = [page for page in pages if page.stack.array.shape[0] == depth]
    folders = (job.experiment / "best", model_folder(str(job.model.training.init_from)))
    models = (RestorationModel.load(folder, resolve_device(job.device)) for folder in folders)
    with filter_messages(lambda record: False):  # the messages would be about temporary files
        gain = Improvement.of(*(_page_errors(model, deepest_pages) for model in models))
    data = "held-out slices of the stacks, with their neighbours"
    if depth - 1 < 2 * NEIGHBOUR_RADIUS:
        data += f" (only {depth - 1} of {2 * NEIGHBOUR_RADIUS}; expect less in a deeper stack)"
    return Measurement(gain, "measured", data)


def _page_errors(model: RestorationModel, pages: Sequence[HeldOutPage]) -> BlockErrors:
    """Return the squared errors in blocks of the pages, restored as `enhance` restores a stack."""
    sampler = Sampler(neighbours=True)
    settings = Restoration(dataset="held_out", model="m", sampler=sampler, tiling=Tiling(fit=True))
    errors = []
    for stack, z, truth in pages:
        plan = draft_plan(stack, chain_from_settings(stack, model.directory, settings), settings)
        box = (slice(z, z + 1), *(slice(0, side) for side in plan.shape[1:]))
        (restored,) = restore_box(plan, stack, model, box)
        means = error_block_means(((restored - truth) / stack.intensity.span) ** 2)
        errors.append(means[np.isfinite(means)])
    return np.concatenate(errors)
