"""The folders that are handed over follow from the configuration, and nothing is destroyed for that."""

import errno
import os
import random
import shutil
import struct
from pathlib import Path

import direct_project
import numpy as np
import pytest
import tifffile
from direct_project import ACQUIRED, REGISTERED, RESTORED, configured, deliver, run_exports
from reporting import embedded_pictures

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.project.exports import export_result
from emdiffuse.project.notices import startup_notices
from emdiffuse.project.running.configuration import ConfigOrigin
from emdiffuse.project.running.data.cleaning import StoreCleaner, format_cleaning_plan
from emdiffuse.project.running.data.unlisted import ClosedOrders
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob
from emdiffuse.runtime import system
from emdiffuse.runtime.files import leftovers
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.export_record import read_export

pytestmark = pytest.mark.usefixtures("finished_project")

EXPORTED = layout.delivery_folder(RESULTS)
WITHDRAWN = layout.withdrawn_folder(RESULTS)
MARKER = layout.export_marker(RESULTS, "a", "m")
FILES = {"index.html", "a-m.html", "a-m.tif", "measured-a.tif", "measured-a.csv"}


def in_group(group, format="tiff", **keys):
    return configured(group=group, **keys).but(export=format)


def without_the_specimen():
    config = in_group("meier")
    return config.but(datasets={"b": config.datasets["a"].but(source="other")}, restorations=(), written=None)


def hand_over(config):
    """Do what a run does after the restoration."""
    run_exports(config, with_report=True)
    return direct_project.build_folders(config)


def contents(folder):
    files = (file for file in folder.rglob("*") if file.is_file())
    return {file.relative_to(folder).as_posix(): file.read_bytes() for file in files}


def retouch(file):
    with tifffile.TiffFile(file) as tiff:
        offset = tiff.pages.first.dataoffsets[0]
    np.memmap(file, mode="r+")[offset] += 1
    return file.read_bytes()


def test_folder_holds_the_files_and_links_to_them():
    hand_over(in_group("AG Müller", notes={"Genotype": "<i>wt</i>"}))
    files = contents(EXPORTED / "AG Müller")
    assert files.keys() == FILES
    for page in (files["index.html"].decode(), files["a-m.html"].decode()):
        assert all(f'href="{name}"' in page for name in ("a-m.tif", "measured-a.tif", "measured-a.csv"))
        assert "&lt;i&gt;wt" in page and "is an estimate" in page
    assert "slices 0, 2, 4, 6, 8 and 10 " in files["a-m.html"].decode()
    assert not [name for name, content in files.items() if b"results/" in content or b"stack/" in content]


def test_page_shows_a_new_slice_between_its_measured_neighbours():
    hand_over(in_group("meier"))
    section = (EXPORTED / "meier/a-m.html").read_text().partition("A new slice")[2].partition("<h2>")[0]
    before, new, after = (picture.astype(float) for picture in embedded_pictures(section))
    assert np.abs(before - after).mean() > 5 > np.abs((before + after) / 2 - new).mean()  # it is interpolated


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_after_any_history_the_folders_are_those_of_a_new_project(seed, monkeypatch):
    def killed(*paths, **options):
        raise KeyboardInterrupt

    dice = random.Random(seed)
    shutil.copytree(Path(), fresh := Path("fresh"), ignore=shutil.ignore_patterns("fresh"))
    for _ in range(5):
        notes = {"order": str(dice.randrange(3))}
        config = in_group(dice.choice(["meier", "rossi", None]), dice.choice(["tiff", "mrc"]), notes=notes)
        match dice.choice(["run", "close", "kill", "forget"]):
            case "run":
                hand_over(config)
            case "close":
                hand_over(without_the_specimen())
            case "forget":
                layout.delivery_record(RESULTS).unlink(missing_ok=True)
            case "kill":
                run_exports(config, with_report=True)
                with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
                    patch.setattr(os, "rmdir", killed)  # before the record is complete
                    direct_project.build_folders(config)
                    killed()
    hand_over(config)
    files = contents(EXPORTED)
    monkeypatch.chdir(fresh)
    hand_over(config)
    assert files == contents(EXPORTED)


