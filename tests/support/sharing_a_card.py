"""What the helper processes of a test run; they import it anew, so it is not in a test module."""

import multiprocessing
from contextlib import ExitStack

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from emdiffuse.models.inference import RestorationModel

UNTIL_EXIT = ExitStack()


def load_in_any_process(model, *options):
    if multiprocessing.parent_process():
        UNTIL_EXIT.enter_context(simulated(A100))
    return RestorationModel.load(model, "cuda")


def load_exclusively(model, *options):
    if multiprocessing.parent_process():
        raise RuntimeError("CUDA error: CUDA-capable device(s) is/are busy or unavailable\nand more")
    return RestorationModel.load(model, "cuda")
