"""What the record of a conversion says about the raw files of today. No voxels are converted here."""

import json
import os
import shutil
from pathlib import Path

import numpy as np
import pytest
import tifffile
import zarr
from direct_project import ACQUIRED, QUALITY, REGISTERED, RESTORED

from emdiffuse.acquisition.conversion.checksums import file_checksums
from emdiffuse.acquisition.conversion.provenance import conversion_provenance
from emdiffuse.config import Dataset, layout
from emdiffuse.project.running.data import losses, raw_inputs
from emdiffuse.project.running.data.losses import lost_files
from emdiffuse.project.running.data.raw_inputs import RULE_OUTPUT_MARKER, RawInput
from emdiffuse.stores.provenance import sources_as_json, stage_provenance, write_with_backup

VOXEL_SIZE = {"z": 20, "y": 10, "x": 10}


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def image(seed, shape=(6, 8)):
    return np.random.default_rng(seed).integers(1, 250, shape, np.uint8)


def save(*numbers, folder="stack"):
    Path(folder).mkdir(parents=True, exist_ok=True)
    files = [Path(folder, f"{z}.tif") for z in numbers]
    for z, file in zip(numbers, files, strict=True):
        tifffile.imwrite(file, image(z))
    return files


def dataset(**keys):
    origin = {} if "pairs" in keys else {"source": "stack"}
    return Dataset.model_validate({"voxel_size": VOXEL_SIZE, **origin, **keys})


def raw(store=ACQUIRED, **keys):
    return RawInput(dataset(**keys), "a", store)


def record(files, store=ACQUIRED, slices=None, **keys):
    """Write the metadata that a conversion of the files would leave, and return its provenance."""
    made = conversion_provenance(dataset(**keys), stage_provenance("acquire", "a", {}))
    metadata = {"made": made.as_json(), "sources": sources_as_json(file_checksums(files, "a"))}
    if slices:
        metadata["placement"] = {"raw": {"shape": [slices, 6, 8]}}
    write_with_backup(store / "zarr.json", {"node_type": "group", "attributes": {"emdiffuse": metadata}})
    return made


def test_slices_are_listed_by_file_and_a_store_by_its_folder():
    files = save(1, 2, 3)
    assert raw().paths == raw().new_files == files and raw().last_file == files[-1]
    record(files[:2])
    assert raw().new_files == files[2:] and raw().left_out == []
    zarr.create_array("a.zarr", data=image(0, (2, 6, 8)))
    assert raw(source="a.zarr").paths == [Path("a.zarr")] and raw(source="a.zarr").last_file is None
    for source in ("gone.zarr", "https://example.invalid/a.zarr"):
        assert raw(source=source).paths == [] and raw(source=source).is_remote == ("https" in source)


@pytest.mark.parametrize(
    ("keys", "waiting"),
    [({}, [6, 7]), ({"images": True}, []), ({"repair": "slices"}, [])],
)
def test_files_behind_a_gap_wait_unless_gaps_are_allowed(keys, waiting):
    record(save(1, 2, 3))
    save(4, 6, 7)
    assert raw(**keys).waiting == [Path(f"stack/{z}.tif") for z in waiting]
    assert raw(**keys).last_file == Path("stack/4.tif" if waiting else "stack/7.tif")


@pytest.mark.parametrize(("archived", "arrived", "waiting"), [((), 7, True), ((4, 5), 6, False)])
def test_archived_files_leave_no_gap(archived, arrived, waiting):
    record(save(1, 2, 3, 4, 5))
    for z in archived:
        Path(f"stack/{z}.tif").unlink()
    new = save(arrived)
    assert raw().waiting == (new if waiting else [])


@pytest.mark.parametrize(
    ("markers", "inputs"),
    [([], None), (["."], None), (["made"], "made"), (["made", "made/deep/stack"], "made/deep/stack")],
)
def test_input_is_the_nearest_folder_that_a_rule_has_made(markers, inputs):
    files = save(1, 2, folder="made/deep/stack")
    for folder in markers:
        Path(folder, RULE_OUTPUT_MARKER).touch()
    for source in ("made/deep/stack", "made/deep/stack/*.tif"):
        assert raw(source=source).inputs() == ([Path(inputs)] if inputs else files)
        assert raw(source=source).last_file == (None if inputs else files[-1])