def test_files_follow_their_specimen_and_those_of_the_user_stay():
    hand_over(in_group("meier"))
    before = contents(EXPORTED / "meier")
    (EXPORTED / "meier/letter.txt").write_text("Dear colleagues")
    export_volume(RESTORED, EXPORTED / "meier/a-m-small.tif", bits=8)
    (EXPORTED / "rossi").mkdir()
    (EXPORTED / "rossi/a-m.tif").write_text("my own file of that name")
    hand_over(in_group("rossi"))
    assert contents(EXPORTED / "meier").keys() == {"letter.txt", "a-m-small.tif"}
    after = contents(EXPORTED / "rossi")
    assert after.pop("a-m-earlier-1.tif") == b"my own file of that name" and after.keys() == FILES
    assert after["a-m.tif"] == before["a-m.tif"] and not contents(WITHDRAWN)


def test_edited_export_stays_until_it_is_not_wanted_and_never_reaches_another_group():
    hand_over(in_group("meier"))
    original = (EXPORTED / "meier/a-m.tif").read_bytes()
    edited = retouch(EXPORTED / "meier/a-m.tif")
    hand_over(in_group("meier", notes={"order": "7"}))
    assert (EXPORTED / "meier/a-m.tif").read_bytes() == edited
    hand_over(in_group("rossi"))
    assert (EXPORTED / "rossi/a-m.tif").read_bytes() == original
    assert contents(WITHDRAWN) == {"a-m.tif": edited} and not (EXPORTED / "meier").exists()


def test_store_with_an_addition_is_withdrawn_when_its_specimen_moves():
    hand_over(in_group("meier", "ome-zarr"))
    (EXPORTED / "meier/a-m.ome.zarr/counts.txt").write_text("17 vesicles")
    hand_over(in_group("rossi", "ome-zarr"))
    assert (WITHDRAWN / "a-m.ome.zarr/counts.txt").read_text() == "17 vesicles"
    assert not list(EXPORTED.rglob("counts.txt"))


def test_store_that_has_lost_a_part_is_delivered_again():
    hand_over(in_group("meier", "ome-zarr"))
    before = contents(EXPORTED / "meier")
    chunks = (EXPORTED / "meier/a-m.ome.zarr").rglob("c/**/*")
    next(path for path in chunks if path.is_file()).unlink()
    hand_over(in_group("meier", "ome-zarr"))
    assert contents(EXPORTED / "meier") == before


@pytest.mark.parametrize("keeps_our_text", [True, False])
def test_edited_page_stays_until_it_is_outdated(keeps_our_text):
    hand_over(in_group("meier"))
    page = EXPORTED / "meier/a-m.html"
    page.write_text(edited := keeps_our_text * page.read_text() + "<p>Imaged by Kim.</p>")
    hand_over(in_group("meier"))
    assert page.read_text() == edited
    hand_over(in_group("meier", notes={"Genotype": "mutant"}))
    assert "mutant" in page.read_text() and (WITHDRAWN / page.name).read_text() == edited


@pytest.mark.parametrize("change", [without_the_specimen, configured])
def test_unlisted_export_is_withdrawn_and_returns(change):
    hand_over(in_group("meier"))
    before = contents(EXPORTED / "meier")
    direct_project.build_folders(change())
    assert not contents(EXPORTED) and contents(WITHDRAWN).keys() == FILES - {"index.html"}
    hand_over(in_group("meier"))
    assert contents(EXPORTED / "meier") == before and not list(WITHDRAWN.glob("*.tif"))


