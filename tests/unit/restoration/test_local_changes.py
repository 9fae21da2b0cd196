"""After a local change, the stages keep what it leaves alone, and give the result of a new project."""

import json
import logging
import os
import shutil
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count, product
from pathlib import Path
from unittest import mock

import direct_project
import numpy as np
import pytest
import simulated
import tifffile
import torch
import zarr
from exhaustive import subset
from restoring import content, flip
from watched_model import WatchedModel

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.conversion import streaming
from emdiffuse.acquisition.defects import screening
from emdiffuse.config import Alignment, Restoration, layout
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.registration.register import register
from emdiffuse.registration.stacks import measuring
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import kept_slabs, open_input, read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.restoration.running.written import describe_kept
from emdiffuse.runtime import journal
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.runtime.files.additions import MANIFEST
from emdiffuse.stores import array, cells, record
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import discard_provenance
from emdiffuse.stores.volume import open_volume

HEIGHT, WIDTH = 32, 72
TILING = {"tile": 96, "halo": 8, "blend": 8}


pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", autouse=True)
def _narrow_shards():
    torch.set_num_threads(1)
    narrow = partial(array.shard_shape, shard=(64, 64, 64))
    with mock.patch.object(array, "shard_shape", narrow), mock.patch.object(journal, "GRACE_SECONDS", 0):
        yield


def scan(z: int, seed: int = 0, noise: float = 8.0) -> np.ndarray:
    """Return a slice of a stack that runs forwards and backwards through the simulated tissue."""
    tissue = simulated.tissue()
    period = 2 * (len(tissue) - 1)
    image = tissue[abs((z + len(tissue) - 1) % period - len(tissue) + 1), :HEIGHT, :WIDTH]
    return np.random.default_rng([z, seed]).normal(image, noise).clip(0, 255).astype(np.uint8)


@dataclass
class Project:
    """A folder of slices, and the stages that the workflow runs on it."""

    folder: Path
    model: Path
    slices: int = 0
    sampler: dict = field(default_factory=dict)
    denoiser: str | None = None
    thickness: float = 0.0
    spacing: float = 80.0
    without: tuple[int, ...] = ()
    folds: tuple[int, ...] = ()
    resin: tuple[int, ...] | None = None
    brightness: bool = False
    results: str = "results"

    @property
    def store(self) -> Path:
        return self.folder / self.results / "restored.ome.zarr"

    def save(self, z: int, image: np.ndarray) -> Path:
        path = self.folder / "stack" / f"{z:04}.tif"
        path.parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(path, image)
        return path

    def append(self, slices: int) -> Project:
        for z in range(self.slices, self.slices + slices):
            self.save(z, scan(z))
        self.slices += slices
        return self

    def shorten(self, slices: int) -> None:
        for z in range(self.slices - slices, self.slices):
            (self.folder / "stack" / f"{z:04}.tif").unlink()
        self.slices -= slices

    def mask(self, name: str, marked: tuple[int, ...], invert: bool = False) -> str:
        mask = np.zeros((self.slices, HEIGHT, WIDTH), np.uint8)
        mask[[z for z in marked if z < self.slices], :, 30 : WIDTH if invert else 36] = 1
        path = self.folder / name
        tifffile.imwrite(path, 1 - mask if invert else mask, photometric="minisblack")
        return str(path)

    @property
    def acquired(self) -> Path:
        return self.store.with_name("acquired.ome.zarr")

    def acquire(self) -> None:
        volume = self.acquired
        reading = Reading(
            without=[z for z in self.without if z < self.slices],
            damage_mask=self.mask("damage.tif", self.folds) if self.folds else None,
        )
        size = (self.spacing, 10, 10)
        options = {"reading": reading, "thickness": self.thickness, "brightness": self.brightness}
        acquire(self.folder / "stack", size, volume, "a", workers=1, **options)

    def plan(self):
        self.acquire()
        return self.plan_alone()

    def plan_alone(self):
        keys = {"sampler": self.sampler, "tiling": TILING, "denoiser": self.denoiser}
        settings = Restoration.model_validate({"dataset": "a", "model": "m", **keys})
        tissue = None if self.resin is None else self.mask("tissue.tif", self.resin, invert=True)
        denoiser = model_folder(self.denoiser) if self.denoiser else None
        path = self.store.with_name("plan.json")
        make_plan(self.acquired, self.model, settings, path, tissue_mask=tissue, denoiser=denoiser)
        return read_plan(path)

    def run(self, workers: int = 1):
        plan = self.plan()
        for worker in range(workers, 0, -1):
            restore(plan, worker, workers, "cpu")
        for worker in range(1, workers + 1):
            stitch(plan, worker, workers)
        pyramid(plan)
        return plan

    def require_like_new(self) -> None:
        """Compare every file of the converted and of the restored volume with those of a new project."""
        new = replace(self, results="new")
        shutil.rmtree(new.store.parent, ignore_errors=True)
        new.run()
        for name in ("acquired.ome.zarr", "restored.ome.zarr"):
            ours, theirs = (content(each.store.parent / name) for each in (self, new))
            ours = {path: values for path, values in ours.items() if "labels" not in path.parts}
            for files in (ours, theirs):  # the manifest lists the arrays in the order of their creation
                files[Path(MANIFEST)] = set(files[Path(MANIFEST)].splitlines())
            assert sorted(ours) == sorted(theirs)
            assert [path for path in ours if ours[path] != theirs[path]] == []

    def shards(self) -> dict[Path, tuple[int, int]]:
        files = (path for path in self.store.glob("*/*/c/*/*/*") if path.name.isdigit())
        return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in files}

    def add_labels(self) -> Path:
        labels = self.store / "labels"
        labels.mkdir()
        (labels / "zarr.json").write_text(json.dumps({"zarr_format": 3, "node_type": "group"}))
        return labels / "zarr.json"


