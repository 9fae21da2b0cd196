"""The folders that are handed over hold what the configuration lists, and nothing is destroyed for that."""

import shutil
from pathlib import Path

import direct_project
import numpy as np
import pytest
import tifffile
from direct_project import ACQUIRED, REGISTERED, RESTORED, configured, deliver

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.evaluation.report.write import write_report
from emdiffuse.project.delivery import arrange_exports
from emdiffuse.project.jobs.findings import lost_export
from emdiffuse.project.running.data.cleaning import StoreCleaner, format_cleaning_plan
from emdiffuse.writers.export import export_volume

pytestmark = pytest.mark.usefixtures("finished_project")

EXPORTED = layout.delivery_folder(RESULTS)
WITHDRAWN = layout.withdrawn_folder(RESULTS)
MARKER = layout.export_marker(RESULTS, "a", "m")


def in_group(group, format="tiff", **keys):
    return configured(group=group, **keys).but(export=format)


def without_the_specimen():
    config = in_group("meier")
    return config.but(datasets={"b": config.datasets["a"].but(source="other")}, restorations=(), written=None)


def hand_over(config):
    deliver(config)
    write_report(config, RESULTS, Path("experiments"), layout.report(RESULTS))


def contents(folder):
    files = (file for file in folder.rglob("*") if file.is_file())
    return {file.relative_to(folder).as_posix(): file.read_bytes() for file in files}


def test_folder_holds_the_files_and_links_to_them():
    hand_over(in_group("AG Müller", notes={"Genotype": "<i>wt</i>"}))
    files = contents(EXPORTED / "AG Müller")
    assert files.keys() == {"index.html", "a-m.html", "a-m.tif", "measured-a.tif", "measured-a.csv"}
    for page in (files["index.html"].decode(), files["a-m.html"].decode()):
        assert all(f'href="{name}"' in page for name in ("a-m.tif", "measured-a.tif", "measured-a.csv"))
        assert "&lt;i&gt;wt" in page and "is an estimate" in page
    assert "slices 0, 2, 4, 6, 8 and 10 " in files["a-m.html"].decode()
    assert not [name for name, content in files.items() if b"results/" in content or b"stack/" in content]


def test_files_follow_their_specimen_and_those_of_the_user_stay():
    hand_over(in_group("meier"))
    before = contents(EXPORTED / "meier")
    (EXPORTED / "meier/letter.txt").write_text("Dear colleagues")
    export_volume(RESTORED, EXPORTED / "meier/a-m-small.tif", bits=8)
    arrange_exports(in_group("rossi"), RESULTS)
    assert contents(EXPORTED / "meier").keys() == {"letter.txt", "a-m-small.tif"}
    assert contents(EXPORTED / "rossi") == {name: before[name] for name in before if name != "index.html"}
    assert lost_export(MARKER) is None and not arrange_exports(in_group("rossi"), RESULTS)


@pytest.mark.parametrize("change", [without_the_specimen, lambda: in_group("meier", "mrc"), configured])
def test_unlisted_export_is_withdrawn_and_returns(change):
    hand_over(in_group("meier"))
    (EXPORTED / "meier/a-m.tif").write_bytes(b"edited")
    before = contents(EXPORTED / "meier")
    arrange_exports(change(), RESULTS)
    assert not contents(EXPORTED) and contents(WITHDRAWN) == before
    arrange_exports(in_group("meier"), RESULTS)
    assert contents(EXPORTED / "meier") | contents(WITHDRAWN) == before
    assert contents(WITHDRAWN).keys() == {"index.html"}


def test_measured_slices_stay_for_the_remaining_variant():
    config = in_group(None)
    export = deliver(config)
    other = layout.export_marker(RESULTS, "a", "gentle")
    other.parent.mkdir()
    export._replace(path=shutil.copy(export.path, EXPORTED / "a-gentle.tif")).write(other)
    arrange_exports(config, RESULTS)
    assert contents(EXPORTED).keys() == {"a-m.tif", "measured-a.tif"}
    assert contents(WITHDRAWN).keys() == {"a-gentle.tif"}


def test_exports_are_recognised_without_their_record():
    export = deliver(in_group(None))
    shutil.copy(export.path, EXPORTED / "a-m-earlier-1.tif")
    MARKER.unlink()
    assert arrange_exports(in_group(None), RESULTS) == [WITHDRAWN / "a-m-earlier-1.tif"]
    arrange_exports(without_the_specimen(), RESULTS)
    assert not contents(EXPORTED) and len(contents(WITHDRAWN)) == 3


def test_cleaning_offers_a_removed_order_and_frees_its_name():
    export = deliver(in_group("meier"))
    cleaner = StoreCleaner(without_the_specimen(), Path())
    offered = [store.path for store in cleaner.stores() if not store.kept]
    assert set(offered) == {ACQUIRED, REGISTERED, RESTORED, *export.files}
    assert "kB) are no longer listed" in format_cleaning_plan(cleaner.stores())
    cleaner.delete(offered)
    assert not any(path.exists() for path in offered) and not contents(EXPORTED)

    shutil.rmtree("stack")
    direct_project.save(20, 21, 22)
    direct_project.run()
    assert len(direct_project.measured_slices()) == 3


def test_cleaning_keeps_what_users_have_added_or_could_not_make_again():
    export = deliver(in_group("meier"))
    direct_project.add_labels()
    with tifffile.TiffFile(export.path) as file:
        offset = file.pages.first.dataoffsets[0]
    np.memmap(export.path, mode="r+")[offset] += 1
    kept = {store.path for store in StoreCleaner(without_the_specimen(), Path()).stores() if store.kept}
    assert kept == {RESTORED, export.path}
    direct_project.file_of(4).unlink()
    stores = StoreCleaner(without_the_specimen(), Path()).stores()
    assert all(store.kept for store in stores) and "kB are no longer in" in format_cleaning_plan(stores)


def test_cleaning_tells_a_new_scan_under_an_old_name_from_a_file_that_was_only_touched():
    deliver(in_group("meier"))
    direct_project.save(4)
    assert not any(store.kept for store in StoreCleaner(without_the_specimen(), Path()).stores())
    tifffile.imwrite(direct_project.file_of(4), direct_project.scan(20))
    assert all(store.kept for store in StoreCleaner(without_the_specimen(), Path()).stores())


def test_cleaning_keeps_the_export_of_an_earlier_scan():
    earlier = shutil.copy(deliver(in_group("meier")).path, EXPORTED / "meier/a-m-earlier-1.tif")
    tifffile.imwrite(direct_project.file_of(4), direct_project.scan(20))
    direct_project.run()
    deliver(in_group("meier"))
    kept = [store.path for store in StoreCleaner(without_the_specimen(), Path()).stores() if store.kept]
    assert kept == [WITHDRAWN / earlier.name]


def test_cleaning_offers_the_exports_in_an_earlier_format():
    deliver(in_group("meier"))
    config = in_group("meier", "mrc")
    deliver(config)
    stores = StoreCleaner(config, Path()).stores()
    offered = {store.path for store in stores if store.kind == "unlisted" and not store.kept}
    assert offered == {WITHDRAWN / "a-m.tif", WITHDRAWN / "measured-a.tif"}
