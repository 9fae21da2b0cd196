"""Fixtures shared by tests: small simulated volumes, and a small model with fixed random weights."""

import functools
import gc
import logging
import os
import signal
import tempfile
from collections.abc import Callable, Generator, Iterator
from itertools import count, groupby
from pathlib import Path

gc.set_threshold(100_000)  # scanning the objects of all libraries for garbage takes a second each time
os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # as the command line does, before torch is loaded
os.environ["SLURM_CONF"] = os.devnull  # only the fixture `cluster` lets a test reach a real one
# a shell that starts the tests in the background ignores SIGINT, and so would all commands under test
signal.signal(signal.SIGINT, signal.default_int_handler)

import exhaustive
import hypothesis
import numpy as np
import programs
import pytest
import simulated
import tifffile
import torch
import typer.main
from blank_figures import BLANK, render_only_if_wanted
from forking import forked_commands
from helpers import made_once, raw_file, write_volume
from learning import model_settings
from restoring import run

from emdiffuse.acquisition.samples import write_samples
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.weights import save_model
from emdiffuse.patches.cut import cut_patches
from emdiffuse.readers import reasons

os.environ[BLANK] = "1"
render_only_if_wanted()
# Build the command line once, and not for each command that a test runs.
typer.main.get_command = functools.cache(typer.main.get_command)
hypothesis.settings.register_profile("seeded", derandomize=True, deadline=None, database=None)
hypothesis.settings.load_profile("seeded")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--exhaustive", action="store_true", help="run every case of the expensive sets")
    parser.addoption(
        "--gpu", choices=["cuda", "cpu"], help="run only the tests for a real GPU, or rehearse them"
    )


def pytest_configure(config: pytest.Config) -> None:
    exhaustive.enabled = config.getoption("--exhaustive")


def pytest_unconfigure(config: pytest.Config) -> None:
    """If tests were skipped for lack of a system program or of real data, end with a line on the remedy."""
    if reporter := config.pluginmanager.get_plugin("terminalreporter"):
        skips = " ".join(str(report.longrepr) for report in reporter.stats.get("skipped", ()))
        if missing := [need for need in programs.REMEDIES if f"{need} is missing" in skips]:
            reporter.write_line(programs.advice(missing))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adjust the report of a test for the closing lines, and for its way to the main process."""
    report = yield

    # pytest prints a line for each place that skipped a test, so give all that lack the same thing one place.
    if isinstance(report.longrepr, tuple) and report.longrepr[2].endswith(" is missing"):
        report.longrepr = (programs.__file__, 1, report.longrepr[2])

    # Some output contains file names that are not valid text.
    sections = [[part.encode("utf-8", "backslashreplace").decode() for part in s] for s in report.sections]
    report.sections = [tuple(section) for section in sections]
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Record the CPU seconds of each test, without its fixtures and forked commands."""
    before = sum(os.times()[:4])
    try:
        return (yield)
    finally:
        item.user_properties.append(("cpu", round(sum(os.times()[:4]) - before, 2)))


QUICK = (
    "tests/unit/",
    "tests/faults/test_restoration_faults.py::test_restoration_survives_repeatedly_killed_workers[shards]",
    "tests/workflow/test_chain.py::test_run_writes_the_documented_outputs",
)
"""The tests of `make test`, unless they are marked `slow`. All others count as slow."""
SLOWEST = ("tests/workflow/", "tests/package/", "tests/robustness/")
"""Tests that start first, so that no process has minutes of work left when the others are done."""


@pytest.hookimpl(tryfirst=True)  # before tests are selected by their marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark the slow tests, leave out exhaustive ones unless they are asked for, and put the slowest first."""
    wants_gpu = bool(config.getoption("--gpu"))
    _deselect(config, items, lambda item: bool(item.get_closest_marker("gpu")) != wants_gpu)
    for item in items:
        if not item.nodeid.startswith(QUICK):
            item.add_marker("slow")
    products = (item for item in items if item.get_closest_marker("each_value_once"))
    for _, group in groupby(products, key=lambda item: item.function):
        cases = [case for case in group if not case.get_closest_marker("exhaustive")]
        for index in exhaustive.redundant([case.callspec.params for case in cases]):
            cases[index].add_marker("exhaustive")
    if not exhaustive.enabled:
        _deselect(config, items, lambda item: bool(item.get_closest_marker("exhaustive")))

    def rank(item: pytest.Item) -> int:
        ranks = (index for index, slow in enumerate(SLOWEST) if item.nodeid.startswith(slow))
        return next(ranks, len(SLOWEST))

    items.sort(key=rank)


def _deselect(
    config: pytest.Config, items: list[pytest.Item], is_unwanted: Callable[[pytest.Item], bool]
) -> None:
    config.hook.pytest_deselected(items=[item for item in items if is_unwanted(item)])
    items[:] = [item for item in items if not is_unwanted(item)]


@pytest.fixture(scope="session")
def gpu(request: pytest.FixtureRequest) -> str:
    """The device of the tests for a real GPU: "cuda", or "cpu" in a rehearsal."""
    return request.config.getoption("--gpu")