@pytest.mark.parametrize("has_old_files", [True, False])
@pytest.mark.parametrize("group", ["meier", "rossi"])
def test_result_of_another_source_is_not_delivered(group, has_old_files):
    hand_over(in_group("meier"))
    if not has_old_files:
        shutil.rmtree("stack")
    config = in_group(group, source="another order")
    direct_project.build_folders(config)
    assert contents(EXPORTED).keys() == {f"{group}/index.html"}
    assert "Missing: a-m" in (EXPORTED / group / "index.html").read_text()
    assert "there is no 'another order'" in direct_project.raw(source="another order").refusal


def test_source_that_is_only_the_end_of_the_old_path_is_another_one():
    hand_over(in_group("meier"))
    Path("stack").rename("archive")
    assert "there is no '04.tif'" in direct_project.raw(source="04.tif").refusal
    direct_project.build_folders(in_group("meier", source="04.tif"))
    assert contents(EXPORTED).keys() == {"meier/index.html"}


@pytest.mark.parametrize("is_being_copied", [False, True])
def test_result_of_lost_files_reaches_another_group_only_if_that_is_confirmed(is_being_copied):
    hand_over(in_group("meier"))
    shutil.rmtree("stack")
    if is_being_copied:
        Path("stack").mkdir()
        direct_project.file_of(4).touch()
    assert not direct_project.build_folders(in_group("meier"))
    assert contents(EXPORTED / "meier").keys() == FILES
    direct_project.build_folders(without_the_specimen())
    for _ in range(2):
        (error,) = direct_project.build_folders(in_group("rossi"))
        assert contents(EXPORTED).keys() == {"rossi/index.html"}
    Path(error.split()[-1]).unlink()
    assert not hand_over(in_group("rossi"))
    assert contents(EXPORTED / "rossi").keys() == FILES


def test_result_from_before_an_unfinished_change_stays_but_goes_nowhere():
    hand_over(in_group("meier"))
    direct_project.build_folders(in_group("meier", crop={"x": [0, 16]}))
    assert contents(EXPORTED / "meier").keys() == FILES
    assert "latest version is missing" in (EXPORTED / "meier/index.html").read_text()
    direct_project.build_folders(in_group("rossi", crop={"x": [0, 16]}))
    assert contents(EXPORTED).keys() == {"rossi/index.html"}


def test_protected_folder_is_an_error_only_if_it_must_change(monkeypatch):
    hand_over(in_group("meier"))
    before = contents(EXPORTED / "meier")
    access = os.access  # permissions do not bind root
    monkeypatch.setattr(os, "access", lambda path, *mode: Path(path).name != "meier" and access(path, *mode))
    assert not hand_over(in_group("meier"))
    assert not hand_over(without_the_specimen())
    assert "write-protected" in hand_over(in_group("rossi"))[0]
    assert contents(EXPORTED / "meier") == before and contents(EXPORTED / "rossi").keys() == FILES


@pytest.mark.parametrize("source", ["$RAW/stack", "~/stack"])
def test_archived_source_is_recognised_however_it_is_written(source, monkeypatch):
    for variable in ("RAW", "HOME"):
        monkeypatch.setenv(variable, str(Path.cwd()))
    hand_over(in_group("meier"))
    shutil.rmtree("stack")
    hand_over(in_group("meier", source=source))
    assert contents(EXPORTED / "meier").keys() == FILES


def test_nothing_stays_with_the_wrong_group_after_a_kill_on_a_simple_file_system(monkeypatch):
    def refuse(*paths, **options):
        raise OSError(errno.ENOTSUP, "no hard links")

    def delete_halfway(folder, **options):
        for file in Path(folder).rglob("*"):
            if file.name.startswith(".") or file.name == "zarr.json":
                file.is_file() and file.unlink()
        raise SystemExit

    monkeypatch.setattr(os, "link", refuse)
    monkeypatch.setattr(system, "exchange_paths", lambda *paths: False)
    hand_over(in_group("meier", "ome-zarr"))
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(leftovers, "_machine_id", lambda: "abcdef")  # the next run is on another login node
        patch.setattr(shutil, "rmtree", delete_halfway)
        direct_project.build_folders(in_group("rossi", "ome-zarr"))
    assert not hand_over(in_group("rossi", "ome-zarr"))
    assert not (EXPORTED / "meier").exists() and (EXPORTED / "rossi/a-m.ome.zarr").is_dir()


