"""Evaluate restored volumes and images against ground truth, and their baselines on the same voxels.

Conventions
-----------
* A *method* is the restoration or a *baseline*, which is a classical interpolation or filter.
* The *provenance* of a result, stored as ``made``, is a hash of its settings and inputs. A stored result with
  the expected provenance is reused.
* *Real* slices are the acquired ones; the *generated* ones fill the *gaps* between them. Only generated
  slices count, since every method reproduces the real ones (``real_step_ratio``, the step from a generated to
  a real slice, is the exception). In xz and yz planes the structural similarity is computed on whole planes,
  and its values on generated rows are counted.
* Images (emdiffuse-n, emdiffuse-r) are measured whole and separately: only xy planes count.
* A metric is computed per plane and averaged over planes. Planes identical to the truth have no finite
  PSNR: they are counted as ``identical`` and left out of its mean, which is null if there are no others. For
  images, ``psnr_fitted`` is the PSNR after the scale and offset that best fit each image to its truth.
* Intervals are 95 % bootstrap intervals of that mean. Neighbouring planes resemble each other, so the
  bootstrap draws groups of them (`BlockLayout.groups`), the same for every method.
* Shell correlation (``xyz``) uses whole blocks including real slices, because a single gap is too thin.
* Baselines are measured once per input and truth and stored plane by plane; each restoration is measured
  separately, and compared with them on the same planes. If they were stored with other methods, metrics or
  samples, the evaluation measures them again.
* Memory depends only on the block size. The numbers do not depend on blocks, except for FSIM, MS-SSIM, LPIPS
  and the spectra, which are computed on tiles, and the exceptions that the module `baselines` names.
* Each thread takes a block, and reads its ground truth once for all methods. Blocks are summed in order, so
  that the numbers do not depend on the number or timing of threads.
"""

import json
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.migrations import migrate, with_format_version
from emdiffuse.config.tasks import TASKS
from emdiffuse.evaluation.baselines import compute_baseline
from emdiffuse.evaluation.blocks import BlockLayout, EvaluationBlock, equal_parts
from emdiffuse.evaluation.comparison import (
    Comparison,
    EvaluationData,
    open_comparison,
    open_evaluation_data,
    read_finite,
    volume_name,
)
from emdiffuse.evaluation.methods import (
    absent_baselines,
    available_baselines,
    hashed_baselines,
    reference_baseline,
)
from emdiffuse.evaluation.metrics import MEASURES, METRICS, Metric, Piece, Scores, Setting, psnr, ssim
from emdiffuse.evaluation.metrics.perceptual import lpips_note
from emdiffuse.evaluation.provenance import baselines_provenance, evaluation_provenance, lpips_provenance
from emdiffuse.evaluation.smoothing import Smoothing, tune_smoothing
from emdiffuse.evaluation.tables import as_csv, comparison_table, csv_rows, map_scores, resolution_gain
from emdiffuse.evaluation.trust import assess_uncertainty
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.embedded import CSV_HEADINGS
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.threads import thread_count
from emdiffuse.stores.array import Box
from emdiffuse.stores.provenance import (
    Provenance,
    digest,
    raw_file_provenance,
    restore_from_backup,
    stage_provenance,
    write_with_backup,
)

BoxReader = Callable[[Box], NDArray[Any]]
"""A function that returns the voxels of a method in a box."""
BaselineResults = tuple[dict[str, Scores], Smoothing]
"""The per-plane scores of the classical methods, and the tuned filter."""
MIN_BOOTSTRAP_IMAGES = 5
"""Number of images that a bootstrap interval over whole images needs."""
TILES_PER_SIDE = 4
"""With fewer images, the bootstrap draws tiles; this is their number along each side of an image."""
MAX_TILE_SIDE = 256
"""Maximum side of such a tile, in pixels."""
MAX_THREADS = 8
"""Maximum number of threads; each holds one block per method, about 250 MB."""


def measure_baselines(dataset: Path, truth: Path, task: str, out: Path, lpips: Path | None = None) -> None:
    """Measure the baselines of an input against its ground truth, and write them to `out` as JSON.

    `lpips` is the path of torchvision's AlexNet weights.
    """
    require_replaceable_file(out, [dataset, truth])
    data = open_evaluation_data(dataset, truth, task)
    names = {"dataset": volume_name(data.input), "truth": volume_name(data.truth)}
    provenance = _provenance_of_baselines(data, lpips)
    if restore_from_backup(out, provenance, **names):
        logger.info("%s: already measured on the same data; nothing to do", out)
        _read_baselines(out, provenance, task)  # refuses a damaged file
        return
    scores, smoothing = _score_baselines(data, lpips)
    planes = map_scores(lambda values, _: scores_to_json(values), scores)
    content = {
        **names,
        "made": provenance.model_dump(mode="json"),
        "planes": planes,
        "smoothing": asdict(smoothing),
    }
    write_with_backup(out, with_format_version("evaluation", content))