class Killed(BaseException):
    pass


@contextmanager
def killed_after(changes: int):
    """Let a process rename or delete so many files, and none after that, not even to clean up."""
    calls = count()

    def limited(function):
        def call(*arguments, **keywords):
            if next(calls) >= changes:
                raise Killed
            return function(*arguments, **keywords)

        return call

    functions = {name: limited(getattr(os, name)) for name in ("replace", "unlink", "rmdir", "link")}
    with suppress(Killed), mock.patch.multiple(os, **functions):
        yield


def change(project: Project, random: np.random.Generator) -> str:
    """Apply a random change, and return its description."""
    kinds = ["leave out", "leave out several", "take back", "replace", "blank", "fold", "append", "shorten"]
    kind = random.choice(kinds if project.resin is None else [*kinds, "resin"])
    z = int(random.choice([random.integers(project.slices), project.slices - 1], p=[0.8, 0.2]))
    if kind == "leave out":
        project.without += (z,)
    elif kind == "leave out several":
        project.without += tuple(range(max(z - 3, 0), z + 1))
    elif kind == "take back":
        project.without = project.without[:-1]
    elif kind == "replace":
        project.save(z, scan(z, seed=int(random.integers(1, 100)), noise=random.choice([1, 8, 30])))
    elif kind == "blank":
        project.save(z, np.zeros((HEIGHT, WIDTH), np.uint8))
    elif kind == "fold":
        project.folds += (z,)
    elif kind == "resin":
        project.resin += tuple(range(z, z + 6))
    elif kind == "append":
        project.append(int(random.integers(1, 12)))
    else:
        project.shorten(int(random.integers(1, 6)))
    return f"{kind} {z}"