@pytest.fixture(scope="session", autouse=True)
def _temporary_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Put the temporary files of killed programs into the tests' folders, which are removed."""
    folder = tmp_path_factory.getbasetemp() / "tmp"
    folder.mkdir(exist_ok=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TMPDIR", str(folder))
        patch.setattr(tempfile, "tempdir", None)
        yield


FOLDER_NAMES = (f"{number:05}".translate(str.maketrans("0123456789", "bcdfgjkqvw")) for number in count())


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty folder whose name has no word or number.

    pytest would name it after the test, so that any message with a path would hold the words of that name.
    """
    return tmp_path_factory.mktemp(next(FOLDER_NAMES), numbered=False)


@pytest.fixture(autouse=True)
def _quiet_logger(request: pytest.FixtureRequest) -> None:
    """Undo the logging that an earlier command has set up, so that a quick test sees only its own."""
    reasons._already_logged.clear()  # or a warning about "a.tif" would reach only the first test
    if not request.node.get_closest_marker("slow"):
        logger = logging.getLogger("emdiffuse")
        logger.setLevel(logging.NOTSET)
        logger.handlers.clear()
        logger.propagate = True


@pytest.fixture(scope="session")
def commands(_temporary_folder: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The environment in which `emdiffuse` and `snakemake` start instantly, as forks of one process."""
    with forked_commands(tmp_path_factory.mktemp("commands")) as environment:
        yield environment


@pytest.fixture
def seeded() -> Iterator[None]:
    """Let PyTorch draw the same numbers in every run, without an effect on other tests."""
    with torch.random.fork_rng([]):
        torch.manual_seed(0)
        yield


@pytest.fixture
def figures(monkeypatch: pytest.MonkeyPatch) -> None:
    """Render matplotlib's figures, which other tests leave blank."""
    monkeypatch.delenv(BLANK)


@pytest.fixture(scope="session")
def real_data() -> Path:
    """The folder of real EM data that `EMDIFFUSE_DATA` names; without it, the test is skipped."""
    return programs.real_data()


@pytest.fixture(scope="session")
def real_medulla(real_data: Path) -> np.ndarray:
    """Real FIB-SEM of fly medulla, with the shape of `specimen`, for results that need real tissue."""
    return tifffile.imread(real_data / "medulla_training2_250.tif", key=range(60, 121))[:, :184, :184].copy()


@pytest.fixture(scope="session")
def specimen() -> np.ndarray:
    """A slow scan of the simulated specimen: (61, 184, 184) uint8, 10 nm."""
    return simulated.tissue().copy()


@pytest.fixture(scope="session")
def samples(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder that `emdiffuse samples` writes; never written to."""
    return made_once(tmp_path_factory, "sample-files", write_samples)


@pytest.fixture(scope="session")
def small_model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A small model with random, nonzero weights: it restores nothing useful, but exercises every path."""
    torch.manual_seed(0)
    settings = {"channels": 8, "multipliers": [1, 2], "blocks": 1, "residual_scale": 0.2}
    network = NativeNetwork(**settings)
    with torch.no_grad():
        for parameter in network.parameters():
            parameter.add_(0.05 * torch.randn_like(parameter))
    directory = tmp_path_factory.mktemp("model") / "best"
    save_model(
        directory,
        network,
        ModelDescription.model_validate(
            {
                "name": "small",
                "task": "vemdiffuse-i",
                "factors": [6],
                "network": {"architecture": "native", **settings},
                "objective": {"prediction": "flow"},
                "sampler": {"name": "dpm++", "steps": 4},
                "sources": [],
            }
        ),
    )
    return directory


@pytest.fixture(scope="session")
def dataset(specimen, tmp_path_factory):
    """Five slices of 100 x 84 pixels, 60 nm apart."""
    return write_volume(
        tmp_path_factory.mktemp("data") / "a.ome.zarr", specimen[:25:6, :100, :84], (60, 10, 10)
    )


@pytest.fixture(scope="session")
def reference(dataset, small_model, tmp_path_factory):
    """The plan of an undisturbed restoration of `dataset`; never written to."""
    torch.set_num_threads(1)
    return run(dataset, small_model, tmp_path_factory.mktemp("reference"))


@pytest.fixture(scope="session")
def store(specimen, tmp_path_factory):
    """Training patches of gaps, cut from 48 slices; never written to."""
    folder = tmp_path_factory.mktemp("patches")
    volume = write_volume(
        folder / "a.ome.zarr", specimen[:48, :64, :64], (10, 10, 10), sources=[raw_file("x")]
    )
    cut_patches([volume], model_settings(), folder / "p.zarr")
    return folder / "p.zarr"


@pytest.fixture(scope="session")
def image_models(tmp_path_factory):
    """A small denoiser and a small upsampler with random weights."""
    folder = tmp_path_factory.mktemp("models")
    for task in ("emdiffuse-n", "emdiffuse-r"):
        torch.manual_seed(0)
        spec = {"conditions": 1, "channels": 8, "multipliers": [1, 2], "blocks": 1}
        network = NativeNetwork(**spec, residual_scale=0.2)
        torch.nn.init.normal_(network.head.exit.weight, std=0.05)
        spec |= {"architecture": "native", "residual_scale": 0.2}
        save_model(folder / task, network, ModelDescription(task=task, network=spec))
    return folder


@pytest.fixture
def without_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let denoisers remove whatever their networks take for noise."""
    for module in ("restoration.corrections.denoising", "evaluation.checks.dense_texture"):
        monkeypatch.setattr(f"emdiffuse.{module}.erased_tissue", lambda scan, *_, **__: 0 * scan)
