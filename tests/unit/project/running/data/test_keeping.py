"""What cannot be made again is neither deleted nor replaced: each kind of loss, in each place."""

import json
import os
import re
import shutil
from pathlib import Path

import mrcfile
import numpy as np
import pytest
import tifffile
import zarr
from direct_project import (
    ACQUIRED,
    LABELS,
    QUALITY,
    REGISTERED,
    RESTORED,
    add_labels,
    clean,
    configured,
    convert,
    file_of,
    measured_slices,
    raw,
    run,
    save,
    scan,
    settings,
    store_dependencies,
)
from helpers import ROOT, snapshot
from restoring import cut, flip

from emdiffuse.cli import stages
from emdiffuse.config import Config, layout
from emdiffuse.project.completion import complete_config
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.running.data import losses, raw_inputs
from emdiffuse.project.running.data.cleaning import TRASH_PREFIX, StoreCleaner
from emdiffuse.project.running.data.keeping import RawData
from emdiffuse.project.running.data.remaking import (
    obstacle_to_repair,
    with_possible_remedy,
)
from emdiffuse.project.running.forcing import discard_forced, require_remakable
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.registration.stacks import register_volume, saved_transforms
from emdiffuse.registration.stacks.estimation import StackAlignment
from emdiffuse.registration.stacks.saved_transforms import SavedTransforms
from emdiffuse.runtime.errors import DataError, LostPartsError, OutputError, StoreError
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.stores.transforms import SliceTransforms
from emdiffuse.stores.volume import open_volume
from emdiffuse.writers.footprints import Footprint

SLICES = range(3, 9)
SHARD = "0/c/0/0/0"


pytestmark = pytest.mark.usefixtures("finished_project")


def purge(*numbers):
    for z in numbers:
        file_of(z).unlink()


def rename_all():
    for z in SLICES:
        file_of(z).rename(f"stack/new-{z}.tif")


def kept(config=None):
    return {store.path: store.kept for store in StoreCleaner(config or configured(), Path()).stores()}


def reason_to_run(job, **keys):
    cause = Judge(list_jobs(configured(**keys), Path())).change(job)
    return cause and cause.text


def reason_to_convert(**keys):
    return reason_to_run("acquire/a", **keys)


LOSSES = {
    "first": (lambda: purge(3, 4), "2 of its 6 raw files are lost (stack/03.tif is gone)"),
    "last": (lambda: purge(8), "08.tif is gone"),
    "all but one": (lambda: purge(*SLICES[1:]), "5 of its 6"),
    "all": (lambda: purge(*SLICES), "its raw data are missing"),
    "emptied": (lambda: file_of(5).write_bytes(b""), "05.tif is empty"),
    "truncated": (lambda: cut(file_of(5)), "05.tif is incomplete"),
    "last truncated": (lambda: cut(file_of(8)), "08.tif is incomplete"),
    "only others are left": (lambda: (purge(*SLICES), save(20)), "6 of its 6"),
}


@pytest.mark.parametrize(
    ("job", "keys"),
    [("plan/a/m", {"tissue_mask": "gone.tif"}), ("register/a", {"alignment": {"transforms": "gone.json"}})],
)
def test_results_stay_finished_if_another_input_is_archived_with_the_raw_data(job, keys):
    key = "tissue_mask" if "tissue_mask" in keys else "transforms"
    assert key in reason_to_run(job, **keys), "a misspelt path must not go unnoticed"
    shutil.rmtree("stack")
    (archived,) = RawData(configured(**keys), layout.RESULTS).archived_inputs("a")
    assert key not in (reason_to_run(job, **keys) or "") and archived.startswith("gone.")


def test_conversion_without_its_data_is_refused_unless_a_rule_makes_them():
    def refusal(has_rule):
        return RawData(configured(), layout.RESULTS, has_rule=lambda file: has_rule).refusal_of_job(
            "a", False
        )

    assert refusal(False) is None
    shutil.rmtree("stack")
    assert "raw data are missing" in refusal(False) and refusal(True) is None


