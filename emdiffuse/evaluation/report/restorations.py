"""The content of the report for each restoration: text, tables and images, within a budget of bytes."""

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
from emdiffuse.config.shipped import SHIPPED
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.decision.record import read_decision
from emdiffuse.evaluation.history import cited_weights, shortened
from emdiffuse.evaluation.methods import is_beside
from emdiffuse.evaluation.provenance import needs_excerpt
from emdiffuse.evaluation.report import pictures
from emdiffuse.evaluation.report.captions import model_name, unversioned
from emdiffuse.evaluation.report.excerpts import NOT_WRITABLE, keep_excerpt, open_excerpt
from emdiffuse.evaluation.report.files import read_evaluation, read_result
from emdiffuse.evaluation.report.methods import procedure_shown
from emdiffuse.evaluation.report.overview import overview_row
from emdiffuse.evaluation.report.pictures import View, open_view, picture_bytes
from emdiffuse.evaluation.report.reliability import trust_section
from emdiffuse.evaluation.report.samples import diffusion_sample
from emdiffuse.evaluation.report.shipped import gain_of
from emdiffuse.evaluation.report.tables import metric_table, with_others
from emdiffuse.evaluation.report.verdicts import check_section, surpassing, verdict
from emdiffuse.evaluation.report.viewer import viewer
from emdiffuse.evaluation.verdict import Gain, capitalized, percent
from emdiffuse.imaging import figures
from emdiffuse.restoration.planning.planner import CUBIC, has_wide_gaps
from emdiffuse.runtime.wording import distance, plural
from emdiffuse.stores.facts import EMPTY_LAYER, RestoredFacts, VolumeFacts
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.volume import open_volume

WITHOUT_TRUTH = "There is no ground truth to compare with: the report shows images, but no metrics."
TESTED = "There is no ground truth, so the restoration was tested on the data themselves."
DETAILED = 12
"""Maximum number of restorations with a section of their own; the others have a row and thumbnails."""
CARDS = 3
"""Maximum number of restorations that are pictured on the first screen."""
THUMBNAIL_SIDE, THUMBNAIL_BYTES = 64, 2_400
"""Side of a thumbnail in pixels, and the budget of a pair of them."""
MAX_BESIDE = 2
"""Maximum number of other restorations of a dataset that are pictured beside one; the viewer has all."""
PERIOD = 8
"""Distance between hatching lines, in pixels."""