def test_path_of_a_pattern_is_its_folder_unless_a_file_has_that_name():
    save(1, 2, folder="scan[1]")
    assert raw(source="scan[1]").path == raw(source="scan[1]/*.tif").path == Path("scan[1]")
    assert raw(source="later/stack/*.tif").path == Path("later/stack")


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"repair": "stripes"},
        {"repair": "brightness"},
        {"square_pixels": True},
        {"frames": True, "images": True},
        {"images": True, "instrument": "sbf-sem"},
    ],
)
def test_store_stands_in_for_archived_files_only_if_it_holds_their_slices_unfiltered(keys):
    first, *_ = save(1, 2, 3)
    record(raw(**keys).files, **keys)
    first.unlink()
    assert raw(**keys).archived == []
    new = save(4)
    after = raw(**keys)
    assert after.can_continue() and after.archived == ([] if keys else [first])
    assert bool(after.refusal) == bool(keys) and after.left_out == (new if keys else [])


@pytest.mark.parametrize("obstacle", ["consent", "other settings", "incomplete store", "other names"])
def test_store_does_not_stand_in_after_a_further_change(obstacle):
    first, *_ = files = save(1, 2, 3)
    record(files, invert=obstacle == "other settings")
    first.unlink()
    (new,) = save(4)
    if obstacle == "consent":
        raw().confirm_loss()
    elif obstacle == "incomplete store":
        group = json.loads((ACQUIRED / "zarr.json").read_bytes())
        group["attributes"]["ome"] = {"multiscales": [{"datasets": [{"path": "0"}]}]}
        (ACQUIRED / "zarr.json").write_text(json.dumps(group), encoding="utf-8")
    elif obstacle == "other names":
        new.rename("stack/overview.tif")
    assert raw().new_files and raw().archived == []


def test_store_stands_in_for_a_stack_whose_gap_is_repaired():
    first, *_ = files = save(1, 2, 3, 5)
    record(files, repair="slices")
    first.unlink()
    save(6)
    assert raw(repair="slices").archived == [first]


def test_refusal_names_the_remedies_that_apply():
    files = save(1, 2, 3)
    record(files)
    files[1].unlink()
    start = "so it keeps what it has; for a new conversion, bring back 'stack' as it was"
    assert raw().refusal == (
        f"datasets.a: its raw file stack/2.tif is gone, {start}, "
        "or convert the remaining files under another name"
    )
    raw().confirm_loss()
    assert raw().refusal is None
    for _ in range(2):
        raw().forget_confirmation()
    assert raw().refusal
    shutil.rmtree("stack")
    assert raw().refusal == f"datasets.a: its raw data are missing, {start}"
    assert raw(invert=True).refusal.endswith(f"{start}, or undo the change of its settings")


def test_metadata_are_restored_with_their_time_but_never_replaced():
    record(save(1, 2))
    file, backup = ACQUIRED / "zarr.json", ACQUIRED / ".zarr.json.kept"
    os.utime(backup, (1000, 1000))
    raw().restore_metadata()
    assert file.stat().st_mtime != 1000
    file.unlink()
    raw().restore_metadata()
    assert file.read_bytes() == backup.read_bytes() and file.stat().st_mtime == 1000


def test_record_is_that_of_the_earliest_store_that_is_left():
    copy = layout.metadata_copy(layout.RESULTS, ACQUIRED)
    files = save(1, 2)
    stores = [ACQUIRED, REGISTERED, copy, RESTORED]
    for store in stores:
        converted = record(files, store)
    aligned = stage_provenance("register", "a", {}, converted)
    QUALITY.write_text(json.dumps({"made": aligned.as_json()}), encoding="utf-8")
    assert raw(store=ACQUIRED.with_name("outside.zarr")).record is None
    for store in stores:
        assert raw().record == store / "zarr.json"
        shutil.rmtree(store)
    assert raw().record is None
    record(files, copy, invert=True)  # which is not what was aligned
    assert raw().record is None