@pytest.mark.parametrize("kind", LOSSES)
def test_after_a_loss_nothing_deletes_or_replaces_the_converted_store(kind):
    lose, message = LOSSES[kind]
    lose()
    before = snapshot(ACQUIRED)
    reasons = kept()
    assert message in reasons[ACQUIRED] and reasons[REGISTERED] is None
    assert reason_to_convert() is None and raw().can_continue()
    with pytest.raises(DataError, match="so it keeps what it has"):
        convert()
    stages.register(
        ACQUIRED, REGISTERED, QUALITY, QUALITY.with_suffix(".png"), configured().alignment("a").canonical()
    )
    assert snapshot(ACQUIRED) == before


def save_as(layout, *numbers):
    """Save scans, one of them blank, as single slices, as MRC files or in parts of two slices."""
    Path(layout).mkdir(exist_ok=True)
    for z in numbers:
        image = scan(z) * (z != 4)
        if layout == "mrc":
            mrcfile.write(f"mrc/{z:02}.mrc", image.astype(np.uint16))
        else:
            tifffile.imwrite(f"{layout}/{z:02}.tif", [image, scan(z + 20)] if layout == "parts" else image)


@pytest.mark.parametrize(
    ("layout", "keys"),
    [
        ("slices", {"without": [2], "float32": True}),
        pytest.param("mrc", {"crop": "y=2:28,x=4:32"}, marks=pytest.mark.exhaustive),
        ("parts", {"source": "parts/{z}.tif", "crop": "y=2:28,x=4:32"}),
    ],
)
def test_stack_grows_from_its_store_while_old_files_are_archived(layout, keys):
    keys = {"source": layout} | keys
    shutil.rmtree("results")
    save_as(layout, *range(3, 12))
    convert(**keys)
    whole = open_volume(ACQUIRED)
    voxels = whole.array[:, :, :]
    shutil.rmtree("results")
    microscope = Path(layout).rename("microscope")
    Path(layout).mkdir()

    def arrive(count):
        for file in sorted(microscope.iterdir())[:count]:
            file.rename(Path(layout, file.name))

    arrive(5)
    convert(**keys)
    first, second, *others = sorted(Path(layout).iterdir())
    first.unlink()
    second.write_bytes(b"")
    arrive(2)
    assert reason_to_convert(**keys)
    convert(**keys)
    assert reason_to_convert(**keys) is None
    for file in (second, *others):
        file.unlink()
    arrive(2)
    (ACQUIRED / "zarr.json").unlink()  # as Snakemake does
    convert(**keys)

    grown = open_volume(ACQUIRED)
    np.testing.assert_array_equal(grown.array[:, :, :], voxels)
    assert (grown.facts.sources, grown.facts.missing) == (whole.facts.sources, whole.facts.missing)
    assert set(grown.facts.findings) == set(whole.facts.findings)
    assert "are lost" in kept(configured(**keys))[ACQUIRED]