KINDS = {
    "interpolated": {"model": "linear", "resin": (3,), "spacing": 75.0},
    "samples": {"sampler": {"steps": 2, "samples": 2, "empty": "mark"}, "resin": (3,), "slices": 64},
    "thick, denoised": {"model": "vemdiffuse", "denoiser": "emdiffuse-n", "thickness": 1.0, "slices": 56},
    "thin, even": {"model": "vemdiffuse", "sampler": {"even": True, "uncertainty": True}, "slices": 64},
    "slices": {"model": "emdiffuse-n", "sampler": {"neighbours": True}, "spacing": 10.0, "slices": 200},
}
USUAL = [("interpolated", 0), ("thick, denoised", 0)]
CASES = [
    pytest.param(*case, marks=() if case in USUAL else pytest.mark.exhaustive)
    for case in product(KINDS, range(3))
]


@pytest.mark.parametrize(("kind", "seed"), CASES)
def test_random_changes_and_kills_give_the_result_of_a_new_project(tmp_path, small_model, kind, seed):
    random = np.random.default_rng([seed, list(KINDS).index(kind)])
    options = dict(KINDS[kind])
    model = model_folder(options.pop("model", small_model))
    slices = options.pop("slices", 80)
    project = Project(tmp_path, model, **options).append(slices)
    project.run()
    kept = 0
    for _ in range(3):
        print(change(project, random))
        if random.random() < 0.7:
            with killed_after(int(random.integers(150))):
                project.run(int(random.integers(1, 4)))
            if random.random() < 0.5:
                print(change(project, random))
        before = project.shards()
        project.run(int(random.integers(1, 4)))
        project.require_like_new()
        kept += len(before.items() & project.shards().items())
    assert kept


def holds(array: Path) -> set[bytes]:
    """Return the slices of an array, as far as it is written."""
    return (
        {plane.tobytes() for plane in zarr.open_array(array)[:]} if (array / "zarr.json").exists() else set()
    )


def raw_slices() -> set[bytes]:
    return {tifffile.imread(file).tobytes() for file in Path("stack").iterdir() if file.stat().st_size}


def existing_slices() -> set[bytes]:
    """Return the slices that are still in a raw file, in the converted store or in the result."""
    return raw_slices() | holds(direct_project.ACQUIRED / "0") | holds(direct_project.RESTORED / "restored/0")


def disturb(kind: str, arrived: list[int], random: np.random.Generator) -> None:
    """Do what users, microscopes and file systems do to a project; `arrived` lists all its slices so far."""
    if kind == "purge":
        direct_project.file_of(random.choice(arrived)).unlink(missing_ok=True)
    elif kind == "empty":
        direct_project.file_of(random.choice(arrived)).write_bytes(b"")
    elif kind == "bring back":
        direct_project.save(*arrived)
    elif kind in ("insert", "append"):
        arrived.append(min(arrived) - 1 if kind == "insert" else max(arrived) + 1)
        direct_project.save(arrived[-1])
    elif kind == "label":
        direct_project.add_labels()


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.exhaustive) for n in range(1, 8))])
def test_every_slice_and_label_outlasts_random_purges_insertions_cleaning_and_kills(
    tmp_path, monkeypatch, seed
):
    random = np.random.default_rng(seed)
    monkeypatch.chdir(tmp_path)
    arrived = list(range(20, 26))
    direct_project.save(*arrived)
    direct_project.run()
    has_labels = False
    kinds = ["purge", "purge", "empty", "insert", "insert", "append", "append", "label", *["bring back"] * 4]
    for kind in random.permutation(kinds):
        print(kind)
        disturb(kind, arrived, random)
        has_labels |= kind == "label"
        before = existing_slices() & {direct_project.scan(z).tobytes() for z in arrived}
        converted = holds(direct_project.ACQUIRED / "0")
        for action in random.permutation([direct_project.clean, direct_project.run]):
            with suppress(DataError, OutputError), killed_after(int(random.integers(60))):
                action()
            assert before <= existing_slices()
            with suppress(DataError, OutputError):
                action()
            assert before <= existing_slices()
        # A result may be denoised, so it is no substitute for a converted slice.
        assert converted <= raw_slices() | holds(direct_project.ACQUIRED / "0")
        if has_labels:
            labels = zarr.open_array(direct_project.LABELS)[:]
            np.testing.assert_array_equal(direct_project.measured_slices()[: len(labels)], labels)

    disturb("bring back", arrived, random)
    direct_project.LABELS.parent.rename("labels")
    direct_project.run()
    np.testing.assert_array_equal(
        direct_project.measured_slices(), list(map(direct_project.scan, sorted(arrived)))
    )