def test_receipt_shows_a_loss_after_a_purge_but_not_after_a_fresh_start():
    files = save(1, 2, 3, 4)
    record(files)
    assert raw().difference() is None
    shutil.rmtree(ACQUIRED)
    RESTORED.mkdir(parents=True)
    assert raw().loss is None and raw(source="stack/[12].tif").loss is None
    Path("stack").rename("moved")
    assert raw().loss is None and raw(source="moved").loss is None
    for z in (2, 3):
        Path(f"moved/{z}.tif").unlink()
    assert raw(source="moved").loss == "its raw file stack/2.tif is gone"
    assert raw(store=ACQUIRED.with_name("outside.zarr"), source="moved").loss is None
    shutil.rmtree(RESTORED.parents[1])
    assert raw(source="moved").loss is None


def test_pairs_are_told_apart_by_their_folders():
    keys = {"pairs": {"folder": "pairs"}}
    files = [file for role in ("clean", "noisy") for file in save(1, 2, folder=f"pairs/{role}")]
    record(files[:3], **keys)
    pairs = raw(**keys)
    assert sorted(pairs.paths) == files and pairs.new_files == files[3:]
    assert pairs.summary and pairs.last_file is None and pairs.seems_convertible()


def test_only_small_data_are_read_to_see_whether_they_can_be_converted(monkeypatch):
    for blank in (1, 2):
        save(1, 2)
        tifffile.imwrite(f"stack/{blank}.tif", np.zeros((6, 8), np.uint8))
        assert raw().seems_convertible()
    shutil.copy("stack/2.tif", "stack/1.tif")
    for limit, is_read in ((2 * 6 * 8, True), (2 * 6 * 8 - 1, False)):
        monkeypatch.setattr(raw_inputs, "MAX_TRIED_VOXELS", limit)
        assert raw().seems_convertible() != is_read
    assert not raw(source="gone").seems_convertible() and not raw(voxel_size=None).seems_convertible()
    assert raw(source="gone", frames=True, images=True).seems_convertible()


def test_file_that_is_still_being_written_does_not_make_a_stack_unconvertible():
    save(1, 2)
    Path("stack/3.tif").write_bytes(b"II*\0")
    assert raw().waiting and raw().seems_convertible()


@pytest.mark.parametrize("is_hashed", [True, False])
def test_files_that_were_replaced_beside_a_loss_are_new(monkeypatch, is_hashed):
    lost, emptied, _, same_size, larger = files = save(1, 2, 3, 4, 5)
    record(files)
    assert raw().difference() is None
    tifffile.imwrite(same_size, image(40))
    tifffile.imwrite(larger, image(5), description="again" * 20)
    os.utime(same_size, (1000, 1000))
    assert raw().new_files == []
    lost.unlink()
    emptied.write_bytes(b"")
    touched_bytes = same_size.stat().st_size + larger.stat().st_size
    monkeypatch.setattr(raw_inputs, "MAX_HASHED_BYTES", touched_bytes if is_hashed else touched_bytes - 1)
    assert raw().new_files == [same_size, larger]  # the first touched file is always read


@pytest.mark.parametrize(("slices", "is_lost"), [(None, False), (2, False), (3, True)])
def test_smaller_file_is_lost_if_it_has_fewer_slices_than_were_converted(slices, is_lost):
    tifffile.imwrite("a.tif", image(0, (5, 6, 8)))
    record([Path("a.tif")], slices=slices)
    tifffile.imwrite("a.tif", image(0, (2 if slices else 1, 6, 8)))
    assert raw(source="a.tif").loss == ("its raw file a.tif is incomplete" if is_lost else None)


def test_only_a_listed_file_that_has_shrunk_can_be_incomplete():
    shrunk, grown, smaller, unlisted, unsized = files = save(1, 2, 3, 4, 5)
    *recorded, last = file_checksums(files, "a")
    recorded.append(last.but(bytes=None))  # as early versions recorded it
    for file in (shrunk, unlisted, unsized):
        file.write_bytes(b"x")
    tifffile.imwrite(smaller, image(3, (3, 4)))
    grown.write_bytes(b"x" * (grown.stat().st_size + 1))
    assert lost_files(dataset(), recorded, [shrunk, grown, smaller, unsized], slices=5) == {
        str(shrunk): "is incomplete"
    }