def test_slice_that_is_scanned_again_is_converted_while_old_files_are_archived():
    for z in (5, 6):
        purge(z - 2)
        tifffile.imwrite(file_of(z), scan(z) // 2)
        assert reason_to_convert()
        convert()
        assert reason_to_convert() is None
    np.testing.assert_array_equal(
        Array(ACQUIRED / "0")[:4, :, :], [scan(3), scan(4), scan(5) // 2, scan(6) // 2]
    )


@pytest.mark.parametrize("most_bytes", [0, 2**28])
def test_other_tissue_under_the_names_of_archived_files_is_left_out(most_bytes, monkeypatch):
    monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", most_bytes)
    purge(*SLICES)
    for z in (3, 4):
        tifffile.imwrite(file_of(z), scan(30 + z))
    assert "number any new slices after" in raw().refusal and file_of(3) in raw().left_out
    with pytest.raises(DataError, match="so it keeps what it has"):
        convert()


@pytest.mark.parametrize(
    ("image", "is_kept"),
    [(scan(35), True), (255 - scan(6) // 2, False)],
    ids=["other tissue", "scanned again"],
)
def test_result_is_kept_if_other_tissue_takes_the_name_of_a_raw_file(image, is_kept):
    before = Array(RESTORED / "restored/0")[:, :, :]
    tifffile.imwrite(file_of(5), image)
    run()
    np.testing.assert_array_equal(measured_slices()[2], image)
    copies = [Array(store / "restored/0")[:, :, :] for store in RESTORED.parent.glob("*-earlier-*")]
    np.testing.assert_array_equal(copies, [before] * is_kept)


@pytest.mark.parametrize("has_list", [pytest.param(True, marks=pytest.mark.exhaustive), False])
def test_additions_with_our_own_names_stay_when_a_result_grows(has_list):
    if not has_list:  # as earlier versions left it
        write_manifest(RESTORED)
    names = ("mask", "target", "positions", "uncertainty", "0", "c", "restored/7", "restored/lower")
    for name in names:
        zarr.create_array(RESTORED / name, data=scan(0))
    files = [RESTORED / name for name in ("origin/0/0/0", "restored/17", "slice_0000.tif")]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    zarr.open_group(RESTORED).attrs["hash"] = "mine"
    for z in (9, 10):
        save(z)
        run()
    assert len(measured_slices()) == len(SLICES) + 2 and all(file.exists() for file in files)
    assert all(np.array_equal(zarr.open_array(RESTORED / name)[:], scan(0)) for name in names)
    assert zarr.open_group(RESTORED).attrs["hash"] == "mine"


def test_new_files_are_left_out_once_the_store_cannot_stand_in():
    clean()
    purge(3)
    save(9)
    assert "bring back" in raw().refusal and raw().left_out == [file_of(9)]


@pytest.mark.parametrize(
    ("archived", "arrived", "waiting"),
    [pytest.param((), (9, 40), (40,), marks=pytest.mark.exhaustive), ((3, 8), (9, 11, 12), (11, 12))],
)
def test_files_behind_a_gap_wait_for_an_hour(archived, arrived, waiting):
    purge(*archived)
    save(*arrived)
    assert raw().left_out == list(map(file_of, waiting))
    assert not raw(repair=True).waiting
    stages.acquire("a", ACQUIRED, raw().dataset.for_conversion(), last_file=raw().last_file)
    assert Array(ACQUIRED / "0").shape[0] == len(SLICES) + len(arrived) - len(waiting)
    os.utime(file_of(waiting[0]), (0, 0))
    assert not raw().waiting
    with pytest.raises(DataError):
        convert()


def test_parts_that_are_named_after_their_first_slices_have_no_gap():
    Path("parts").mkdir()
    for first, stop in ((0, 5), (5, 10), (10, 13), (13, 15)):
        tifffile.imwrite(f"parts/{first}.tif", list(map(scan, range(first, stop))), photometric="minisblack")
    shutil.rmtree("results")
    assert not raw(source="parts").waiting
    Path("parts/10.tif").unlink()
    assert raw(source="parts").waiting == [Path("parts/13.tif")]


@pytest.mark.parametrize("deleted", ["metadata", "converted store", "both stores", "by clean"])
def test_loss_is_noticed_without_the_converted_store(deleted):
    if deleted == "metadata":
        (ACQUIRED / "zarr.json").unlink()
    elif deleted == "by clean":
        clean()
        assert kept() == {}
        shutil.rmtree(RESTORED)
    else:
        shutil.rmtree(ACQUIRED)
    if deleted == "both stores":
        shutil.rmtree(REGISTERED)
    assert raw().loss is None
    purge(3)
    assert "03.tif is gone" in raw().refusal
    raw().restore_metadata()
    assert ACQUIRED.exists() == (deleted == "metadata")
    assert raw().can_continue() == (ACQUIRED / "zarr.json").exists() == (deleted == "metadata")


CHANGES = {
    "appended": lambda: save(9),
    "inserted": lambda: save(2),
    "renamed": rename_all,
    "replaced": lambda: tifffile.imwrite(file_of(5), scan(30)),
    "replaced by a smaller file": lambda: tifffile.imwrite(file_of(5), scan(5) // 16, compression="zlib"),
    "replaced by a larger file": lambda: tifffile.imwrite(file_of(5), scan(5), description="again" * 20),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_other_changes_are_converted_but_not_cleaned(kind):
    CHANGES[kind]()
    assert raw().refusal is None and reason_to_convert()
    assert "could not be made again" in kept()[ACQUIRED]


@pytest.mark.parametrize("most_bytes", [0, 2**28])
def test_moved_folder_is_no_loss_unless_a_file_stayed_behind(most_bytes, monkeypatch):
    monkeypatch.setattr(losses, "MAX_HASHED_BYTES", most_bytes)
    save(9)
    Path("stack").rename("moved")
    assert raw(source="moved").loss is None
    Path("moved/03.tif").unlink()
    assert raw(source="moved").loss == "its raw file stack/03.tif is gone"
    Path("moved").rename("stack")
    assert raw().loss == "its raw file stack/03.tif is gone"


def test_moved_files_are_read_only_once(monkeypatch):
    Path("stack").rename("moved")
    assert raw(source="moved").loss is None
    for module in (losses, raw_inputs):
        monkeypatch.delattr(module, "sha256_of")
    assert raw(source="moved").loss is None


def test_slice_that_is_being_written_does_not_make_a_replaced_one_lost():
    CHANGES["replaced by a smaller file"]()
    file_of(9).touch()
    assert raw(missing_chunks="fill").loss is None


def test_data_that_were_never_converted_are_not_lost():
    shutil.rmtree(layout.RESULTS)
    assert raw().difference() is None and obstacle_to_repair(ACQUIRED) is None
    assert raw(source="typo").loss is None and raw(source="typo").difference() == "its raw data are missing"


def test_narrower_pattern_is_no_loss():
    assert raw(source="stack/0[3-6].tif").loss is None


def test_changed_settings_need_the_lost_files():
    purge(3)
    assert reason_to_convert(invert=True) == "invert changed"
    assert "undo the change" in raw(invert=True).refusal and "undo" not in raw().refusal


def test_confirmation_holds_for_one_loss_and_one_conversion():
    purge(3)
    assert "under another name" in raw().refusal and "--forcerun" not in raw().refusal
    raw().confirm_loss()
    purge(4)
    assert raw().refusal
    save(4)
    convert()
    assert Array(ACQUIRED / "0").shape[0] == 5
    assert not list(ACQUIRED.parent.glob("*.confirmed"))


def test_single_file_with_fewer_slices_is_lost(monkeypatch):
    values = np.stack(list(map(scan, SLICES)))
    tifffile.imwrite("a.tif", values)
    convert(source="a.tif")
    Path("a.tif").rename("b.tif")
    for module in (losses, raw_inputs):
        monkeypatch.setattr(module, "MAX_HASHED_BYTES", 0)
    assert raw(source="b.tif").loss is None
    tifffile.imwrite("a.tif", values // 16, compression="zlib")
    assert raw(source="a.tif").loss is None
    tifffile.imwrite("a.tif", values[:5])
    assert raw(source="a.tif").loss == "its raw file a.tif is incomplete"


def test_damage_mask_counts_as_raw_data():
    mask = np.zeros((6, 32, 32), np.uint8)
    mask[2, :4] = 1
    tifffile.imwrite("mask.tif", mask)
    convert(damage_mask="mask.tif")
    Path("mask.tif").rename("moved.tif")
    assert raw(damage_mask="moved.tif").loss is None
    assert raw(damage_mask="mask.tif").loss == "its raw file mask.tif is gone"


def test_lost_pair_is_noticed_also_outside_a_project():
    for name, noise in (("noisy", 20), ("clean", 0)):
        Path("pairs", name).mkdir(parents=True)
        for z in (0, 20, 40):
            image = np.random.default_rng(z).normal(scan(z), noise).clip(0, 255)
            tifffile.imwrite(f"pairs/{name}/{z}.tif", image.astype(np.uint8))
    dataset = json.dumps({"pairs": {"folder": "pairs"}, "voxel_size": {"z": 10, "y": 10, "x": 10}})
    stages.acquire("p", Path("p.zarr"), dataset)
    for file in Path("pairs").glob("*/0.tif"):
        file.unlink()
    with pytest.raises(DataError, match=r"2 of its 6 raw files .* under another name"):
        stages.acquire("p", Path("p.zarr"), dataset)


def link_elsewhere():
    REGISTERED.symlink_to(REGISTERED.rename("elsewhere").resolve())


def record(store, **facts):
    group = zarr.open_group(store)
    group.attrs["emdiffuse"] = group.attrs["emdiffuse"] | facts


REASONS = {
    "a/m is not finished": lambda: (RESTORED / "zarr.json").unlink(),
    "it is a link": link_elsewhere,
    "holds notes.txt": lambda: (REGISTERED / "notes.txt").touch(),
    "holds seen": lambda: zarr.open_group(REGISTERED).attrs.update(seen=True),
    "holds counted": lambda: zarr.open_array(REGISTERED / "0").attrs.update(counted=True),
    "03.tif is gone": lambda: (purge(3), shutil.rmtree(ACQUIRED)),
    "04.tif is gone": lambda: (purge(4), (ACQUIRED / SHARD).unlink()),
    "transforms of its alignment": lambda: record(REGISTERED, slices_moved={"largest": 3}),
}


@pytest.mark.parametrize("reason", REASONS)
def test_each_reason_keeps_a_store(reason):
    REASONS[reason]()
    assert reason in kept()[REGISTERED]


@pytest.mark.parametrize(("key", "inside"), [("source", "0"), ("tissue_mask", ""), ("damage_mask", "0")])
def test_store_that_is_or_contains_raw_data_or_a_mask_is_kept(key, inside):
    values = settings()
    values["datasets"]["b"] = values["datasets"]["a"] | {key: str(REGISTERED / inside)}
    reasons = kept(complete_config(Config.model_validate(values)))
    assert reasons == {ACQUIRED: None, REGISTERED: "the configuration names it as raw data or as a mask"}


def test_stores_of_other_settings_other_datasets_and_unfinished_models_are_kept():
    values = settings()
    values["restorations"][0]["sampler"] = {"even": True}
    assert kept(complete_config(Config.model_validate(values)))[ACQUIRED] == "a/m is not finished"
    values = settings()
    values["models"]["own"] = {"task": "vemdiffuse-a", "datasets": ["a"], "factor": 2}
    patches = layout.patches(layout.RESULTS, "own")
    other = layout.acquired_store(layout.RESULTS, "b")
    trash = other.with_name(f"{TRASH_PREFIX}1")
    for folder in (patches, other, trash):
        folder.mkdir(parents=True)
    waiting = dict.fromkeys((ACQUIRED, REGISTERED, patches), "the model own is not finished")
    expected = {**waiting, other: "its raw data are unknown, so it could not be made again", trash: None}
    assert kept(complete_config(Config.model_validate(values))) == expected


def test_registered_store_is_kept_if_the_converted_one_lacks_a_later_slab():
    purge(3)
    metadata = ACQUIRED / "0/zarr.json"
    metadata.write_text(json.dumps(json.loads(metadata.read_bytes()) | {"shape": [200, 32, 32]}))
    assert "03.tif is gone" in kept()[REGISTERED]


def test_clean_saves_what_the_report_shows():
    assert kept() == {ACQUIRED: None, REGISTERED: None}
    clean()
    assert layout.excerpt(layout.RESULTS, "a", "m").exists() and layout.portrait(layout.RESULTS, "a").exists()
    assert (layout.metadata_copy(layout.RESULTS, ACQUIRED) / "zarr.json").exists()


def test_stores_record_the_pixels_of_their_measured_slices():
    pixels = Footprint.of_folder(ACQUIRED).pixels
    assert len(set(pixels)) == len(SLICES) and Footprint.of_folder(RESTORED).pixels == pixels


def test_each_store_needs_all_that_it_is_made_from():
    values = settings(tissue_mask="mask.tif", **moved_by(1))
    values["datasets"]["thin"] = {"keep_every": {"dataset": "a", "factor": 2}}
    values["models"]["own"] = {"task": "vemdiffuse-a", "datasets": ["a"], "factor": 2}
    stores = (
        REGISTERED,
        layout.acquired_store(layout.RESULTS, "thin"),
        layout.patches(layout.RESULTS, "own"),
    )

    def obstacles():
        return list(map(store_dependencies(Config.model_validate(values)).obstacle, stores))

    assert obstacles() == [None, None, "mask.tif is gone"]
    Path("moves.json").rename("mask.tif")
    purge(3)
    shutil.rmtree(ACQUIRED)
    assert obstacles() == ["moves.json is gone", "its raw file stack/03.tif is gone", None]


def test_copy_of_a_url_is_kept_once_that_cannot_be_read(monkeypatch):
    shutil.rmtree("stack")
    remote = raw(source="https://example.invalid/a.zarr")
    monkeypatch.setattr(remote, "seems_convertible", lambda: False)
    assert remote.loss is None and remote.difference() == "its raw data cannot be read"


def test_raw_file_that_vanishes_while_clean_asks_stops_it():
    cleaning = StoreCleaner(configured(), Path())
    stores = [store.path for store in cleaning.stores()]
    purge(3)
    with pytest.raises(StoreError, match="nothing was deleted"):
        cleaning.delete(stores)
    assert ACQUIRED.exists() and REGISTERED.exists()


@pytest.mark.parametrize("store", [ACQUIRED, REGISTERED, RESTORED])
def test_repair_unfinishes_only_what_can_be_made_again(store):
    Path("config.yaml").write_text(json.dumps(settings()), encoding="utf-8")
    Path("logs").mkdir()
    layout.job_record(Path()).touch()
    (REGISTERED / SHARD).unlink()
    os.link(ACQUIRED / SHARD, REGISTERED / SHARD)
    flip(next(store.rglob(SHARD)) if store != RESTORED else store / "restored" / SHARD)
    if store == RESTORED:
        shutil.rmtree(ACQUIRED)
        shutil.rmtree(REGISTERED)
    purge(3)
    before = snapshot(layout.RESULTS)
    with pytest.raises(StoreError):
        stages.verify(store, recompute=True)
    assert snapshot(layout.RESULTS) == before
    save(3)
    stages.verify(store, recompute=True)
    assert not (store / "zarr.json").exists()


def jobs_of(*rules):
    """Return some jobs of the project, with the outputs that forcing them discards."""
    outputs = {"acquire": [ACQUIRED / "zarr.json"], "register": [REGISTERED / "zarr.json", QUALITY]}
    of_dataset = [
        ScheduledJob(rule, {"dataset": "a"}, list(map(str, outputs[rule])), "log", [])
        for rule in rules
        if rule in outputs
    ]
    wildcards = {"dataset": "a", "model": "m"}
    return of_dataset + [
        ScheduledJob(rule, wildcards, [], "log", []) for rule in rules if rule not in outputs
    ]


def test_nothing_relies_on_a_last_copy_with_a_changed_byte():
    Path("config.yaml").write_text(json.dumps(settings()), encoding="utf-8")
    Path("logs").mkdir()
    layout.job_record(Path()).touch()
    save(9)
    assert obstacle_to_repair(ACQUIRED) is None  # since a repair need not give the same store
    purge(3, 9)
    flip(ACQUIRED / SHARD)
    assert "03.tif is gone" in kept()[REGISTERED]
    assert store_dependencies(configured(), decode=False).obstacle(REGISTERED) is None
    assert obstacle_to_repair(RESTORED) is None  # since the registered store is a sound copy
    error = LostPartsError("a shard is lost", RESTORED)
    assert with_possible_remedy(error) is error

    flip(REGISTERED / SHARD)
    assert re.match(r"a shard is lost, and it cannot .*03\.tif is gone", str(with_possible_remedy(error)))
    for rule in ("register", "restore", "stitch", "pyramid"):
        with pytest.raises(StoreError, match="cannot be made again"):
            require_remakable(jobs_of(rule), list_jobs(configured(), Path()))


CHANGELOG = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("rules", sorted(set(re.findall(r"`--forcerun (acquire[\w ]*)`", CHANGELOG))))
def test_remedy_of_the_changelog_brings_a_corrected_conversion_into_the_result(rules):
    for store in (ACQUIRED, REGISTERED, RESTORED / "restored"):
        array = Array(store / "0")
        array[:, :, :] = 255 - array[:, :, :]  # a fault that the provenance does not show
    discard_forced(jobs_of(*rules.split()), list_jobs(configured(), Path()))
    run()
    np.testing.assert_array_equal(measured_slices(), list(map(scan, SLICES)))


@pytest.mark.parametrize("has_labels", [False, True])
def test_forced_alignment_keeps_the_transforms_under_labels(has_labels):
    saved = SavedTransforms(QUALITY)
    saved.write(SliceTransforms.unmoved(6, (32, 32)), read_provenance(QUALITY), "")
    record(REGISTERED, slices_moved={"largest": 3})
    assert kept()[REGISTERED] is None
    if has_labels:
        add_labels()
    notices = discard_forced(jobs_of("register"), list_jobs(configured(), Path()))
    assert saved.path.exists() == bool(notices) == has_labels
    assert not (REGISTERED / "zarr.json").exists()


def test_labels_stop_a_result_whose_slices_get_other_numbers():
    add_labels()
    before = snapshot(RESTORED)
    save(2)
    with pytest.raises(OutputError, match=r"labels.* slice 0 of the input would become slice 1; move it"):
        run()
    assert snapshot(RESTORED) == before


def test_labels_stop_a_converted_store_whose_slices_are_exchanged():
    (ACQUIRED / "points.csv").touch()
    tifffile.imwrite(file_of(4), scan(5))
    tifffile.imwrite(file_of(5), scan(4))
    with pytest.raises(OutputError, match=r"points\.csv.* slice 1 of the input would become slice 2"):
        convert()


def moved_by(pixels):
    Path("moves.json").write_text(json.dumps({"slices": [{"shift": [pixels, 0]}] * 6}), encoding="utf-8")
    return {"alignment": {"method": "shift", "transforms": "moves.json"}}


@pytest.mark.slow
def test_cropped_dataset_takes_the_transforms_of_its_whole_slices():
    Path("moves.xg").write_text("-1 0 0 -1 0 0\n" * 6, encoding="utf-8")
    run(crop="z=1:5,y=0:28,x=0:28", alignment={"method": "shift", "transforms": "moves.xg"})
    np.testing.assert_array_equal(measured_slices()[0, 8:20, 8:20], scan(4)[::-1, ::-1][8:20, 8:20])


@pytest.mark.slow
def test_labels_stop_a_new_alignment():
    add_labels()
    with pytest.raises(OutputError, match=r"would move by 3\.0 pixels"):
        run(**moved_by(3))


@pytest.mark.slow
def test_result_follows_an_alignment_that_changes_under_the_same_hash():
    keys = moved_by(3)
    run(**keys)
    transforms = SliceTransforms.unmoved(6, (32, 32))
    transforms.matrices[:, 0, 2] = 6
    SavedTransforms(QUALITY).write(transforms, read_provenance(QUALITY), "")
    shutil.rmtree(REGISTERED)
    run(**keys)
    np.testing.assert_array_equal(measured_slices()[0, :, :20], scan(3)[:, 6:26])


@pytest.mark.slow
@pytest.mark.parametrize("is_from_earlier_version", [False, True])
def test_hash_of_an_aligned_store_follows_its_transforms(is_from_earlier_version, monkeypatch):
    keys = {"alignment": {"method": "shift"}}

    def hash_with_shift(pixels):
        transforms = SliceTransforms.unmoved(6, (32, 32))
        transforms.matrices[:, 0, 2] = pixels
        monkeypatch.setattr(register_volume, "aligned", lambda *_, **__: (None, StackAlignment(transforms)))
        run(**keys)
        return read_provenance(RESTORED).hash

    with monkeypatch.context() as patch:
        if is_from_earlier_version:
            patch.setattr(saved_transforms, "CHECKSUM_LENGTH", 0)
        first = hash_with_shift(3)
    shutil.rmtree(REGISTERED)
    assert hash_with_shift(6) == first  # the saved transforms are applied
    for pixels in (3, 6):
        discard_forced(jobs_of("register"), list_jobs(configured(**keys), Path()))
        assert (hash_with_shift(pixels) == first) == (pixels == 3)


@pytest.mark.slow
def test_labels_follow_the_slices_of_a_single_file():
    def run_with(numbers):
        tifffile.imwrite("a.tif", np.stack(list(map(scan, numbers))))
        run(source="a.tif")

    add_labels()
    run_with(range(3, 11))
    assert LABELS.exists()
    with pytest.raises(OutputError, match="would become slice 2"):
        run_with(range(1, 11))