@pytest.fixture(scope="module")
def finished(tmp_path_factory) -> Project:
    """A project of 9 slabs, which needs no network; never written to."""
    project = Project(tmp_path_factory.mktemp("finished"), model_folder("linear")).append(68)
    project.run()
    return project


@pytest.fixture
def project(finished, tmp_path) -> Project:
    return replace(finished, folder=shutil.copytree(finished.folder, tmp_path / "project"))


def test_only_the_slabs_around_a_change_are_written_again(project, caplog):
    before = project.shards()
    project.without = (10,)
    with caplog.at_level(logging.INFO, "emdiffuse"):
        plan = project.run()
    rewritten = {
        path.relative_to(project.store).parts[1:4] for path, _ in project.shards().items() - before.items()
    }
    assert kept_slabs(plan) == list(range(9 - len(kept_slabs(plan)), 9)) and len(kept_slabs(plan)) >= 4
    assert max(int(slab) for level, _, slab in rewritten if level == "0") == kept_slabs(plan)[0] - 1
    assert {level for level, _, _ in rewritten} == {"0", "1"}
    assert all(int(slab) <= 2 for level, _, slab in rewritten if level == "1")
    assert f"{len(kept_slabs(plan))} of 9 slabs of 64 slices" in caplog.text
    assert describe_kept(plan) == f"{100 * len(kept_slabs(plan)) // 9} % kept from the earlier result"
    project.require_like_new()


def test_workers_share_the_remaining_tiles_evenly(project):
    project.append(12)  # which nearly fills the last slab, as workers own whole shards
    plan = project.plan()
    tiles = []
    for worker in (1, 2, 3):
        model = WatchedModel(plan, open_input(plan))
        restore(plan, worker, 3, model=model)
        tiles.append(len(model.computed))
    assert sum(tiles) < 40 and min(tiles) > 0.5 * max(tiles)


def test_a_kill_at_any_step_of_planning_keeps_the_result_and_reuses_its_slabs(project):
    labels = project.add_labels()
    earlier = content(project.store)
    project.append(5)
    kept = kept_slabs(project.plan())
    for changes in subset(range(1000), 5):
        shutil.rmtree(layout.successor(project.store))
        plan = None
        with killed_after(changes):
            plan = project.plan_alone()
        assert content(project.store) == earlier
        assert kept_slabs(project.plan_alone()) == kept
        if plan is not None:
            break
    project.run()
    assert 10 < changes < 900 and kept and labels.exists()
    project.require_like_new()


def convert_counting(project: Project) -> tuple[int, int, int]:
    """Convert a project; return the numbers of stretches compared, slabs measured, and shards not shared."""
    earlier = {path.stat().st_ino for path in project.acquired.glob("0/c/*/*/*")}
    with (
        mock.patch.object(screening, "search_thumbnails", wraps=screening.search_thumbnails) as compare,
        mock.patch.object(streaming, "measure_intensities", wraps=streaming.measure_intensities) as measure,
    ):
        project.acquire()
    shards = {path.stat().st_ino for path in project.acquired.glob("0/c/*/*/*")}
    return compare.call_count, measure.call_count, len(shards - earlier)


def test_conversion_repeats_only_the_slabs_that_changed(tmp_path):
    project = Project(tmp_path, model_folder("linear"), without=(100,)).append(140)
    assert convert_counting(project) == (5, 3, 6)
    project.save(20, scan(20, seed=1))
    assert convert_counting(project) == (1, 1, 2)
    project.append(3)
    assert convert_counting(project) == (1, 1, 2)

    for file in (*project.acquired.glob(".memory/*/*"), project.acquired / "0/c/0/0/0"):
        flip(file)
    project.append(1)
    assert convert_counting(project) == (5, 3, 3)
    converted = content(project.acquired)

    discard_provenance(project.acquired / "zarr.json")  # as `--forcerun` does
    assert convert_counting(project) == (5, 3, 6)
    assert content(project.acquired) == converted