def gather(
    config: Config,
    results: Path,
    budget: int,
    tested: dict[str, dict[str, Gain]],
    findings: dict[str, list[Finding]],
) -> list[dict[str, Any]]:
    """Return the content for each restoration, with images of at most `budget` bytes in all.

    `tested` holds the `gains_on_test_data` of the trained models, and `findings` those of the stacks.
    """
    items = config.restorations
    entries = [_row(config, item, results, tested) | {"number": n} for n, item in enumerate(items, 1)]
    for entry in entries:
        entry["findings"] = findings.get(entry["name"], [])
        entry["is_open"] = any(finding.is_open for finding in entry["findings"])
    detailed = [entry["number"] - 1 for entry in urgent_first(entries)[:DETAILED]]
    budget -= CARDS * pictures.CARD_BYTES

    if len(items) > DETAILED:
        step = math.ceil(len(items) * THUMBNAIL_BYTES / (budget // 2))
        for index, entry in enumerate(entries):
            view = _view(config, items[index], results, entry["result"], THUMBNAIL_SIDE)
            entries[index]["procedure"] = procedure_shown(config, items[index], view)
            if index % step == 0:
                entry["thumbnails"] = pictures.side_by_side(view, ("input", "restored"), THUMBNAIL_BYTES)
                budget -= THUMBNAIL_BYTES

    def voxels(index: int) -> int:
        store = layout.restored(results, items[index].dataset, items[index].label)
        return math.prod(open_volume(store).array.shape)

    for done, index in enumerate(sorted(detailed, key=voxels)):  # small ones leave budget for the rest
        share = budget // (len(detailed) - done)
        side = pictures.affordable_side(share)
        view = _view(config, items[index], results, entries[index]["result"], side)
        entries[index]["procedure"] = procedure_shown(config, items[index], view)
        entries[index] |= _details(config, items[index], results, entries[index], view, share)
        budget -= entries[index]["bytes"]
    return entries


def urgent_first(entries: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the restorations with a warning, then those with open findings, and then the others."""
    return sorted(entries, key=lambda entry: (not entry["warns"], not entry["is_open"]))


def _view(config: Config, item: Restoration, results: Path, scores: dict[str, Any], side: int) -> View:
    """Return the view of a restoration, and keep it as the excerpt; a thumbnail needs no sample."""
    if needs_excerpt(config, item, results):
        return open_excerpt(config, item, results, scores, side)
    view = open_view(config, item, results, scores, side)
    if side > THUMBNAIL_SIDE:
        view = replace(view, sample=diffusion_sample(view))
    with suppress(*NOT_WRITABLE):
        keep_excerpt(config, item, results, view)
    return view


def _row(
    config: Config, item: Restoration, results: Path, tested: dict[str, dict[str, Gain]]
) -> dict[str, Any]:
    """Read the evaluation or the check of a restoration, and return its row in the overview."""
    result = None  # files from an earlier configuration may still exist
    if config.truth(item):
        result = read_evaluation(results, item)
    elif config.is_checked(item):
        result = read_result(layout.check(results, item.dataset, item.label))
    shipped = gain_of(config, item, tested[item.model], result or {}) if item.model in tested else None
    return overview_row(config, item, result or {}, shipped)


def _details(
    config: Config, item: Restoration, results: Path, row: dict[str, Any], view: View, budget: int
) -> dict[str, Any]:
    """Return the section of one restoration, with images of at most `budget` bytes."""
    result = row["result"]
    facts = view.facts
    used = 0
    section: dict[str, Any] = {}
    if "best" in result:
        scores = [read_evaluation(results, other) for other in config.beside(item)]
        evaluation = with_others(result, list(filter(None, scores)))
        section["evaluation"] = evaluation
        section["conclusion"] = f"{verdict(evaluation)} {surpassing(evaluation)}"
        section["table"] = metric_table(evaluation)
    elif result:
        picture = layout.check(results, item.dataset, item.label).with_suffix(".png")
        section["check"] = check_section(result, picture, row)
        used = picture_bytes(section["check"]["image"])
    computed = ("input",) if view.images else ("input", view.baseline)
    names = [name for name in pictures.COLUMNS if name in computed or name in view.volumes]
    others = [name for name in view.volumes if is_beside(name)][:MAX_BESIDE]
    after = names.index("restored") + 1
    names[after:after] = others
    rows, white = pictures.panels(view, names, (budget - used) // 4, hatched(view))
    used += sum(picture_bytes(cell["image"]) for panel in rows for cell in panel["cells"])
    task = config.models[item.model].task
    viewer_data = viewer(view, task, white if "truth" in view.volumes else None, budget - used)
    used += sum(picture_bytes(sheet["image"]) for sheet in viewer_data["sheets"].values())
    weights = cited_weights(facts, row["procedure"].model)
    unit = "image" if view.images else "slice"
    return section | {
        "view": view,
        "images": view.images,
        "path": layout.restored(layout.RESULTS, item.dataset, item.label).as_posix(),
        "steps": _decided_steps(item, results),
        "card": pictures.card(view, section.get("evaluation")),
        "sentences": _sentences(config, item, view) + sentence(facts, view.images),
        "reliability": trust_section(result, facts.reliability, unit, facts.calibration),
        "provenance": shortened(facts.made, weights).describe() if facts.made else "",
        "panels": rows,
        "percentiles": figures.PERCENTILES,
        "white": white,
        "viewer": viewer_data,
        "bytes": used,
    }


def _decided_steps(item: Restoration, results: Path) -> tuple[str, ...]:
    """Return the steps that the workflow has decided on, as sentences without their numbers."""
    path = layout.decision(results, item.dataset, item.label)
    if not (item.decide and path.exists()):
        return ()
    steps = (line.partition(". ")[2].replace("`", "") for line in read_decision(path).steps)
    return tuple(f"{capitalized(step)}." for step in steps)


def _sentences(config: Config, item: Restoration, view: View) -> list[str]:
    """Return a few sentences on what was done."""
    model = config.models[item.model]
    truth = config.truth(item)
    source = view.volumes["input"]
    name = model_name(config, item.model) if model.weights else item.model
    means = f"the model {name}, {model_origin(model)}"
    (depth, _, lateral) = source.voxel_size
    unseen = _unseen(item, model)
    if isinstance(view.grid, ImageStack):
        pixels = f" with {lateral:.4g} nm pixels" if view.pixel_size else ""
        done = f"({plural(view.grid.length, 'image')}{pixels}) was restored"
        clean = "the clean images of these pairs" if truth == item.dataset else truth
        compared = f"The images are compared with {clean}{unseen}."
    else:
        spacing = distance(depth / lateral, view.pixel_size)
        new_spacing = f", {lateral:.4g} nm apart," if view.pixel_size else ""
        done = f"({view.grid.slices} slices, {spacing} apart) was restored to {view.grid.length} slices"
        done += new_spacing
        if view.facts.estimator == CUBIC and not has_wide_gaps(view.grid):
            means = "cubic interpolation"
        compared = (
            f"Generated slices are compared with {truth}{unseen}, and so are interpolated slices, on the "
            "same voxels."
        )
    if truth is None:
        compared = TESTED if config.is_checked(item) else WITHOUT_TRUTH
    real = [] if view.images else list(_real_slices(item, view))
    return [f"{item.dataset} {done} by {means}.", *_artefacts(source.facts), *real, compared]


def _real_slices(item: Restoration, view: View) -> Iterator[str]:
    """Say how the real slices were denoised, and what texture they have if they are in the result."""
    if before := view.facts.real_slices:
        yield (
            f"Its real slices were first restored by the model {before.model} ({before.estimator}); "
            "the gaps were filled, and interpolated, between the restored slices."
        )
    if step := view.facts.denoising:
        share = "all" if step.slices == view.grid.slices else step.slices
        yield f"Before that, {step.model} denoised {share} of its slices."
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


def _artefacts(facts: VolumeFacts) -> list[str]:
    """Return a sentence on the structured artefacts of the raw data."""
    if not facts.artefacts:
        return []
    listing = "; ".join(artefact.description for artefact in facts.artefacts)
    treatment = "stripes were removed (`repair: stripes`)" if facts.destriped else "they were not removed"
    return [f"The raw slices have {listing} (standard deviations); {treatment}."]


def model_origin(model: Model) -> str:
    """Return where the weights of a model come from."""
    if model.weights == "linear":
        return "which only interpolates"
    if unversioned(model.weights) in SHIPPED:
        return "which comes with emdiffuse"
    if model.weights is not None:
        return f"whose weights were read from {Path(model.weights).name} (training data unknown)"
    return f"trained on {' and '.join(model.datasets)}"


def _unseen(item: Restoration, model: Model) -> str:
    """Return a clause that the model never saw the ground truth, if that is known."""
    if model.weights is not None:
        return ""
    subject = "whose slices between the kept ones" if item.dataset in model.datasets else "which"
    return f", {subject} the model never saw"


def sentence(restored: RestoredFacts, images: bool) -> list[str]:
    """Return a sentence on the share of empty regions, and what became of them."""
    facts = restored.empty
    if facts is None or not facts.share:
        return []
    if restored.sampler is None or restored.sampler.empty != "mark":
        fallback = "averaged" if images else "interpolated"
        treatment = f"Nothing was generated there; the input was {fallback}."
    else:
        treatment = "They were restored like the rest, so do not trust any detail there."
    share = percent(facts.share, 1) if facts.share >= 0.001 else "less than 0.1 %"
    return [
        f"Empty regions, such as resin, make up {share} of the result, and are marked in its layer "
        f"'{EMPTY_LAYER}'. {treatment}"
    ]


def hatched(view: View) -> NDArray[np.float32] | None:
    """Return the xy plane that is shown, with empty regions hatched, or None if there are none."""
    facts = view.facts.empty
    if facts is None:
        return None
    z = view.middle[0]
    (_, rows, columns) = view.box
    y, x = (np.array(side) // facts.block for side in (rows, columns))  # the block of each pixel
    layer = open_volume(view.volumes["restored"].path / EMPTY_LAYER).array
    blocks = layer[z : z + 1, int(y[0]) : int(y[-1]) + 1, int(x[0]) : int(x[-1]) + 1][0]
    empty = blocks[np.ix_(y - y[0], x - x[0])] > 127
    if not empty.any():
        return None
    values = view.plane("restored", 0)
    lines = (np.add.outer(np.arange(len(rows)), np.arange(len(columns))) % PERIOD) < 2
    black, white = view.contrast
    # black on resin, which is bright, and white outside of the field, which is black
    ink = np.where(values > (black + white) / 2, black, white).astype(values.dtype)
    return np.where(empty & lines, ink, values)
