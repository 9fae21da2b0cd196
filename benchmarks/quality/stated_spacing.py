"""How often the images contradict a true slice spacing, and how often they reveal a wrong one.

    python -m benchmarks stated_spacing DATA [--whole FOLDER]

DATA is the folder of public files (`config/pretrained/README.md`). Each stack is tested whole, and as a
random sample in each variation of `benchmarks.support.real_data`. It is stated to have its true spacing, and
then a wrong one: cubic voxels if its slices are 3 or more pixels apart, and 6 pixels if its voxels are cubic.
"""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile

from benchmarks.support.real_data import FILES, VARIATIONS, Pixels, RealFile, draw_sample, read
from benchmarks.support.tables import Table
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.spacing import contradicting_spacing

OTHER_FILES = (
    RealFile("more/hippocampus_oblique_14x205", 10),
    RealFile("more/hippocampus_dendrite_14x231", 6),
)
WHOLE_VOLUMES = {"epfl_test": 1, "epfl_train": 1, "vnc1": 10, "vnc2": 10}
"""The true slice spacing in pixels, by the name of the TIFF."""
SAMPLE_DEPTH = 10
QUESTIONS = ("false alarms", "cubic voxels are doubted", "a spacing of 6 is doubted")


def stacks(data: Path, whole: Path | None, seed: int) -> Iterator[tuple[str, str, Pixels, float]]:
    """Yield the variation, the name, the slices and the true spacing of each stack."""
    for number, file in enumerate((*FILES, *OTHER_FILES)):
        if file.spacing is None:
            continue
        pages = read(data, file)
        yield "whole", file.name, pages, file.spacing
        random = np.random.default_rng([seed, number])
        for variation, vary in VARIATIONS.items():
            sample = vary(draw_sample(pages, file, SAMPLE_DEPTH, random), random)
            yield variation, file.name, sample.pixels, max(sample.spacing or 1, 1)
    if whole:
        for name, spacing in WHOLE_VOLUMES.items():
            yield "whole", name, tifffile.imread(whole / f"{name}.tif"), spacing


def main(
    data: Path,
    *,
    whole: Annotated[Path | None, "folder with epfl_test.tif, epfl_train.tif, vnc1.tif and vnc2.tif"] = None,
    seed: int = 0,
) -> None:
    asked: Counter[tuple[str, str]] = Counter()
    doubted: Counter[tuple[str, str]] = Counter()
    for variation, name, pixels, spacing in stacks(data, whole, seed):
        statements = zip(QUESTIONS, (spacing, 1, 6), (True, spacing >= 3, spacing == 1), strict=True)
        for question, stated, applies in statements:
            if not applies:
                continue
            estimate = contradicting_spacing(ArraySource(pixels), stated)
            asked[question, variation] += 1
            doubted[question, variation] += estimate is not None
            is_false_alarm = estimate and stated == spacing
            if is_false_alarm or (variation == "whole" and stated != spacing):
                print(f"{name}, {variation}: true {spacing:.3g}, stated {stated:.3g}, estimate {estimate}")
    variations = ("whole", *VARIATIONS)
    table = Table("", *variations)
    for question in QUESTIONS:
        table.row(question, *(f"{doubted[question, each]} of {asked[question, each]}" for each in variations))