def test_file_that_is_saved_during_the_exchange_stays(monkeypatch):
    hand_over(in_group("meier"))
    letter = EXPORTED / "meier/letter.txt"
    exchange = system.exchange_paths

    def save_and_exchange(draft, folder):
        if folder.name == "meier":
            letter.write_text("Dear colleagues")
        return exchange(draft, folder)

    monkeypatch.setattr(system, "exchange_paths", save_and_exchange)
    hand_over(in_group("meier", notes={"order": "7"}))
    assert contents(letter.parent).keys() == {*FILES, letter.name}


def test_export_that_another_program_has_saved_over_is_left_alone():
    hand_over(in_group("meier"))
    file = EXPORTED / "meier/a-m.tif"
    tifffile.imwrite(file, direct_project.scan(0))
    before = file.parent.stat()
    direct_project.build_folders(in_group("meier"))
    assert os.path.samestat(file.parent.stat(), before) and not WITHDRAWN.exists()


def test_measured_slices_that_are_a_last_copy_are_withdrawn():
    hand_over(in_group("meier"))
    measured = (EXPORTED / "meier/measured-a.tif").read_bytes()
    for folder in ("acquired", "registered", "restored", "excerpts"):
        shutil.rmtree(RESULTS / folder, ignore_errors=True)
    (EXPORTED / "meier/a-m.tif").unlink()
    shutil.rmtree("stack")
    direct_project.save(20, 21, 22)
    direct_project.run()
    hand_over(in_group("meier"))
    assert (WITHDRAWN / "measured-a.tif").read_bytes() == measured


def test_renewed_page_keeps_its_permissions():
    hand_over(in_group("meier"))
    page = EXPORTED / "meier/a-m.html"
    page.chmod(0o640)
    hand_over(in_group("meier", notes={"Genotype": "mutant"}))
    assert "mutant" in page.read_text() and page.stat().st_mode & 0o777 == 0o640


def test_exports_get_the_group_of_a_setgid_folder():
    groups = {4321} if os.geteuid() == 0 else set(os.getgroups()) - {os.getegid()}
    group = min(groups, default=os.getegid())
    (folder := EXPORTED / "meier").mkdir(parents=True)
    os.chown(folder, -1, group)
    folder.chmod(0o2770)
    hand_over(in_group("meier"))
    assert {(folder / name).stat().st_gid for name in FILES} == {group}