def test_only_the_slices_around_a_change_are_measured_again(tmp_path):
    project = Project(tmp_path, model_folder("vemdiffuse"), denoiser="emdiffuse-n", thickness=1.0)

    def plan_counting() -> int:
        with mock.patch.object(cells, "measure_cell", side_effect=cells.measure_cell) as measure:
            project.plan()
        return measure.call_count

    project.append(134)
    assert plan_counting() == 134
    project.save(127, scan(127, noise=0))  # the next slice, which is compared with it, begins a part
    assert plan_counting() == 70
    volume = open_volume(project.acquired)
    anew = record.LazyCellStatistics(volume.array, volume.valid, volume.facts.missing, record.CellCache())
    np.testing.assert_array_equal(record.cell_statistics(volume).read(range(134)), anew.read(range(134)))


def test_the_log_names_a_correction_that_depends_on_the_whole_stack(tmp_path, caplog):
    project = Project(tmp_path, model_folder("linear"), brightness=True).append(20)
    project.plan()
    with caplog.at_level(logging.INFO, "emdiffuse"):
        project.append(10).plan()
    assert "median of the whole stack" in caplog.text


@pytest.mark.parametrize("written", [0, 100, 1000])
def test_a_last_file_that_stays_incomplete_is_named_before_any_work(project, written):
    before = content(project.store.parent)
    last = project.append(2).save(69, scan(69))
    last.write_bytes(last.read_bytes()[:written])
    os.utime(last, (0, 0))
    with (
        mock.patch.object(screening, "classify_slices", side_effect=AssertionError),
        pytest.raises(DataError, match=r"0069\.tif: "),
    ):
        project.plan()
    assert content(project.store.parent) == before


def test_alignment_repeats_only_the_stretches_and_shards_that_changed(tmp_path):
    tissue = simulated.tissue()
    shifts = np.random.default_rng(0).integers(0, 8, (300, 2))

    def section(z: int, noise: int = 0) -> np.ndarray:
        y, x = shifts[z]
        image = tissue[abs(z % 120 - 60), y : y + 72, x : x + 72]
        return np.random.default_rng([z, noise]).normal(image, 4).clip(0, 255).astype(np.uint8)

    def align(name: str) -> tuple[int, int]:
        """Return the numbers of the stretches that were measured and of the slabs that were written."""
        stores = [tmp_path / name / store for store in ("acquired.ome.zarr", "registered.ome.zarr")]
        reading = Reading(odd_slices="keep")
        acquire(tmp_path / "stack", (10, 10, 10), stores[0], "a", reading=reading, workers=1)
        with (
            mock.patch.object(measuring, "measure_stretch", wraps=measuring.measure_stretch) as measure,
            mock.patch.object(Array, "checksum", autospec=True, side_effect=Array.checksum) as write,
        ):
            reports = [tmp_path / name / file for file in ("a.quality.json", "a.png")]
            register(stores[0], Alignment(method="shift"), stores[1], *reports)
        return measure.call_count, len({call.args[1][0] for call in write.call_args_list})

    project = Project(tmp_path, model_folder("linear"))
    for z in range(200):
        project.save(z, section(z))
    assert align("results") == (7, 4)
    project.save(10, section(10, noise=1))
    assert align("results") == (1, 1)
    for z in range(200, 204):
        project.save(z, section(z))
    stretches, slabs = align("results")
    assert stretches == 1 and slabs <= 2
    align("new")
    ours, theirs = (content(tmp_path / name / "registered.ome.zarr") for name in ("results", "new"))
    assert ours == theirs
    ours, theirs = ((tmp_path / name / "a.quality.json").read_text() for name in ("results", "new"))
    assert ours == theirs
