"""The report's paragraphs on the methods, to paste into a paper, and their references."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, Model, Restoration, layout
from emdiffuse.config.instruments import Instrument
from emdiffuse.evaluation.history import read_methods_paragraph
from emdiffuse.evaluation.procedure import RestorationProcedure, cite_model_of_store
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.pictures import RestorationView
from emdiffuse.evaluation.report.verdicts import result_gains
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.models.description import read_description
from emdiffuse.models.retired import starting_version
from emdiffuse.runtime.wording import join_with_and

VALIDATION_OPENINGS = {
    "left-out slices": "When every second slice was left out and restored, the gain over interpolation",
    "binned copy": "When a binned copy was enlarged again, the estimated gain over interpolation",
    "truth": "Against a ground truth, the gain over the best classical method",
}
REFERENCES = {
    "emdiffuse": ("Lu et al. 2024, Nature Communications", "10.1038/s41467-024-49125-z", "EMDiffuse"),
    "ddpm": ("Ho et al. 2020", "10.48550/arXiv.2006.11239", "the DDPM sampler"),
    "ddim": ("Song et al. 2021", "10.48550/arXiv.2010.02502", "the DDIM sampler"),
    "dpm++": ("Lu et al. 2022", "10.48550/arXiv.2211.01095", "the DPM-Solver++ sampler"),
    "unipc": ("Zhao et al. 2023", "10.48550/arXiv.2302.04867", "the UniPC sampler"),
    "heun": ("Karras et al. 2022", "10.48550/arXiv.2206.00364", "the Heun sampler"),
    "ssim": ("Wang et al. 2004", "10.1109/TIP.2003.819861", "SSIM"),
    "fsim": ("Zhang et al. 2011", "10.1109/TIP.2011.2109730", "FSIM"),
    "ms_ssim": ("Wang et al. 2003", "10.1109/ACSSC.2003.1292216", "MS-SSIM"),
    "lpips": ("Zhang et al. 2018", "10.48550/arXiv.1801.03924", "LPIPS"),
    "frc_resolution": ("Saxton & Baumeister 1982", "10.1111/j.1365-2818.1982.tb00405.x", "ring correlation"),
    "decorrelation_resolution": (
        "Descloux et al. 2019",
        "10.1038/s41592-019-0515-7",
        "decorrelation analysis",
    ),
    "flow": ("Kroeger et al. 2016", "10.1007/978-3-319-46493-0_29", "optical flow between slices"),
    "nlm": ("Buades et al. 2005", "10.1109/CVPR.2005.38", "non-local means"),
    "bm3d": ("Dabov et al. 2007", "10.1109/TIP.2007.901238", "BM3D"),
    "trust": ("Ilg et al. 2018", "10.1007/978-3-030-01234-2_40", "sparsification"),
    "calibration": ("Bates et al. 2021", "10.1145/3478535", "risk-controlling prediction sets"),
    "raft": ("Teed & Deng 2020", "10.48550/arXiv.2003.12039", "RAFT, optical flow"),
    "cubic": ("Keys 1981", "10.1109/TASSP.1981.1163711", "cubic interpolation"),
    "back_projection": ("Irani & Peleg 1991", "10.1016/1049-9652(91)90045-L", "back-projection"),
    "ome": ("Moore et al. 2023", "10.1007/s00418-023-02209-1", "OME-Zarr"),
    "zarr": ("Zarr developers 2020", "10.5281/zenodo.3773449", "Zarr"),
    "snakemake": ("Mölder et al. 2021", "10.12688/f1000research.29032.2", "Snakemake"),
}
"""Citations (text, doi, subject), by the name of the metric, method, sampler or key that needs them."""


def methods_paragraph(results: Path, row: RestorationRow) -> str:
    """Return the paragraph that is stored with a result, followed by a sentence on how it was tested."""
    stored = read_methods_paragraph(layout.restored_store(results, row.name, row.item.label))
    return f"{stored or row.procedure.paragraph()} {_validation_sentence(row.result)}".rstrip()


def procedure_from_view(
    config: Config, restoration: Restoration, view: RestorationView
) -> RestorationProcedure:
    """Return how the result in a view was made."""
    result = view.restored
    model = cite_model_of_store(result.path, view.facts)
    instrument_name = config.datasets[config.origin(restoration.dataset)].instrument
    instrument = Instrument(instrument_name) if instrument_name else None
    facts = view.facts.but(training_sources=())  # hundreds of records, which each row would hold in memory
    return RestorationProcedure(facts, view.input.facts, view.grid, result.voxel_size, model, instrument)


def describe_model_origin(name: str, model: Model, folder: Path, metrics: Mapping[str, Any]) -> str:
    """Say how the model in a folder was trained, or that fine-tuning did not change it."""
    start = model.training.init_from
    data = join_with_and(model.datasets)
    if not start:
        return f"The model {name} was trained on {data}."
    if metrics.get("outlook", {}).get("kept_step") != 0:
        return f"The model {name} was fine-tuned from {start} on {data}."
    if training := read_description(folder).made:
        start = starting_version(training) or start
    return f"The model {name} equals {start}, which fine-tuning on {data} did not improve."


def _validation_sentence(result: dict[str, Any]) -> str:
    """Describe the outcome of an evaluation or a check, if it has one."""
    if result.get("kind") == "removed noise":
        return "The noise that was removed was examined for lost structure."
    amounts = " and ".join(_describe_gain(gain) for gain in result_gains(result) if gain.interval)
    if not amounts:
        return ""
    return f"{VALIDATION_OPENINGS[result.get('kind', 'truth')]} was {amounts}."


def _describe_gain(gain: Gain) -> str:
    """Describe a gain, without an interval that has no width, as two similar images give it."""
    low, _, high = gain.interval.partition(" to ")
    interval = "" if low == high else f" (95 % interval {gain.interval})"
    return f"{gain.amount} in {gain.measure}{interval}"


def cited_references(config: Config, evaluations: list[dict[str, Any]]) -> list[tuple[str, str, str]]:
    """Return the publications that this run is based on."""
    # A sampler is named in the configuration, or in brackets in the description of an estimator.
    samplers: list[str] = [
        restoration.sampler.name for restoration in config.restorations if restoration.sampler.name
    ]
    samplers += [
        key for key in REFERENCES if any(f"({key})" in evaluation["estimator"] for evaluation in evaluations)
    ]

    # Collect the names of the evaluations' entries, methods and measured metrics; some are keys of
    # `REFERENCES`.
    used = {"calibration" for restoration in config.restorations if restoration.calibration}
    for evaluation in evaluations:
        used.update(evaluation, evaluation["methods"])
        for orientations in evaluation["methods"].values():
            for measures in orientations.values():
                used.update(name for name, value in measures.items() if value["mean"] is not None)
    keys = ["emdiffuse", *samplers, *(key for key in REFERENCES if key in used)]
    if any(dataset.pairs for dataset in config.datasets.values()):
        keys.append("raft")
    return [REFERENCES[key] for key in dict.fromkeys([*keys, "ome", "zarr", "snakemake"])]