@pytest.mark.parametrize("missing_chunks", ["refuse", "fill"])
def test_store_of_another_size_is_lost_unless_it_has_all_its_slices(missing_chunks):
    def loss(slices=4):
        keys = {"source": "a.zarr", "missing_chunks": missing_chunks}
        return lost_files(dataset(**keys), recorded, [Path("a.zarr")], slices).get("a.zarr")

    array = zarr.create_array("a.zarr", data=image(0, (4, 6, 8)), chunks=(2, 6, 8), attributes={"note": "a"})
    recorded = file_checksums([Path("a.zarr")], "a")
    array.attrs["note"] = ""
    assert loss() == ("is incomplete" if missing_chunks == "fill" else None)
    array.attrs["note"] = "longer than a chunk" * 20
    Path("a.zarr/notes.txt").touch()
    assert loss() is None and loss(slices=5) == "is incomplete"
    Path("a.zarr/c/0/0/0").write_bytes(b"")
    assert loss() == "is incomplete"


def write_files(contents):
    for name, content in contents.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_bytes(content)
    return [Path(name) for name in contents]


@pytest.mark.parametrize(
    ("now", "gone_by_content", "gone_by_name"),
    [
        ({"new/a": b"AA", "new/b": b"BB"}, "", ""),
        ({"new/x": b"AA", "new/y": b"BB"}, "", "ab"),
        ({"new/a": b"AA", "new/b": b"XX"}, "b", ""),
        ({"new/a": b"AA", "new/b": b"BBB"}, "b", "b"),
        ({"old/a": b"AA", "new/b": b"BB"}, "", "b"),
    ],
)
def test_moved_files_are_known_by_their_content_or_else_by_name_and_size(
    monkeypatch, now, gone_by_content, gone_by_name
):
    recorded = file_checksums(write_files({"old/a": b"AA", "old/b": b"BB"}), "a")
    shutil.rmtree("old")
    present = write_files(now)
    candidate_bytes = sum(2 for name in now if name.startswith("new") and len(now[name]) == 2)
    for limit, gone in ((candidate_bytes, gone_by_content), (candidate_bytes - 1, gone_by_name)):
        monkeypatch.setattr(losses, "MAX_HASHED_BYTES", limit)
        assert lost_files(dataset(), recorded, present, slices=2) == {
            f"old/{name}": "is gone" for name in gone
        }


def test_one_file_cannot_stand_for_two_of_the_same_name(monkeypatch):
    recorded = file_checksums(write_files({"noisy/a": b"AA", "clean/a": b"BB"}), "a")
    for folder in ("noisy", "clean"):
        shutil.rmtree(folder)
    monkeypatch.setattr(losses, "MAX_HASHED_BYTES", 0)
    assert len(lost_files(dataset(), recorded, write_files({"new/a": b"AA"}), slices=2)) == 1


def test_recorded_twin_is_no_copy_of_a_lost_file():
    lost, twin = write_files({"old/a": b"AA", "old/b": b"AA"})
    recorded = file_checksums([lost, twin], "a")
    lost.unlink()
    assert lost_files(dataset(), recorded, [twin], slices=2) == {"old/a": "is gone"}


def test_data_beside_a_header_and_the_slices_of_a_mask_are_found_where_they_have_moved():
    recorded = file_checksums(
        write_files({"old/a.mhd": b"H", "old/a.raw": b"DD", "masks/1.tif": b"MMM"}), "a"
    )
    Path("old").rename("new")
    Path("masks").rename("moved")
    present = [Path("new/a.mhd")]
    assert lost_files(dataset(damage_mask="moved"), recorded, present, slices=1) == {}
    assert lost_files(dataset(), recorded, present, slices=1) == {"masks/1.tif": "is gone"}
