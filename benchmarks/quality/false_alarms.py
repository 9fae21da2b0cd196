"""Whether each automatic step leaves alone the real data that do not need it.

    python -m benchmarks false_alarms DATA [--draws 3] [--seed 1]

DATA is the folder of public files (`config/pretrained/README.md`). From each file, a random image or run of
slices is drawn, at its own spacing or a wider one. It is taken as it is, binned, enlarged, cropped, or
altered (`benchmarks.support.real_data`). It is then converted with `repair`, and its restoration is
planned. A step is asked only about the files that do not need it, and fails as follows:

    odd slices       a slice is inverted or left out
    other findings   a slice is said to be blurred, unmatched or a thin cut
    damage reported  a fold, a tear or debris is reported
    damage filled    that region is also filled in
    lettering        a data bar, text, padding or particles are kept from the network
    stripes          stripes or bands are named, which `repair: stripes` would remove
    flicker          the brightness of a slice changes by more than 1 % of its range
    polarity         the network is shown a slice inverted
    spacing          the estimate from the images is more than twice or less than half the true one
    denoising first  the result shows a slice more than half denoised

Only the first five are asked about altered data. Every failure is listed below the table.
"""

import logging
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, NamedTuple

import numpy as np

from benchmarks.support.data import temporary_folder
from benchmarks.support.real_data import FILES, VARIATIONS, Pixels, RealFile, Sample, draw_sample, read
from benchmarks.support.tables import Table
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import MINIMUM_FACTOR, Restoration
from emdiffuse.config.datasets import MAXIMUM_FACTOR
from emdiffuse.config.shipped import model_folder
from emdiffuse.imaging.annotations import find_annotations
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.data_bar import detect_data_bar
from emdiffuse.registration.stacks.spacing import MIN_ESTIMATED_SPACING, slice_spacing
from emdiffuse.restoration.planning.planner import chain_from_settings, draft_plan, with_noise_verdicts
from emdiffuse.stores.intensity import particle_mask
from emdiffuse.stores.volume import Volume, open_volume

DETECTORS = ("odd slices", "other findings", "damage reported", "damage filled", "lettering")
STEPS = (*DETECTORS, "stripes", "flicker", "polarity", "spacing", "denoising first")
MAX_FLICKER = 0.01
Answers = dict[str, str]
"""What each step that was asked did to a sample; empty if it left it alone."""


class Outcome(NamedTuple):
    """The answer of one step about one sample."""

    step: str
    variation: str
    sample: str
    failure: str


def ask_about_conversion(volume: Volume, pixels: Pixels) -> Answers:
    """Return what the conversion did, to images as to stacks."""
    lettered = [
        z
        for z, image in enumerate(pixels)
        if find_annotations(image) is not None
        or detect_data_bar(image)
        or particle_mask(image, volume.intensity.at(z)).any()
    ]
    stripes = [each.description for each in volume.facts.artefacts if each.kind != "line jitter"]
    return {"lettering": f"in slices {lettered}" if lettered else "", "stripes": "; ".join(stripes)}


def ask_about_stack(volume: Volume, sample: Sample, spacing: float) -> Answers:
    """Return what was found in a stack and done to it."""
    findings = volume.facts.findings or ()
    damage = [each for each in findings if each.kind == "damaged"]
    others = [each for each in findings if each.kind != "damaged"]
    found = {
        "odd slices": [each for each in others if each.action != "kept"],
        "other findings": [each for each in others if each.is_open],
        "damage reported": damage,
        "damage filled": [each for each in damage if each.action == "filled in"],
    }
    answers = {step: "; ".join(each.statement for each in group) for step, group in found.items()}

    matched, steady = (
        np.array(volume.intensity.matched),
        np.array(volume.intensity.steady or volume.intensity.matched),
    )
    flicker = np.max(np.abs(np.mean(steady - matched, 0)) / np.ptp(matched, 0))
    answers["flicker"] = f"{flicker:.1%} of the range" if flicker > MAX_FLICKER else ""

    estimate = slice_spacing(ArraySource(sample.pixels))
    ratio = max(estimate, MIN_ESTIMATED_SPACING - 1) / np.clip(
        spacing, MIN_ESTIMATED_SPACING - 1, MAXIMUM_FACTOR
    )
    answers["spacing"] = "" if 1 / 2 <= ratio <= 2 else f"{estimate:g} pixels"
    return answers


def ask_about_plan(volume: Volume) -> Answers:
    """Return what is planned for the slices before their gaps are filled."""
    settings = Restoration(dataset="sample", model="vemdiffuse", denoiser="emdiffuse-n")
    chain = chain_from_settings(volume, model_folder("vemdiffuse"), settings, model_folder("emdiffuse-n"))
    plan = with_noise_verdicts(draft_plan(volume, chain, settings), volume)
    slices = range(plan.slices)
    inverted = sum(map(plan.inverts, slices))
    denoised = sum(plan.denoised_weight(z) * plan.replaced_weight(z) > 0.5 for z in slices)
    counts = {"polarity": inverted, "denoising first": denoised}
    return {step: f"{count} of {plan.slices} slices" if count else "" for step, count in counts.items()}


def ask(sample: Sample) -> Answers:
    """Convert a sample, plan its restoration if it has gaps, and return what each step did."""
    spacing = sample.spacing
    with temporary_folder() as folder:
        store = folder / "sample.ome.zarr"
        acquire(
            ArraySource(sample.pixels),
            (sample.pixel * max(spacing or 1, 1), sample.pixel, sample.pixel),
            store,
            "sample",
            images=spacing is None,
            repair=spacing is not None,
            thickness=float(sample.thick),
            workers=1,
        )
        volume = open_volume(store)
        answers = ask_about_conversion(volume, sample.pixels)
        if spacing is not None:
            answers |= ask_about_stack(volume, sample, spacing)
            if MINIMUM_FACTOR <= spacing <= MAXIMUM_FACTOR:
                answers |= ask_about_plan(volume)
    return answers


def outcomes(data: Path, files: Iterable[RealFile], seed: int, depth: int) -> Iterator[Outcome]:
    """Yield the answers about one sample of each file in each variation."""
    for file in files:
        pages = read(data, file)
        for number, (variation, vary) in enumerate(VARIATIONS.items()):
            random = np.random.default_rng([seed, FILES.index(file), number])
            sample = vary(draw_sample(pages, file, depth, random), random)
            name = f"{Path(file.name).name}, seed {seed}, {sample.pixels.shape}, spacing {sample.spacing}"
            for step, failure in ask(sample).items():
                if step not in file.has and (variation != "altered" or step in DETECTORS):
                    yield Outcome(step, variation, name, failure)


def main(
    data: Path,
    *,
    draws: Annotated[int, "samples of each file in each variation"] = 1,
    depth: Annotated[int, "most slices of a sample"] = 10,
    seed: int = 0,
) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    results = [each for n in range(seed, seed + draws) for each in outcomes(data, FILES, n, depth)]
    failures = [each for each in results if each.failure]
    asked, failed = (Counter(each[:2] for each in group) for group in (results, failures))
    table = Table("failures", *VARIATIONS)
    for step in STEPS:
        cells = [(step, variation) for variation in VARIATIONS]
        table.row(step, *(f"{failed[cell]} of {asked[cell]}" if asked[cell] else None for cell in cells))
    print("", *(": ".join(each) for each in sorted(failures)), sep="\n")