def access_list(reader):
    """Return a POSIX access control list in the form that Linux stores, which lets one more user read."""
    entries = [(1, 7, -1), (2, 5, reader), (4, 0, -1), (16, 5, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


@pytest.mark.parametrize("format", ["tiff", "ome-zarr"])
def test_exports_have_the_readers_that_their_present_folder_gives_to_new_files(format):
    def permissions(file):
        return file.stat().st_mode, [os.getxattr(file, name) for name in os.listxattr(file)]

    (EXPORTED / "meier").mkdir(parents=True)
    os.setxattr(EXPORTED / "meier", "system.posix_acl_default", access_list(reader=4321))
    for group in ("meier", "rossi"):
        hand_over(in_group(group, format))
        (new := EXPORTED / group / "letter.txt").touch()
        assert all(permissions(EXPORTED / group / name) == permissions(new) for name in contents(new.parent))


def test_protected_folder_keeps_the_pages_of_an_earlier_release(monkeypatch):
    hand_over(in_group("meier", notes={"order": "7"}))
    layout.delivery_record(RESULTS).unlink()
    before = contents(EXPORTED / "meier")
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, *mode: Path(path).name != "meier" and access(path, *mode))
    assert not hand_over(in_group("meier")) and contents(EXPORTED / "meier") == before
    assert "write-protected" in hand_over(in_group("meier", "mrc"))[0]


def deliver_as_an_earlier_release(group):
    """Leave what 0.9.0 stored: the files in the group's folder, and their paths in the marker."""
    deliver(in_group(group)).write(MARKER)
    shutil.rmtree(layout.export_folder(RESULTS, "a", "m"))
    layout.delivery_record(RESULTS).unlink()
    layout.recipient(RESULTS, "a").unlink(missing_ok=True)


@pytest.mark.parametrize("history", ["listed", "withdrawn", "other format", "other variant"])
def test_first_run_after_an_upgrade_gives_a_result_of_lost_files_to_no_other_group(history):
    deliver_as_an_earlier_release("meier")
    shutil.rmtree("stack")
    if history == "withdrawn":
        (EXPORTED / "meier").rename(WITHDRAWN)
        MARKER.write_text(MARKER.read_text().replace("exported/meier", "withdrawn"))
    if history == "other variant":
        RESTORED.parent.copy(RESULTS / "restored/a/old")
        MARKER.unlink()
    config = in_group("rossi", "mrc" if history == "other format" else "tiff")
    for _ in range(2):
        (error,) = hand_over(config)
        assert contents(EXPORTED).keys() == {"rossi/index.html"}
    assert ("meier" in error) == (history != "withdrawn")
    Path(error.split()[-1]).unlink()
    assert not hand_over(config) and (EXPORTED / "rossi/a-m.html").exists()


@pytest.mark.parametrize("group", ["meier", None])
def test_upgrade_leaves_a_result_of_lost_files_with_its_group_or_gives_it_the_first(group):
    deliver_as_an_earlier_release(group)
    shutil.rmtree("stack")
    assert not hand_over(in_group("meier")) and contents(EXPORTED / "meier").keys() == FILES


def test_export_of_an_earlier_release_is_taken_over_untouched():
    deliver_as_an_earlier_release("meier")
    before = (EXPORTED / "meier/a-m.tif").stat()
    hand_over(in_group("meier"))
    assert read_export(MARKER).path.parent == layout.export_folder(RESULTS, "a", "m")
    hand_over(in_group("rossi"))
    assert os.path.samestat((EXPORTED / "rossi/a-m.tif").stat(), before) and not (EXPORTED / "meier").exists()


def test_columns_are_named_until_they_are_published():
    config = in_group("meier", notes={"invoice": "unpaid"})
    assert "'invoice'" in "".join(startup_notices(config, RESULTS))
    hand_over(config)
    assert not list(startup_notices(config, RESULTS))


def cleaner_of(config, orders=False):
    return StoreCleaner(config, Path(), orders)


def clean(config, orders=False):
    """Delete all that is offered; return these paths, and the notices."""
    cleaner = cleaner_of(config, orders)
    offered = [store.path for store in cleaner.stores() if not store.kept]
    return offered, "".join(cleaner.delete(offered))


def test_cleaning_offers_a_removed_order_and_frees_its_name():
    deliver(in_group("meier"))
    cleaner = cleaner_of(without_the_specimen())
    offered = [store.path for store in cleaner.stores() if not store.kept]
    assert {ACQUIRED, REGISTERED, RESTORED} <= set(offered)
    assert "kB) are no longer listed" in format_cleaning_plan(cleaner.stores())
    cleaner.delete(offered)
    assert not list(RESULTS.rglob("*.tif")) and not RESTORED.exists()

    shutil.rmtree("stack")
    direct_project.save(20, 21, 22)
    direct_project.run()
    assert len(direct_project.measured_slices()) == 3


@pytest.mark.parametrize("has_raw_data", [True, False])
def test_closing_an_order_leaves_nothing_but_the_files_of_the_user(has_raw_data):
    hand_over(in_group("meier"))
    own = [RESTORED.with_name(name) for name in ("notes.txt", "features.npz", "small.tif")]
    own[0].write_text("mine")
    np.savez(own[1], sizes=[1, 2])
    export_volume(RESTORED, own[2], bits=8)
    if not has_raw_data:
        shutil.rmtree("stack")
    assert not cleaner_of(in_group("meier"), orders=True).stores()
    stores = cleaner_of(without_the_specimen(), orders=True).stores()
    assert ("last copies" in format_cleaning_plan(stores)) != has_raw_data
    clean(without_the_specimen(), orders=True)
    left = {name for name in contents(RESULTS) if "import_weights" not in name and name != ".delivered.json"}
    assert left == {file.relative_to(RESULTS).as_posix() for file in own}


@pytest.mark.parametrize("orders", [False, True])
@pytest.mark.parametrize(("group", "format"), [("meier", "tiff"), (None, "ome-zarr")])
def test_cleaning_changes_nothing_until_it_deletes_what_it_has_listed(orders, group, format):
    hand_over(in_group(group, format))
    folder = layout.delivery_folder(RESULTS, group)
    export_volume(RESTORED, own := folder / "a-m-small.tif", bits=8)
    before = contents(RESULTS)
    cleaner_of(without_the_specimen(), orders).stores()
    assert contents(RESULTS) == before
    offered, _ = clean(without_the_specimen(), orders)
    assert layout.exported_path(RESULTS, "a-m", format, group) in offered
    assert not any(map(Path.exists, offered)) and list(folder.iterdir()) == [own]
    assert contents(WITHDRAWN).keys() == (set() if orders else {"a-m.html", "measured-a.csv"})


@pytest.mark.parametrize("orders", [False, True])
def test_cleaning_says_that_a_protected_folder_stays(orders, monkeypatch):
    hand_over(in_group("meier"))
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, *mode: Path(path).name != "meier" and access(path, *mode))
    plan = format_cleaning_plan(cleaner_of(without_the_specimen(), orders).stores())
    assert "a-m.tif: its folder is write-protected" in plan
    clean(without_the_specimen(), orders)
    assert contents(EXPORTED / "meier").keys() == FILES and not RESTORED.exists()