def _read_baselines(path: Path, expected: Provenance, task: str) -> tuple[Provenance, BaselineResults | None]:
    """Read a file of `measure_baselines`, and refuse one of other data.

    Returns the provenance by which an evaluation refers to the file, and the results; None in their place if
    they were measured in another way than is `expected`.
    """
    try:
        content = migrate("evaluation", json.loads(path.read_text(encoding="utf-8")), path)
        stored = Provenance.model_validate(content["made"])
        scores = map_scores(lambda values, _: scores_from_json(values), content["planes"])
        is_complete = "smoothing" in content and scores.keys() >= set(available_baselines(task))
        is_usable = is_complete and stored.hash == expected.hash
        baselines = (scores, Smoothing(**content["smoothing"])) if is_usable else None
    except StoreError:
        raise
    except ValueError, KeyError, TypeError, AttributeError:
        raise DataError(f"{path}: not a file of baselines; delete it and start again") from None
    # The first two inputs are the data. A third is the weights of LPIPS.
    if [link.hash for link in stored.inputs[:2]] != [link.hash for link in expected.inputs[:2]]:
        raise DataError(f"{path}: these baselines were measured on other data; delete it and start again")
    # The stored settings are kept, or the workflow would find the evaluation out of date in every run.
    return stage_provenance(expected.stage, expected.name, stored.settings, *expected.inputs), baselines


def evaluate(
    restored: Path,
    dataset: Path,
    truth: Path,
    out: Path,
    baselines: Path | None = None,
    lpips: Path | None = None,
) -> dict[str, Any]:
    """Measure a restored volume and its baselines against ground truth.

    * restored, dataset, truth: the stores of the result, its input and the ground truth
    * out: the JSON file to which the result is also written, with a CSV file beside it
    * baselines: a file from `measure_baselines`; without it, the baselines are measured here
    * lpips: the path of torchvision's AlexNet weights

    The result holds the entries of `tables.comparison_table`, and these:

    * ``sample``: the part of a large volume that was measured
    * ``absent``: the methods that could not run
    * ``smoothing``: the tuned filter
    * ``notes``: sentences for the report
    * ``warning``, ``truth_shifts``: see `truth_alignment`
    * ``ground``: a hash that is the same for restorations measured on the same voxels
    * ``parts``: see `_paired_psnr`
    * ``images``: only for pairs; see `_scores_by_image`
    * ``resolution``: only for super-resolution
    * ``trust``: only if there is an uncertainty
    """
    inputs = [path for path in (restored, dataset, truth, baselines) if path is not None]
    require_replaceable_file(out, inputs)
    require_replaceable_file(out.with_suffix(".csv"), inputs)
    comparison = open_comparison(restored, dataset, truth)
    baseline_provenance = _provenance_of_baselines(comparison, lpips)
    baseline_link = baseline_provenance
    stored_baselines = None
    if baselines:
        baseline_link, stored_baselines = _read_baselines(baselines, baseline_provenance, comparison.task)
    provenance = _provenance_of_evaluation(comparison, baseline_link)
    alignment = comparison.alignment
    shifts = {"truth_shifts": alignment.shifts.tolist()} if alignment.shifts.any() else {}

    # Reuse an earlier evaluation of the same data, or else measure.
    result = restore_from_backup(out, provenance) if provenance else None
    if result:
        logger.info("%s: already measured on the same data; nothing to do", out)
    else:
        for sentence in (alignment.correction if shifts else "", alignment.warning):
            if sentence:
                logger.warning("%s: %s", truth, sentence)
        classical = stored_baselines or _score_baselines(comparison, lpips)

        # Write the scores together with what identifies the data on which they were measured.
        origin = {"made": provenance.model_dump(mode="json")} if provenance else {}
        voxels_hash = digest(baseline_provenance.hash, shifts) if shifts else baseline_provenance.hash
        content = {**origin, **comparison.names(), "ground": voxels_hash, **shifts}
        result = with_format_version(
            "evaluation", content | _measure_restoration(comparison, classical, lpips)
        )
        write_with_backup(out, result)
    write_atomically(out.with_suffix(".csv"), as_csv(CSV_HEADINGS[0], csv_rows(result)))
    return result


