"""The content of the report for each restoration: text, tables and images, within a budget of bytes."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Model, Restoration, layout
from emdiffuse.config.shipped import SHIPPED
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.report.captions import model_name
from emdiffuse.evaluation.report.checks import read_check, section
from emdiffuse.evaluation.report.files import read_evaluation
from emdiffuse.evaluation.report.gallery import (
    CARD_BYTES,
    CARDS,
    THUMBNAIL_BYTES,
    THUMBNAIL_SIDE,
    card,
    side_by_side,
)
from emdiffuse.evaluation.report.methods import describe
from emdiffuse.evaluation.report.overview import overview_row
from emdiffuse.evaluation.report.pictures import (
    COLUMNS,
    View,
    affordable_side,
    open_view,
    panels,
    picture_bytes,
    scale_bar,
)
from emdiffuse.evaluation.report.reliability import trust_section
from emdiffuse.evaluation.report.shipped import gain_of
from emdiffuse.evaluation.report.tables import long_table, short_table, with_others
from emdiffuse.evaluation.report.verdicts import surpassing, verdict
from emdiffuse.evaluation.report.viewer import viewer
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.imaging import figures
from emdiffuse.restoration.planning.planner import CUBIC, has_wide_gaps
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.facts import EMPTY_LAYER, RestoredFacts, VolumeFacts
from emdiffuse.stores.provenance import Link
from emdiffuse.stores.volume import open_volume

WITHOUT_TRUTH = "There is no ground truth to compare with: the report shows images, but no metrics."
TESTED = "There is no ground truth, so the restoration was tested on the data themselves."
DETAILED = 12
"""Maximum number of restorations with a section of their own; the others have a row and thumbnails."""

PERIOD = 8
"""Distance between hatching lines, in pixels."""


def gather(
    config: Config, results: Path, budget: int, tested: dict[str, dict[str, Gain]], trained: dict[str, str]
) -> list[dict[str, Any]]:
    """Return the content for each restoration, with images of at most `budget` bytes in all.

    `tested` holds the `gains_on_test_data` of the trained models, and `trained` the words that cite them.
    """
    items = config.restorations
    entries = [_entry(config, item, results, number, tested) for number, item in enumerate(items, 1)]
    worst_first = sorted(range(len(items)), key=lambda index: not entries[index]["overview"]["warns"])
    detailed = worst_first[:DETAILED]
    budget -= CARDS * CARD_BYTES
    if len(items) > DETAILED:
        step = math.ceil(len(items) * THUMBNAIL_BYTES / (budget // 2))
        for index, (item, entry) in enumerate(zip(items, entries, strict=True)):
            view = open_view(config, item, config.truth(item), results, THUMBNAIL_SIDE)
            entry |= {"facts": view.facts, "methods": describe(config.models[item.model], view, trained)}
            if index % step == 0:
                entry["overview"]["thumbnails"] = side_by_side(view, ("input", "restored"), THUMBNAIL_BYTES)
                budget -= THUMBNAIL_BYTES

    def voxels(index: int) -> int:
        store = layout.restored(results, items[index].dataset, items[index].model)
        return math.prod(open_volume(store).array.shape)

    for done, index in enumerate(sorted(detailed, key=voxels)):  # small ones leave budget for the rest
        entries[index] |= _details(
            config, items[index], results, entries[index], budget // (len(detailed) - done), trained
        )
        entries[index]["overview"]["linked"] = True
        budget -= entries[index]["bytes"]
    return entries


def _entry(
    config: Config, item: Restoration, results: Path, number: int, tested: dict[str, dict[str, Gain]]
) -> dict[str, Any]:
    """Return the measurements of a restoration, and its row in the overview."""
    # files from an earlier configuration may still exist
    evaluation = read_evaluation(results, item) if config.truth(item) else None
    check = read_check(results, item) if config.is_checked(item) else None
    shipped = gain_of(config, item, tested[item.model], check) if item.model in tested else None
    return {
        "number": number,
        "name": item.dataset,
        "model": model_name(config, item.model),
        "overview": overview_row(config, item, number, evaluation, check, shipped),
        "shipped": shipped,
        "measured": evaluation,
        "checked": check,
    }


def _details(
    config: Config,
    item: Restoration,
    results: Path,
    entry: dict[str, Any],
    budget: int,
    trained: dict[str, str],
) -> dict[str, Any]:
    """Return the section of one restoration, with images of at most `budget` bytes."""
    truth, evaluation, check = config.truth(item), entry["measured"], entry["checked"]
    view = open_view(config, item, truth, results, affordable_side(budget))
    if evaluation:
        others = [scores for other in config.beside(item) if (scores := read_evaluation(results, other))]
        evaluation = with_others(evaluation, others)
    check_section = check and section(check, results, item, entry["model"], advise=not entry["shipped"])
    budget -= picture_bytes(check_section["image"] or "") if check_section else 0
    images = isinstance(view.grid, ImageStack)
    computed = ("input",) if images else ("input", view.baseline)
    names = [name for name in COLUMNS if name in computed or name in view.volumes]
    rows, white = panels(view, names, budget // 4, hatched(view))
    used = sum(picture_bytes(cell["image"]) for row in rows for cell in row["cells"])
    viewer_data = viewer(
        view, config.models[item.model].task, white if "truth" in view.volumes else None, budget - used
    )
    used += sum(picture_bytes(sheet["image"]) for sheet in viewer_data["sheets"].values())
    voxel = view.volumes["restored"].voxel_size[2]
    return {
        "card": card(view, evaluation),
        "sentences": _sentences(config, item, truth, view) + sentence(view.facts, images),
        "estimator": (evaluation or {}).get("estimator") or view.facts.estimator,
        "verdict": verdict(evaluation) if evaluation else None,
        "check": check_section,
        "facts": view.facts,
        "methods": describe(config.models[item.model], view, trained),
        "surpassing": surpassing(evaluation) if evaluation else "",
        "table": short_table(evaluation) if evaluation else None,
        "measures": long_table(evaluation) if evaluation else None,
        "evaluation": evaluation,
        "trust": trust_section(
            evaluation,
            view.facts.reliability,
            "image" if images else "slice",
            view.facts.calibration,
        ),
        "provenance": view.facts.made and _shortened(view.facts.made).describe(),
        "panels": rows,
        "contrast": [f"{value:.4g}" for value in view.contrast],
        "percentiles": figures.PERCENTILES,
        "reference": view.reference,
        "white": f"{white:.4g}",
        "voxel": f"{voxel:.4g}",
        "viewer": viewer_data,
        "bytes": used + (picture_bytes(check_section["image"] or "") if check_section else 0),
        "images": images,
        "bar": scale_bar(len(view.box[2]), voxel),
        "cropped": view.cropped,
    }


def _shortened(link: Link) -> Link:
    """Return a provenance for display: without unused settings, and with only the checksum of a model."""
    settings = {key: value for key, value in link.settings.items() if value not in (None, "", [], {})}
    if link.stage == "model":
        return link.model_copy(update={"settings": {"weights": settings.get("weights")}, "inputs": ()})
    name = link.name.rpartition(" by ")[0] if link.stage in ("restore", "intervals") else link.name
    inputs = tuple(map(_shortened, link.inputs))
    return link.model_copy(update={"name": name, "settings": settings, "inputs": inputs})


def _sentences(config: Config, item: Restoration, truth: str | None, view: View) -> list[str]:
    """Return a few sentences on what was done."""
    model, (depth, _, lateral) = config.models[item.model], view.volumes["input"].voxel_size
    name = model_name(config, item.model) if model.weights else item.model
    if isinstance(view.grid, ImageStack):
        sentence = (
            f"{item.dataset} ({plural(view.grid.length, 'image')} with pixels of {lateral:.4g} nm) was "
            f"restored by the model {name} (task {model.task}), {model_origin(model)}."
        )
        sentences = [sentence, *_artefacts(view.volumes["input"].facts)]
        if truth is None:
            return [*sentences, TESTED if config.is_checked(item) else WITHOUT_TRUTH]
        clean = "the clean images of these pairs" if truth == item.dataset else truth
        return [*sentences, f"The images are compared with {clean}{_unseen(item, model)}."]
    means = f"the model {name} (task {model.task}), {model_origin(model)}"
    if view.facts.estimator == CUBIC and not has_wide_gaps(view.grid):
        means = "cubic interpolation"
    first = (
        f"{item.dataset} ({view.grid.slices} slices {depth:.4g} nm apart) was restored to {view.grid.length} "
        f"slices {lateral:.4g} nm apart by {means}."
    )
    sentences = [first, *_artefacts(view.volumes["input"].facts)]
    if before := view.facts.real_slices:
        sentences.append(
            f"Its real slices were first restored by the model {before.model} ({before.estimator}); "
            "the gaps were filled, and interpolated, between the restored slices."
        )
    if step := view.facts.denoising:
        sentences.append(f"The model {step.model} first denoised {step.slices} of its slices.")
    sentences += _along_z(item, view)
    if truth is None:
        return [*sentences, TESTED if config.is_checked(item) else WITHOUT_TRUTH]
    second = (
        f"Generated slices are compared with {truth}{_unseen(item, model)}, and so are interpolated "
        "slices, on the same voxels."
    )
    return [*sentences, second]


def _along_z(item: Restoration, view: View) -> list[str]:
    """Return a sentence on the texture of the real slices, if they are in the restored volume."""
    if (
        item.real_slices
        or (view.facts.denoising and view.facts.denoising.replaced)
        or view.grid.real(0) is None
    ):
        return []
    if item.sampler.even:
        return ["Real slices have the texture of the generated ones (sampler.even)."]
    return [
        "Real slices are as measured, with their noise, which shows as rows of dots along z; "
        "the setting sampler.even removes them."
    ]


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
    if str(model.weights).partition("@")[0] in SHIPPED:
        return "which is shipped with emdiffuse (its card lists the training data)"
    if model.weights is not None:
        name = Path(model.weights).name
        return f"whose weights were read from {name} (training data unknown)"
    return f"trained on {' and '.join(model.datasets)}"


def _unseen(item: Restoration, model: Model) -> str:
    """Return a clause that the model never saw the ground truth, if that is known."""
    if model.weights is not None:
        return ""
    subject = "whose slices between the kept ones" if item.dataset in model.datasets else "which"
    return f", {subject} the model never saw"


def sentence(restored: RestoredFacts, images: bool) -> list[str]:
    """Return a sentence on the share of empty regions, how they were detected, and what became of them."""
    facts = restored.empty
    if facts is None or not facts.share:
        return []
    if restored.sampler is None or restored.sampler.empty != "mark":
        fallback = "averaged" if images else "interpolated"
        treatment = f"Nothing was generated there; the input is {fallback}."
    else:
        treatment = "It is restored like the rest; any detail there is not to be trusted."
    return [
        f"{max(facts.share, 0.0001):.2%} of the restoration is empty: no contrast above "
        f"{facts.contrast / 2:.1%} of the intensity range and {facts.noisy:g} times the noise. "
        f"{treatment} The layer '{EMPTY_LAYER}' marks it."
    ]


def hatched(view: View) -> NDArray[np.float32] | None:
    """Return the xy plane that is shown, with empty regions hatched, or None if there are none."""
    facts = view.facts.empty
    if facts is None:
        return None
    size, (z, _, _) = facts.block, view.middle
    rows, columns = view.box[1:]
    sides = [slice(side.start // size, -(-side.stop // size)) for side in (rows, columns)]
    layer = open_volume(view.volumes["restored"].path / EMPTY_LAYER).array[(slice(z, z + 1), *sides)][0]
    top, left = (
        side.start - blocks.start * size for side, blocks in zip((rows, columns), sides, strict=True)
    )
    empty = layer.repeat(size, 0).repeat(size, 1)[top : top + len(rows), left : left + len(columns)] > 127
    if not empty.any():
        return None
    values = view.plane("restored", 0).copy()
    lines = (np.add.outer(np.arange(len(rows)), np.arange(len(columns))) % PERIOD) < 2
    black, white = view.contrast
    # black on resin, which is bright, and white outside of the field, which is black
    ink = np.where(values > (black + white) / 2, black, white).astype(values.dtype)
    return np.where(empty & lines, ink, values)