def test_closing_an_order_removes_the_shared_logs_that_name_it():
    deliver(in_group("meier"))
    naming = ["logs/short_jobs/1.log", ".snakemake/log/1.log", ".snakemake/slurm_logs/rule_plan/a_m/7.log"]
    logs = dict.fromkeys([*naming, "logs/my_rule.log"], "reading a/m") | {"logs/short_jobs/2.log": "ab/m"}
    for name, text in logs.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")
    record = JobRecord(Path())
    record.begin(origin := ConfigOrigin(["a.yaml"], {"check": False}))
    record.add([ScheduledJob("acquire", {"dataset": "a"}, [], "logs/acquire/a.log")])
    clean(without_the_specimen(), orders=True)
    assert [name for name in logs if not Path(name).exists()] == naming
    assert not list(Path(".snakemake").rglob("a_m"))
    assert not record.read() and record.origin()[0] == origin


def test_closing_finds_the_images_that_have_left_a_listed_folder():
    config = in_group("meier")
    files = [WITHDRAWN / f"a-m/restored-{image}.tif" for image in ("old", "new")]
    for image, file in zip(("old", "new"), files, strict=True):
        store = shutil.copytree(RESTORED, layout.restored_store(RESULTS, f"a#{image}", "m"))
        export_result(store, file, "tiff", Path("done"))
    shutil.rmtree(RESTORED.parents[1])
    shutil.rmtree(ACQUIRED)
    config = config.but(datasets={"a#new": config.datasets["a"].but(part_of="a")})
    assert set(files) & set(ClosedOrders(config, RESULTS).data({})) == {files[0]}


