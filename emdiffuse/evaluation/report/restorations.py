"""The content of the report for each restoration: text, tables and images, within a budget of bytes.

Every restoration has a *row* in the overview table. Some also have a detailed *section*, with *panels* (rows
of still images) and an interactive slice *viewer*, and a *card* of pictures on the first screen. All images
come from a *view*, which is the restoration's volumes together with the region that is shown. An *excerpt* is
a saved copy of that region, which stands in for stores that were deleted.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Model, Restoration, layout
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.core.boxes import downscale_box
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.decision.record import choices_of, read_decision
from emdiffuse.evaluation.history import cited_weights, shorten_provenance
from emdiffuse.evaluation.methods import is_other_model
from emdiffuse.evaluation.own_result import ResultComparison, load_or_compare
from emdiffuse.evaluation.provenance import needs_excerpt
from emdiffuse.evaluation.report import pictures
from emdiffuse.evaluation.report.captions import model_name, strip_version
from emdiffuse.evaluation.report.excerpts import WRITE_ERRORS, open_excerpt, save_excerpt
from emdiffuse.evaluation.report.files import read_evaluation, read_result
from emdiffuse.evaluation.report.methods import procedure_from_view
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.pictures import RestorationView, open_view, picture_bytes
from emdiffuse.evaluation.report.reliability import trust_section
from emdiffuse.evaluation.report.samples import diffusion_sample
from emdiffuse.evaluation.report.shipped import gain_over_shipped
from emdiffuse.evaluation.report.tables import add_other_restorations, metric_table
from emdiffuse.evaluation.report.verdicts import check_section, describe_better_methods, full_verdict
from emdiffuse.evaluation.report.viewer import build_viewer_data
from emdiffuse.evaluation.verdict import Gain, capitalise_first, format_percent
from emdiffuse.imaging import figures
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.wording import format_distance, plural
from emdiffuse.stores.facts import EMPTY_LAYER, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.findings import Finding, affected_slices
from emdiffuse.stores.volume import open_volume

NO_TRUTH_SENTENCE = "There is no ground truth to compare with: the report shows images, but no metrics."
CHECKED_SENTENCE = "There is no ground truth, so the restoration was tested on the data themselves."
MAX_DETAILED_SECTIONS = 12
"""Maximum number of restorations with a section of their own; the others have a row and thumbnails."""
MAX_CARDS = 3
"""Maximum number of restorations that are pictured on the first screen."""
THUMBNAIL_SIDE = 64
"""Side of a thumbnail, in pixels."""
THUMBNAIL_BYTES = 2_400
"""Budget of a pair of thumbnails, in bytes."""
MAX_OTHERS_PICTURED = 2
"""Maximum number of other restorations of a dataset that are pictured beside one; the viewer has all."""
HATCH_SPACING = 8
"""Distance between hatching lines, in pixels."""


def restoration_rows(
    config: Config,
    results: Path,
    budget: int,
    test_gains: dict[str, dict[str, Gain]],
    findings: dict[str, list[Finding]],
) -> list[RestorationRow]:
    """Return a row for each restoration.

    * budget: the maximum size of all images together, in bytes.
    * test_gains: the result of `gains_on_test_data`.
    * findings: the defects of each stack, by dataset.
    """
    rows = []
    for number, item in enumerate(config.restorations, 1):
        result = _read_scores(config, item, results) or {}
        choices = choices_of(item, results)
        compare_with_shipped = item.model in test_gains and not choices
        shipped = (
            gain_over_shipped(config, item, test_gains[item.model], result) if compare_with_shipped else None
        )
        defects = findings.get(item.dataset, ())
        comparison = _comparison(config, item, results)
        rows.append(RestorationRow(config, item, result, shipped, defects, number, choices, comparison))
    budget -= MAX_CARDS * pictures.CARD_BYTES

    # A long table has thumbnails, which take at most half of the budget.
    if len(rows) > MAX_DETAILED_SECTIONS:
        step = math.ceil(len(rows) * THUMBNAIL_BYTES / (budget // 2))  # only every step-th row gets them
        for index, row in enumerate(rows):
            view = _view(config, row, results, THUMBNAIL_SIDE)
            row.procedure = procedure_from_view(config, row.item, view)
            if index % step == 0:
                row.thumbnails = pictures.side_by_side(view, ("input", "restored"), THUMBNAIL_BYTES)
                budget -= THUMBNAIL_BYTES

    def voxel_count(row: RestorationRow) -> int:
        return math.prod(open_volume(layout.restored_store(results, row.name, row.item.label)).array.shape)

    # Small volumes get their sections first, and leave budget for the others.
    detailed = sorted(urgent_first(rows)[:MAX_DETAILED_SECTIONS], key=voxel_count)
    for position, row in enumerate(detailed):
        allowance = budget // (len(detailed) - position)
        view = _view(config, row, results, pictures.affordable_side(allowance))
        row.procedure = procedure_from_view(config, row.item, view)
        row.section, used = _section(config, row, results, view, allowance)
        budget -= used
    return rows


def _comparison(config: Config, item: Restoration, results: Path) -> ResultComparison | None:
    """Return the comparison of a stack with its result; it is made here if an earlier version left none."""
    with suppress(StoreError):
        plan = read_plan(layout.plan(results, item.dataset, item.label))
        return load_or_compare(plan.but(input=pictures.input_store(config, item, results)))
    return None


def _view(config: Config, row: RestorationRow, results: Path, side: int) -> RestorationView:
    """Return the view of a restoration, and keep it as the excerpt; a thumbnail needs no sample."""
    item = row.item
    if needs_excerpt(config, item, results):
        return open_excerpt(config, item, results, row.result, side)
    view = open_view(config, item, results, row.result, side, affected_slices(row.findings))
    if side > THUMBNAIL_SIDE:
        view = replace(view, sample=diffusion_sample(view))
    with suppress(*WRITE_ERRORS):
        save_excerpt(config, item, results, view)
    return view


def _read_scores(config: Config, item: Restoration, results: Path) -> dict[str, Any] | None:
    """Read the evaluation or the check of a restoration, but none that an earlier configuration has left."""
    if config.truth(item):
        return read_evaluation(results, item)
    if config.is_checked(item):
        return read_result(layout.check(results, item.dataset, item.label))
    return None


def urgent_first(rows: list[RestorationRow]) -> list[RestorationRow]:
    """Return the restorations with a warning, then those with open findings, and then the others."""
    return sorted(rows, key=lambda row: (not row.warns, not row.is_open))


def _section(
    config: Config, row: RestorationRow, results: Path, view: RestorationView, budget: int
) -> tuple[dict[str, Any], int]:
    """Return the section of one restoration, and the bytes of its images, which stay within `budget`."""
    item = row.item
    result = row.result
    metadata = view.facts
    used = 0

    # The scores beside those of the other restorations, or else the check.
    section: dict[str, Any] = {}
    evaluation = None
    if "best" in result:
        scores = [read_evaluation(results, other) for other in config.beside(item)]
        evaluation = add_other_restorations(result, [score for score in scores if score])
        section = {
            "conclusion": f"{full_verdict(evaluation)} {describe_better_methods(evaluation)}",
            "table": metric_table(evaluation),
        }
    elif result:
        picture = layout.check(results, item.dataset, item.label).with_suffix(".png")
        section["check"] = check = check_section(
            result, picture, row.name, row.model, is_trained=bool(row.shipped or row.choices)
        )
        used = picture_bytes(check["image"])

    # The panels take a quarter of the remaining bytes, and the viewer the rest.
    baseline = [] if view.images else [view.baseline]
    others = [name for name in view.volumes if is_other_model(name)][:MAX_OTHERS_PICTURED]
    truth = ["truth"] if "truth" in view.volumes else []
    names = ["input", *baseline, "restored", *others, *truth]
    panels, max_error = pictures.panel_rows(view, names, (budget - used) // 4, hatch_empty_regions(view))
    used += sum(picture_bytes(image) for panel in panels for image in panel["cells"].values())
    viewer_data = build_viewer_data(view, config.models[item.model].task, max_error, budget - used)
    used += sum(picture_bytes(sheet["image"]) for sheet in viewer_data["sheets"].values())

    # The remaining values for the template.
    weights = cited_weights(metadata, row.procedure.model)
    unit = "image" if view.images else "slice"
    section |= {
        "view": view,
        "images": view.images,
        "evaluation": evaluation,
        "steps": _decided_steps(item, results),
        "card": pictures.overview_pictures(view, evaluation),
        "sentences": _describe_restoration(config, row, view) + describe_empty_regions(metadata, view.images),
        "reliability": trust_section(result, metadata.reliability, unit, metadata.calibration),
        "provenance": shorten_provenance(metadata.made, weights).describe() if metadata.made else "",
        "panels": panels,
        "percentiles": figures.DISPLAY_PERCENTILES,
        "viewer": viewer_data,
    }
    return section, used


def _decided_steps(item: Restoration, results: Path) -> tuple[str, ...]:
    """Return the steps that the workflow has decided on, as sentences without their numbers."""
    path = layout.decision(results, item.dataset, item.label)
    if not (item.decide and path.exists()):
        return ()
    steps = (line.partition(". ")[2].replace("`", "") for line in read_decision(path).steps)
    return tuple(f"{capitalise_first(step)}." for step in steps)


def _describe_restoration(config: Config, row: RestorationRow, view: RestorationView) -> list[str]:
    """Return a few sentences on what was done."""
    item = row.item
    model = config.models[item.model]
    truth = config.truth(item)
    source = view.input
    name = model_name(config, item.model) if model.weights else item.model
    method = f"the model {name}, {model_origin(model)}"
    slice_spacing, _, pixel_side = source.voxel_size
    unseen = _held_out_clause(item, model)
    if isinstance(view.grid, ImageStack):
        pixels = f" with {pixel_side:.4g} nm pixels" if view.pixel_size else ""
        action = f"({plural(view.grid.length, 'image')}{pixels}) was restored"
        clean = "the clean images of these pairs" if truth == item.dataset else truth
        compared = f"The images are compared with {clean}{unseen}."
    else:
        spacing = format_distance(slice_spacing / pixel_side, view.pixel_size)
        new_spacing = f", {pixel_side:.4g} nm apart," if view.pixel_size else ""
        action = f"({view.grid.slices} slices, {spacing} apart) was restored to {view.grid.length} slices"
        action += new_spacing
        if row.procedure.is_cubic:
            method = "cubic interpolation"
        compared = (
            f"Generated slices are compared with {truth}{unseen}, and so are interpolated slices, on the "
            "same voxels."
        )
    if truth is None:
        compared = CHECKED_SENTENCE if row.result else NO_TRUTH_SENTENCE
    real = [] if view.images else list(_describe_real_slices(item, view))
    return [f"{item.dataset} {action} by {method}.", *_describe_artefacts(source.facts), *real, compared]


def _describe_real_slices(item: Restoration, view: RestorationView) -> Iterator[str]:
    """Say how the acquired slices were denoised, and what texture they have if they are in the result."""
    if first_pass := view.facts.real_slices:
        yield (
            f"Its real slices were first restored by the model {first_pass.model} ({first_pass.estimator}); "
            "the gaps were filled, and interpolated, between the restored slices."
        )
    if step := view.facts.denoising:
        portion = "all" if step.slices == view.grid.slices else step.slices
        yield f"Before that, {step.model} denoised {portion} of its slices."
    were_replaced = step is not None and step.replaced
    if item.real_slices or were_replaced or view.grid.real(0) is None:
        return
    if item.sampler.even:
        yield "Real slices have the texture of the generated ones (sampler.even)."
    else:
        yield (
            "Real slices are as measured, with their noise, which shows as rows of dots along z; "
            "the setting sampler.even removes them."
        )


def _describe_artefacts(metadata: VolumeMetadata) -> list[str]:
    """Return a sentence on the structured artefacts of the raw data."""
    if not metadata.artefacts:
        return []
    listing = "; ".join(artefact.description for artefact in metadata.artefacts)
    treatment = "stripes were removed (`repair: stripes`)" if metadata.destriped else "they were not removed"
    return [f"The raw slices have {listing} (standard deviations); {treatment}."]


def model_origin(model: Model) -> str:
    """Return where the weights of a model come from."""
    if model.weights == "linear":
        return "which only interpolates"
    if strip_version(model.weights) in SHIPPED_TASKS:
        return "which comes with emdiffuse"
    if model.weights is not None:
        return f"whose weights were read from {Path(model.weights).name} (training data unknown)"
    return f"trained on {' and '.join(model.datasets)}"


def _held_out_clause(item: Restoration, model: Model) -> str:
    """Return a clause that the model was not trained on the pixels of the ground truth, if that is known."""
    if model.weights is not None:
        return ""
    subject = "whose slices between the kept ones" if item.dataset in model.datasets else "whose pixels"
    return f", {subject} were not among its training data"


def describe_empty_regions(restored: RestoredMetadata, images: bool) -> list[str]:
    """Return a sentence on the fraction of empty regions, and what became of them."""
    empty = restored.empty
    if empty is None or not empty.share:
        return []
    if restored.sampler is None or restored.sampler.empty != "mark":
        fallback = "averaged" if images else "interpolated"
        treatment = f"Nothing was generated there; the input was {fallback}."
    else:
        treatment = "They were restored like the rest, so do not trust any detail there."
    portion = format_percent(empty.share, 1) if empty.share >= 0.001 else "less than 0.1 %"
    return [
        f"Empty regions, such as resin, make up {portion} of the result, and are marked in its layer "
        f"'{EMPTY_LAYER}'. {treatment}"
    ]


def hatch_empty_regions(view: RestorationView) -> NDArray[np.float32] | None:
    """Return the xy plane that is shown, with empty regions hatched, or None if there are none."""
    regions = view.facts.empty
    if regions is None:
        return None
    window = view.box[1:]
    # The mask of empty regions has one value, from 0 to 255, per block of pixels. Read the blocks that the
    # window touches, and look up the block of each pixel among them.
    layer = open_volume(view.restored.path / EMPTY_LAYER).array
    (blocks,) = layer[view.slices(1), *downscale_box(window, regions.block)]
    block_rows, block_columns = (np.r_[side] // regions.block for side in window)
    empty = blocks[np.ix_(block_rows - block_rows[0], block_columns - block_columns[0])] > 127
    if not empty.any():
        return None
    values = view.plane("restored", axis=0)
    lines = np.indices(values.shape).sum(0) % HATCH_SPACING < 2  # diagonal, two pixels wide
    black, white = view.contrast
    # Draw in black on resin, which is bright, and in white outside of the field, which is black.
    ink = np.where(values > (black + white) / 2, black, white).astype(values.dtype)
    return np.where(empty & lines, ink, values)