def _measure_restoration(
    comparison: Comparison, classical: BaselineResults, lpips: Path | None
) -> dict[str, Any]:
    """Measure a restoration, and return its table with the baselines, and the notes that explain it."""
    baselines, smoothing = classical
    scores = baselines | measure_methods(
        comparison, {"restored": partial(read_finite, comparison.restored)}, lpips
    )
    layout = BlockLayout(comparison.grid, comparison.shape)
    trust = assess_uncertainty(comparison)
    images = _scores_by_image(comparison)
    resolution = None
    if comparison.scale > 1:
        resolution = resolution_gain(scores, layout.groups["xy"], list(baselines))
    return {
        "estimator": comparison.restored.restoration.estimator or "not stated",
        "absent": absent_baselines(comparison.task),
        "smoothing": asdict(smoothing),
        "warning": comparison.alignment.warning,
        "notes": [*filter(None, [comparison.alignment.correction, smoothing.sentence, lpips_note(lpips)])],
        "voxels": layout.voxels,
        "sample": layout.sample_description,
        "data_range": comparison.data_range,
        "units": {name: column.unit for name, column in MEASURES.items()},
        "interval": f"95 % bootstrap interval over {layout.bootstrap_units}",
        **comparison_table(scores, layout.groups, list(baselines), reference_baseline(comparison.task)),
        **({"resolution": resolution} if resolution else {}),
        "parts": _paired_psnr(comparison, scores["restored"]["xy"]["psnr"], layout),
        **({"images": images} if images else {}),
        **({"trust": trust} if trust else {}),
    }


def _scores_by_image(comparison: Comparison) -> list[dict[str, Any]]:
    """Return the name of each image pair, with the PSNR and SSIM of its whole input and of its restoration.

    The list is empty unless the metadata of the truth record the names of pairs.
    """
    names: Any = (comparison.truth.facts.alignment or {}).get("pairs", ()) if comparison.images else ()
    input_method, *_ = available_baselines(comparison.task)
    _, height, width = comparison.shape
    rows = []
    for z, name in enumerate(names):
        box = (slice(z, z + 1), slice(0, height), slice(0, width))
        (truth,) = read_finite(comparison.truth, box)
        methods = {
            "input": compute_baseline(
                input_method, comparison.input.array, comparison.grid, box, comparison.scale
            ),
            "restored": read_finite(comparison.restored, box),
        }
        row = {"name": name}
        for (method, (image,)), metric in product(methods.items(), (psnr, ssim)):
            value = metric(image, truth, comparison.data_range)
            row[f"{method}_{metric.__name__}"] = value if np.isfinite(value) else None
        rows.append(row)
    return rows


def _paired_psnr(comparison: Comparison, planes: NDArray[np.float64], layout: BlockLayout) -> dict[str, Any]:
    """Return the ``psnr`` of the planes and their bootstrap ``groups``, for paired tests of restorations.

    `planes` holds the PSNR of each xy plane. If there are too few images for an interval, tiles of the images
    are scored instead, and each tile is its own group.
    """
    count, height, width = comparison.shape
    if not comparison.images or count >= MIN_BOOTSTRAP_IMAGES:
        return {"psnr": scores_to_json(planes), "groups": layout.groups["xy"].tolist()}
    rows, columns = _tile_intervals(height), _tile_intervals(width)
    single_images = equal_parts(count, count)
    boxes = list(product(single_images, rows, columns))
    restored = comparison.restored
    truth = comparison.truth
    scores = [
        psnr(read_finite(restored, box), read_finite(truth, box), comparison.data_range) for box in boxes
    ]
    return {"psnr": scores_to_json(np.array(scores)), "groups": list(range(len(boxes)))}