@pytest.mark.parametrize("is_one_kept", [False, True])
def test_closing_a_folder_of_unlike_images_forgets_its_group_with_the_last_image(is_one_kept):
    deliver(in_group("meier"))
    config = without_the_specimen()
    RESTORED.parents[1].copy(RESULTS / "restored/a#first")
    if is_one_kept:
        direct_project.add_labels()
    RESTORED.parents[1].rename(RESULTS / "restored/a#second")
    shutil.rmtree(ACQUIRED)
    clean(config, orders=True)
    assert layout.recipient(RESULTS, "a").exists() == is_one_kept


def test_cleaning_publishes_nothing_for_other_orders():
    hand_over(in_group("meier"))
    config = in_group("rossi", notes={"invoice": "unpaid"})
    (item,) = config.restorations
    config = config.but(datasets={"b": config.datasets["a"]}, restorations=(item.but(dataset="b"),))
    _, notices = clean(config.but(written=None, requests={}))
    assert not contents(EXPORTED) and "moved to" in notices
    assert "'invoice'" in "".join(startup_notices(config, RESULTS))


def test_cleaning_keeps_what_users_have_added_or_could_not_make_again():
    export = deliver(in_group("meier"))
    direct_project.add_labels()
    retouch(export.path)
    for orders in (False, True):
        kept = {store.path for store in cleaner_of(without_the_specimen(), orders).stores() if store.kept}
        assert {RESTORED, export.path} <= kept and ACQUIRED not in kept
    direct_project.file_of(4).unlink()
    stores = cleaner_of(without_the_specimen()).stores()
    assert all(store.kept for store in stores) and "kB are no longer in" in format_cleaning_plan(stores)


def test_cleaning_keeps_a_store_whose_metadata_are_damaged():
    deliver(in_group("meier"))
    metadata = RESTORED / "zarr.json"
    metadata.unlink()  # its backup may be a hard link
    metadata.write_text('{"attributes": {"my notes": ')
    for orders in (False, True):
        stores = cleaner_of(without_the_specimen(), orders).stores()
        assert RESTORED in {store.path for store in stores if store.kept}


def test_cleaning_tells_a_new_scan_under_an_old_name_from_a_file_that_was_only_touched():
    deliver(in_group("meier"))
    direct_project.save(4)
    assert not any(store.kept for store in cleaner_of(without_the_specimen()).stores())
    tifffile.imwrite(direct_project.file_of(4), direct_project.scan(20))
    assert all(store.kept for store in cleaner_of(without_the_specimen()).stores())


def test_cleaning_keeps_the_export_of_an_earlier_scan():
    earlier = shutil.copy(deliver(in_group("meier")).path, EXPORTED / "meier/a-m-earlier-1.tif")
    tifffile.imwrite(direct_project.file_of(4), direct_project.scan(20))
    direct_project.run()
    deliver(in_group("meier"))
    kept = [store.path for store in cleaner_of(without_the_specimen()).stores() if store.kept]
    assert WITHDRAWN / earlier.name in kept and all("-earlier-" in path.name for path in kept)


def test_cleaning_a_variant_of_an_earlier_release_leaves_the_measured_slices_of_the_other():
    deliver_as_an_earlier_release("meier")
    RESTORED.parent.copy(RESULTS / "restored/a/old")
    offered, _ = clean(in_group("meier"))
    assert layout.restored_store(RESULTS, "a", "old") in offered
    assert (EXPORTED / "meier/measured-a.tif").exists()


def test_cleaning_offers_the_exports_in_an_earlier_format():
    deliver(in_group("meier"))
    config = in_group("meier", "mrc")
    deliver(config)
    stores = StoreCleaner(config, Path()).stores()
    offered = {store.path for store in stores if store.kind == "unlisted" and not store.kept}
    assert offered == {WITHDRAWN / "a-m.tif", WITHDRAWN / "measured-a.tif"}
