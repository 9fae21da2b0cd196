"""A forced job loses its own work, and whatever its new voxels would not renew through their provenance."""

import shutil
from pathlib import Path

import pytest
from every_rule import RESTORED, configured, job, model, output, registered

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.models.backups import backup_folder
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.running.forcing import discard_forced, require_remakable
from emdiffuse.registration.stacks.saved_transforms import SavedTransforms
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.provenance import backup_path

pytestmark = pytest.mark.usefixtures("copied_project")

JOBS = [
    *("acquire a", "acquire iso", "acquire pairs", "keep_every thin", "degrade noisy"),
    *("register a", "register iso", "register thin", "register noisy", "register pairs", "split_pairs pairs"),
    *("import_weights m", "patches own", "train own", "decide a/linear", "calibrate a/m", "plan a/m"),
    *(f"{rule} {name}" for name in ("thin/m", "a/m", "a/n") for rule in ("restore", "stitch", "pyramid")),
    *("export_result a/m", "baselines thin", "baselines pairs", "evaluate thin/m", "check thin/with-n"),
    "report",
]


def discarded(*forced, remote=None):
    """Force some jobs, and return those that have lost an output. The `remote` dataset is named by a URL."""
    config = configured()
    if remote:
        dataset = config.datasets[remote].but(source="https://example.invalid/a.zarr")
        config = config.but(datasets=config.datasets | {remote: dataset})
    assert discard_forced([job(name) for name in forced], list_jobs(config, Path())) == []
    lost = {name for name in JOBS if not all(Path(file).exists() for file in job(name).outputs)}
    return lost | {
        f"pyramid {name}" for name in RESTORED if layout.successor(output(f"pyramid {name}").parent).exists()
    }


def plan_of(name):
    return read_plan(output(f"plan {name}"))


def restoration(name):
    return {f"restore {name}", f"stitch {name}", f"pyramid {name}"}


def has_voxels(name):
    return (plan_of(name).finest_level / "c").exists()


def test_forced_jobs_discard_only_their_own_records():
    assert discarded("decide a/linear", "plan a/m", "export_result a/m", "report") == set()
    forced = {"acquire a", "keep_every thin", "register noisy", "split_pairs pairs", "patches own"}
    forced |= {"calibrate a/m", "baselines thin", "evaluate thin/m", "check thin/with-n"}
    assert discarded(*forced) == forced
    assert not backup_path(output("evaluate thin/m")).exists()


def test_forced_part_discards_the_store_and_the_work_of_its_job():
    works = [RESULTS / "acquired/.a.ome.zarr.acquiring", RESULTS / "registered/.iso.ome.zarr.aligning"]
    other = RESULTS / "registered/.a.ome.zarr.aligning"
    for folder in (*works, other):
        folder.mkdir()
    (RESULTS / "acquired/.a.ome.zarr.lock").touch()  # a file is no work
    assert discarded("convert a", "motion iso") == {"acquire a", "register iso"}
    assert not any(Path(file).exists() for file in job("register iso").outputs)
    assert other.exists() and not any(folder.exists() for folder in works)


def test_forced_models_cannot_come_back_from_their_backups():
    for _ in range(2):
        assert discarded("train own", "import_weights m") == {"train own"}
    assert not backup_folder(model("own")).exists()
    assert not backup_folder(model("m")).exists()


def test_later_stages_of_a_restoration_keep_its_voxels():
    assert discarded("pyramid thin/m", "stitch a/n") == {"pyramid thin/m", "stitch a/n", "pyramid a/n"}
    assert has_voxels("thin/m") and has_voxels("a/n")


def test_forced_restoration_discards_all_that_was_made_from_its_voxels():
    later = {"calibrate a/m", "evaluate thin/m", *restoration("a/m")}
    assert discarded("restore thin/m") == restoration("thin/m") | later
    assert [has_voxels(name) for name in ("thin/m", "a/m", "a/n")] == [False, False, True]
    assert output("pyramid thin/m").exists() and not Manifest(output("pyramid thin/m").parent).missing()


def test_work_that_has_not_begun_can_be_forced():
    shutil.rmtree(output("plan a/n").parent)
    assert discarded("restore a/n") == restoration("a/n")


MADE_FROM_ISO = {
    *("acquire iso", "keep_every thin", "degrade noisy", "register iso", "register thin", "register noisy"),
    *("patches own", "train own", "calibrate a/m", "baselines thin", "evaluate thin/m", "check thin/with-n"),
    *restoration("thin/m"),
    *restoration("a/m"),
}


@pytest.mark.parametrize(("rule", "is_deleted"), [("acquire", False), ("convert", True)])
def test_forced_download_discards_all_that_was_made_from_it(rule, is_deleted):
    if is_deleted:
        shutil.rmtree(layout.acquired_store(RESULTS, "iso"))
    assert discarded(f"{rule} iso", remote="iso") == MADE_FROM_ISO
    assert not output("register thin").exists() and not backup_folder(model("own")).exists()


def test_two_forced_restorations_discard_the_readers_of_both():
    assert "evaluate thin/m" in discarded("restore a/n", "restore thin/m")
    assert not has_voxels("a/n") and not has_voxels("a/m")


@pytest.mark.parametrize("store", [registered("a"), layout.restored_store(RESULTS, "a", "n")])
def test_additions_keep_only_the_transforms_of_their_own_dataset(store):
    (store / "points.csv").touch()
    assert discarded("register a") == {"register a"}, "there are no transforms to keep"
    transforms = [SavedTransforms(layout.alignment_quality(RESULTS, name)).path for name in ("a", "iso")]
    for file in transforms:
        file.touch()
    notices = discard_forced(
        [job("align a"), job("register a"), job("register iso")], list_jobs(configured(), Path())
    )
    assert [notice.partition(";")[0] for notice in notices] == [
        f"a: its transforms are kept for {store / 'points.csv'}"
    ]
    assert [file.exists() for file in transforms] == [True, False]


def test_forcing_is_refused_for_every_store_whose_raw_data_are_gone():
    config = configured()
    refused = ["keep_every thin", "degrade noisy", "align iso", "patches own", "train own", "stitch thin/m"]
    for folder in ("acquired", "registered"):
        for name in ("iso", "thin", "noisy"):
            (RESULTS / folder / f"{name}.ome.zarr/zarr.json").unlink()
    output("patches own").unlink()
    Path("iso.tif").write_bytes(Path("iso.tif").read_bytes() + b"changed, but whole")
    require_remakable([job(name) for name in refused], list_jobs(config, Path()))

    Path("iso.tif").unlink()
    require_remakable([job("evaluate thin/m"), job("restore a/n")], list_jobs(config, Path()))
    for name in refused:
        with pytest.raises(StoreError, match="cannot be made again"):
            require_remakable([job("report"), job(name)], list_jobs(config, Path()))