def _tile_intervals(side: int) -> list[slice]:
    """Return `TILES_PER_SIDE` evenly spaced parts of the side of an image, which need not cover it."""
    starts = (number * side // TILES_PER_SIDE for number in range(TILES_PER_SIDE))
    length = min(max(side // TILES_PER_SIDE, 1), MAX_TILE_SIDE)
    return [slice(start, start + length) for start in starts]


def _score_baselines(data: EvaluationData, lpips: Path | None) -> BaselineResults:
    """Tune the smoothing, and measure it and all other baselines against the truth."""
    for sentence in absent_baselines(data.task):
        logger.info(sentence)
    array = data.input.array
    scale = data.scale
    smoothing = tune_smoothing(data)
    sources = {
        name: partial(compute_baseline, name, array, data.grid, scale=scale)
        for name in available_baselines(data.task, data.grid.thick)
    }
    sources["smoothed"] = partial(smoothing.compute, array, data.grid, scale=scale)
    return measure_methods(data, sources, lpips), smoothing


def _provenance_of_baselines(data: EvaluationData, lpips: Path | None) -> Provenance:
    """Return the data and settings that methods are measured with."""
    layout = BlockLayout(data.grid, data.shape)
    settings = {
        # The tasks that fill gaps have the same baselines, whatever the model was trained on.
        "task": "gaps" if TASKS[data.task].volumetric else data.task,
        "methods": hashed_baselines(data.task, data.grid.thick),
        "sample": layout.sample_description,
        "measures": list(MEASURES),
    }
    source, truth = [
        volume.facts.made or stage_provenance("unknown", str(volume.path), {})
        for volume in (data.input, data.truth)
    ]
    weights = lpips_provenance(lpips, raw_file_provenance)
    return baselines_provenance(data.input.facts.dataset or "", settings, source, truth, weights)


def _provenance_of_evaluation(comparison: Comparison, baselines: Provenance) -> Provenance | None:
    """Return the data and settings of the metrics, or None if the volume lacks its provenance."""
    metadata = comparison.restored.restoration
    restored_provenance = comparison.restored.facts.made
    if (
        restored_provenance is None
        or comparison.input.facts.made is None
        or comparison.truth.facts.made is None
    ):
        return None
    reliability_threshold = metadata.reliability.threshold if metadata.reliability else None
    return evaluation_provenance(comparison.names(), reliability_threshold, restored_provenance, baselines)


def measure_methods(
    data: EvaluationData, methods: Mapping[str, BoxReader], lpips: Path | None = None
) -> dict[str, Scores]:
    """Measure methods against ground truth; return per-plane scores by method, orientation and metric."""
    layout = BlockLayout(data.grid, data.shape)
    is_integer = data.truth.array.dtype.kind != "f"
    setting = Setting(data.data_range, data.low, is_integer, data.truth.voxel_size[2], layout.lengths, lpips)
    totals = {name: [metric(setting) for metric in METRICS] for name in methods}

    def measure_block(block: EvaluationBlock) -> dict[str, list[Metric]]:
        truth = Piece(read_finite(data.truth, block.box), block, setting)
        by_method = {}
        for name, read_box in methods.items():
            metrics = [metric(setting) for metric in METRICS]
            piece = Piece(read_box(block.box), block, setting)
            for metric in metrics:
                metric.add(piece, truth, block)
            by_method[name] = metrics
        return by_method

    threads = thread_count(MAX_THREADS)
    opencv_threads = cv2.getNumThreads()
    cv2.setNumThreads(1)  # each block already has its own thread
    try:
        blocks = progress(layout.blocks(), len(layout.measured_boxes), "evaluate", "block")
        with ThreadPoolExecutor(threads) as pool:
            for by_method in pool.map(measure_block, blocks, buffersize=threads):
                for name, metrics in by_method.items():
                    for metric, block_metric in zip(totals[name], metrics, strict=True):
                        metric.merge(block_metric)
    finally:
        cv2.setNumThreads(opencv_threads)
    return {name: _collect_scores(metrics) for name, metrics in totals.items()}


def _collect_scores(metrics: list[Metric]) -> Scores:
    """Return the values of all metrics, by orientation and name."""
    scores: Scores = {}
    for metric in metrics:
        for orientation, values in metric.score().items():
            scores.setdefault(orientation, {}).update(values)
    return scores


def scores_to_json(values: NDArray[np.float64]) -> list[float | str | None]:
    """Return the values of planes for JSON: null for NaN, "identical" for infinity."""
    return [_score_to_json(value) for value in values.tolist()]


def _score_to_json(value: float) -> float | str | None:
    if np.isnan(value):
        return None
    return "identical" if value == np.inf else value


def scores_from_json(values: list[float | str | None]) -> NDArray[np.float64]:
    """Invert `scores_to_json`."""
    # None becomes NaN.
    return np.array([np.inf if value == "identical" else value for value in values], float)
