"""Read what the stages have recorded of each restoration, and make its details: scores, images and a viewer.

All images come from a *view*, which is the restoration's volumes together with the region that is shown. An
*excerpt* is a saved copy of that region, which stands in for stores that were deleted.
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.core.boxes import shape_of
from emdiffuse.decision.record import choices_of
from emdiffuse.evaluation.own_result import ResultComparison, load_or_compare
from emdiffuse.evaluation.provenance import has_excerpt, has_stores, needs_excerpt
from emdiffuse.evaluation.report import pictures
from emdiffuse.evaluation.report.excerpts import WRITE_ERRORS, open_excerpt, save_excerpt
from emdiffuse.evaluation.report.files import read_evaluation, read_scores
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.pictures import RestorationView, picture_bytes
from emdiffuse.evaluation.report.reliability import trust_section
from emdiffuse.evaluation.report.samples import diffusion_sample
from emdiffuse.evaluation.report.shipped import gain_over_shipped
from emdiffuse.evaluation.report.tables import add_other_restorations, metric_table
from emdiffuse.evaluation.report.verdicts import check_section, full_verdict
from emdiffuse.evaluation.report.viewer import build_viewer_data
from emdiffuse.evaluation.result_warnings import result_warnings
from emdiffuse.evaluation.verdict import Gain, format_percent
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.facts import EMPTY_LAYER, RestoredMetadata
from emdiffuse.stores.findings import Finding, affected_slices


def restoration_rows(
    config: Config, results: Path, test_gains: dict[str, dict[str, Gain]], findings: dict[str, list[Finding]]
) -> list[RestorationRow]:
    """Return a row for each restoration, given the `gains_on_test_data` and the findings of each stack."""
    rows = []
    for item in config.restorations:
        result = read_scores(config, item, results) or {}
        choices = choices_of(item, results)
        compare_with_shipped = item.model in test_gains and not choices
        shipped = (
            gain_over_shipped(config, item, test_gains[item.model], result) if compare_with_shipped else None
        )
        defects = findings.get(item.dataset, ())
        comparison = _comparison(config, item, results)
        warnings = result_warnings(config, item, results)
        rows.append(RestorationRow(config, item, result, shipped, defects, choices, comparison, warnings))
    return rows


def _comparison(config: Config, item: Restoration, results: Path) -> ResultComparison | None:
    """Return the comparison of a result with its input; it is made here if an earlier version left none."""
    with suppress(StoreError):
        plan = read_plan(layout.plan(results, item.dataset, item.label))
        return load_or_compare(plan.but(input=pictures.input_store(config, item, results)))
    return None


def read_view(config: Config, row: RestorationRow, results: Path, side: int) -> RestorationView:
    """Return a view of at most `side` voxels a side, or the excerpt if a store was deleted."""
    if needs_excerpt(config, row.item, results):
        return open_excerpt(config, row.item, results, row.result)
    return pictures.open_view(config, row.item, results, row.result, side, affected_slices(row.findings))


def load_view(
    config: Config, row: RestorationRow, results: Path, side: int, with_sample: bool
) -> RestorationView:
    """Return the view of `read_view`, and keep it as the excerpt."""
    view = read_view(config, row, results, side)
    if has_stores(config, row.item, results):
        if with_sample:
            view = replace(view, sample=_sample(config, row, results, view))
        with suppress(*WRITE_ERRORS):
            save_excerpt(config, row.item, results, view)
    return view


def _sample(
    config: Config, row: RestorationRow, results: Path, view: RestorationView
) -> NDArray[np.float32] | None:
    """Return the diffusion sample of a view. It is slow to draw, so that of the same excerpt is taken."""
    if has_excerpt(config, row.item, results):
        earlier = open_excerpt(config, row.item, results, row.result)
        if earlier.sample is not None and (earlier.box, earlier.middle) == (view.box, view.middle):
            return earlier.sample
    return diffusion_sample(view)


def details_of(
    config: Config, row: RestorationRow, results: Path, view: RestorationView, budget: int
) -> dict[str, Any]:
    """Return the details of a restoration for the template, with images of at most `budget` bytes."""
    item = row.item
    metadata = view.facts
    details: dict[str, Any] = {}

    # The scores beside those of the other restorations, or else the check.
    if "best" in row.result:
        scores = [read_evaluation(results, other) for other in config.beside(item)]
        evaluation = add_other_restorations(row.result, [score for score in scores if score])
        details["evaluation"] = evaluation
        details["table"] = metric_table(evaluation)
        details["sentences"] = [full_verdict(evaluation)]
    elif row.result:
        picture = layout.check(results, item.dataset, item.label).with_suffix(".png")
        is_trained = bool(row.training_verdicts)
        details |= check_section(row.result, picture, row.name, row.model, is_trained)
        budget -= picture_bytes(details["image"])

    # The still images take a quarter of the bytes, and the viewer the rest.
    panels = pictures.panel_rows(view, budget // 4)
    budget -= sum(picture_bytes(image) for panel in panels for image in panel["cells"].values())
    *_, width = shape_of(view.box)
    unit = "image" if view.images else "slice"
    return details | {
        "view": view,
        "bar": pictures.scale_bar_fields(width, view.pixel_size),
        "empty_regions": describe_empty_regions(metadata, view.images),
        "reliability": trust_section(row.result, metadata.reliability, unit, metadata.calibration),
        "panels": panels,
        "viewer": build_viewer_data(view, config.models[item.model].task, budget),
    }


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
