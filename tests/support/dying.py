"""Training runs that kill themselves at a chosen point; a module without the tests' imports."""

import multiprocessing
import os
import shutil
import signal
from pathlib import Path

import torch
from learning import train_briefly
from pytest import MonkeyPatch

from emdiffuse.config import Model
from emdiffuse.enhance.one_file import Enhancement
from emdiffuse.project.creation import adaptation
from emdiffuse.training import train as training


def fork_server():
    """Return a multiprocessing context whose processes start with all slow imports done.

    A process has only one fork server, which the first test to use it starts, so all tests share one list.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(
        [
            "emdiffuse.cli",
            "emdiffuse.project.creation.adaptation",
            "emdiffuse.restoration.output.stitch",
            "emdiffuse.restoration.running.worker",
            "emdiffuse.training.train",
            "pytest",
            "torch._dynamo",
            "torch.utils.tensorboard",
        ]
    )
    return context


def train_and_die(store: Path, experiment: Path, model: Model, step: int, saving: bool) -> None:
    """Train, and be killed before a step, or while writing the state after a number of steps."""
    torch.set_num_threads(1)
    place, name = (torch, "save") if saving else (training, "_backward")
    known = getattr(place, name)

    def kill(first, *more):
        if (first.get("step") if saving else first.state.step) == step:
            os.kill(os.getpid(), signal.SIGKILL)
        return known(first, *more)

    setattr(place, name, kill)
    training.train(store, model, "m", experiment, "cpu")


def adapt_and_die(source: Path, out: Path, model: Path, place: str) -> None:
    """Adapt a model in six steps, and be killed before a stage or a step, or before a folder is renamed."""
    torch.set_num_threads(1)
    train_briefly(MonkeyPatch(), steps=6)

    def kill(*_, **__):
        os.kill(os.getpid(), signal.SIGKILL)

    if place in ("acquire_dataset", "cut_patches", "train_locally"):
        setattr(adaptation, place, kill)
    elif place == "removal":
        remove = shutil.rmtree
        trained = out.with_name(f".{out.name}.adapting") / "model"
        shutil.rmtree = lambda path, **more: (remove(path, **more), path == trained and kill())
    elif place == "step 3":
        backward = training._backward
        training._backward = lambda run, *more: kill() if run.state.step == 3 else backward(run, *more)
    else:
        replace = Path.replace

        def renamed(self: Path, target: Path) -> Path:
            return kill() if str(target).endswith(place) else replace(self, target)

        Path.replace = renamed  # type: ignore[method-assign]
    adaptation.adapt(source, out, Enhancement(model, voxel_size=(60, 10, 10), device="cpu"))
