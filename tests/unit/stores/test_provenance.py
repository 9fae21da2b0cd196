"""The chain of hashes: it depends on every setting that can change a voxel, and nothing else."""

import hashlib
import json
import logging
from pathlib import Path

import numpy as np
import pytest
from helpers import raw_file, write_volume
from pydantic import ValidationError
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import Augmentation, Model, Network, Restoration, Sampler, Tiling, Training
from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.config.models import MeanNetwork
from emdiffuse.config.settings import Section, added_field, parse
from emdiffuse.restoration.planning.planner import chain_from_settings, draft_plan
from emdiffuse.runtime.errors import ReplacedError, StoreError
from emdiffuse.stores.provenance import (
    SourceFile,
    backup_path,
    digest,
    discard_provenance,
    metadata_file,
    raw_file_provenance,
    raw_provenance,
    read_provenance,
    remove_with_backup,
    restore_from_backup,
    reusable_store,
    reuse_if_current,
    sources_as_json,
    stage_provenance,
    write_with_backup,
)
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.provenance import training_provenance

OTHER = {
    Training: {
        "steps": 7, "extra_steps": (5,), "minutes": 3.0, "patience": 2, "batch": 2, "accumulate": 2,
        "learning_rate": 2e-3, "warmup": 3, "weight_decay": 0.5, "ema": 0.5,
        "loss": "difficulty", "feed": "device",
        "mean_share": 0.25, "uncertainty_share": 0.5,
        "validate_every": 3, "checkpoint_minutes": 1.0, "precision": "float32", "seed": 9,
        "init_from": None, "blind_spot": (0, 1),
        "optimizer": "muon",
    },
    Augmentation: {
        "disturbances": True, "gain": 0.1, "inversion": 0.5, "transposition": False,
        "blur": 0.5, "noise": 0.1, "contrast": 0.1, "brightness_jump": 0.1,
        "scan_noise": ScanNoise(), "denoiser": "emdiffuse-n@10",
    },
    Network: {
        "options": {"width": 8},
        "architecture": "unet", "channels": 16, "multipliers": (1, 2), "blocks": 1, "dropout": 0.5,
        "checkpointing": True, "mean": MeanNetwork(), "reverse_process": True, "detail_channels": 8,
    },
}  # fmt: skip
"""Another value of every key of a training."""
NO_WEIGHT = {"checkpoint_minutes", "accumulate", "feed", "precision", "checkpointing", "init_from"}
"""These change weights only by rounding, if at all; a starting model is identified by its content."""
PATCHES = stage_provenance("patches", "", {})
KEYS = [(section, key) for section in OTHER for key in section.model_fields]


@pytest.mark.parametrize(("section", "key"), KEYS, ids=[f"{s.__name__}.{key}" for s, key in KEYS])
def test_training_hash_depends_on_every_key_that_affects_weights(section, key):
    model = Model(task="vemdiffuse-i", datasets=("a",), factor=3)
    place = section.__name__.lower()
    assert key in OTHER[section], f"give `{place}.{key}` another value here"
    changed = getattr(model, place).model_copy(update={key: OTHER[section][key]})
    links = [training_provenance(m, "m", PATCHES) for m in (model, model.model_copy(update={place: changed}))]
    assert (links[0].hash != links[1].hash) == (key not in NO_WEIGHT)


OTHER_WAYS = {
    "sampler": {
        "name": "ddim", "steps": 3, "samples": 3, "texture": 0.5, "sharpen": 0.5, "seed": 1,
        "empty": "restore", "even": True, "consistent": False, "hide_annotations": True,
        "smooth_uncertainty": True, "denoise_first": True,
    },
    "tiling": {"tile": 112, "halo": 9, "blend": 10, "block": [2, 1, 1], "width": 112},
}  # fmt: skip
"""Another value of every key of how a volume is restored."""
MEAN = {"sharpen"}
"""Keys of the posterior mean alone; the others are tried where samples are drawn."""
WAYS = [(part, key) for part, of in (("sampler", Sampler), ("tiling", Tiling)) for key in of.model_fields]
WAYS.remove(("sampler", "strength"))  # for images: `workflow/test_every_key.py` changes it
WAYS.remove(("sampler", "neighbours"))  # for images too
WAYS.remove(("sampler", "uncertainty"))  # needs a variance head: see `restoration/test_variance_head.py`
WAYS.remove(("sampler", "ensemble"))  # removed
WAYS.remove(("tiling", "fit"))  # chooses the other keys


@pytest.fixture(scope="module")
def thick(specimen, tmp_path_factory):
    place = tmp_path_factory.mktemp("thick") / "a.ome.zarr"
    write_volume(place, specimen[:13:6, :64, :64], (60, 10, 10), thickness=1.0)
    return open_volume(place)


@pytest.mark.parametrize(("part", "key"), WAYS, ids=[".".join(way) for way in WAYS])
def test_restoration_hash_depends_on_every_sampler_and_tiling_key(thick, small_model, part, key):
    assert key in OTHER_WAYS[part], f"give `{part}.{key}` another value here"
    known = {"sampler": {} if key in MEAN else {"steps": 2, "samples": 2}, "tiling": {"tile": 96, "halo": 8}}
    other = {**known, part: {**known[part], key: OTHER_WAYS[part][key]}}
    entries = [parse(Restoration, {"dataset": "a", "model": "m", **variant}) for variant in (known, other)]
    plans = [draft_plan(thick, chain_from_settings(thick, small_model, entry), entry) for entry in entries]
    assert plans[0].facts.made.hash != plans[1].facts.made.hash


def test_hash_depends_on_content_and_order_but_not_on_names_or_paths():
    one, two = (SourceFile.model_validate(raw_file(name)) for name in ("s/0", "s/1"))
    moved = [file.model_copy(update={"path": f"archive/{file.path}"}) for file in (one, two)]
    swapped = [a.model_copy(update={"sha256": b.sha256}) for a, b in ((one, two), (two, one))]
    assert raw_provenance([one, two]).hash == raw_provenance(moved).hash != raw_provenance(swapped).hash
    links = [
        stage_provenance("acquire", name, {"size": size}, raw_provenance([one]))
        for name, size in (("a", 1), ("b", 1), ("a", 2))
    ]
    assert links[0].hash == links[1].hash != links[2].hash
    assert len({stage_provenance("train", "", {}, link).hash for link in links}) == 2


def test_stored_hashes_follow_from_sorted_json():
    assert digest({"b": 1, "a": [2]}, None) == hashlib.sha256(b'[{"a": [2], "b": 1}, null]').hexdigest()[:32]
    assert digest(Tiling()) == digest(json.loads(Tiling().model_dump_json()))


def test_raw_files_are_identified_by_their_names_below_their_common_folder():
    def provenance(*paths):
        return raw_provenance(
            [SourceFile(path=str(path), sha256=f"{n}" * 64) for n, path in enumerate(paths)]
        )

    assert provenance("scans/a.tif").settings == {"sha256": "0" * 64}
    pair = provenance("scans/noisy/a.tif", "scans/clean/b.tif")
    assert pair.settings == {"sha256": digest([["noisy/a.tif", "0" * 64], ["clean/b.tif", "1" * 64]])}
    assert provenance(Path.cwd() / "scans/noisy/a.tif", "scans/clean/b.tif") == pair
    assert (pair.name, provenance().name) == ("a.tif and 1 more", "nothing")


@pytest.mark.parametrize(
    ("first", "second", "overlap"),
    [
        ({}, {}, True),
        ({}, raw_file("other"), False),
        ({"pages": (0, 1)}, {}, True),
        ({"pages": (0, 1)}, {"pages": (1, 2)}, True),
        ({"pages": (0, 1)}, {"pages": (2, 3)}, False),
        ({"crop": {"z": (0, 4)}}, {"crop": {"z": (3, 8)}}, True),
        ({"crop": {"z": (0, 4)}}, {"crop": {"z": (4, 8)}}, False),
    ],
)
def test_sources_overlap_unless_their_content_pages_or_crops_differ(first, second, overlap):
    one, other = (SourceFile.model_validate(raw_file("a") | fields) for fields in (first, second))
    assert one.overlaps(other) is other.overlaps(one) is overlap


@pytest.mark.parametrize(("key", "least"), [("bytes", 0), ("kept_every", 2), ("piece_bytes", 1)])
def test_source_records_only_the_numbers_that_it_has(key, least):
    assert sources_as_json([SourceFile(**raw_file("a"), **{key: least})]) == [raw_file("a") | {key: least}]
    with pytest.raises(ValidationError):
        SourceFile(**raw_file("a"), **{key: least - 1})


def test_chain_is_described_with_one_indented_line_for_each_stage():
    raw = stage_provenance("raw", "a.tif", {"fits": "x" * 60, "long": "y" * 61})
    acquired = stage_provenance("acquire", "a", {"size": [1, None]}, raw)
    model = stage_provenance("model", "m", {})
    restored = stage_provenance("restore", "a by m", {}, acquired, model)
    assert restored.describe().splitlines() == [
        f"{restored.hash[:12]}  restore a by m",
        f"    {acquired.hash[:12]}  acquire a  (size [1, null])",
        f"        {raw.hash[:12]}  raw a.tif  (fits {'x' * 60}, long {'y' * 57}...)",
        f"    {model.hash[:12]}  model m",
    ]


def test_restored_record_takes_the_present_names(tmp_path):
    file = tmp_path / "check.json"
    made, renamed = (stage_provenance("check", name, {}) for name in "ab")
    assert restore_from_backup(file, made) is None
    write_with_backup(file, {"made": made.model_dump(mode="json"), "dataset": "a", "score": 3})
    written = file.stat().st_ino
    assert restore_from_backup(file, made, dataset="a")["score"] == 3 and file.stat().st_ino == written
    for provenance, dataset in ((made, "b"), (renamed, "b")):
        expected = {"made": provenance.model_dump(mode="json"), "dataset": dataset, "score": 3}
        assert restore_from_backup(file, provenance, dataset=dataset) == expected
        assert [json.loads(each.read_bytes()) for each in (file, backup_path(file))] == [expected] * 2


def test_discarded_store_keeps_the_attributes_of_users_but_is_not_reused(tmp_path):
    file = tmp_path / "zarr.json"
    made = stage_provenance("acquire", "a", {})
    ours = {"node_type": "group", "attributes": {"emdiffuse": {"made": made.model_dump(mode="json")}}}
    discard_provenance(file)
    assert not list(tmp_path.iterdir())
    (tmp_path / ".added.json").write_text(json.dumps({"attributes": {"note": "mine"}}), encoding="utf-8")
    write_with_backup(file, ours)
    assert sorted(path.name for path in tmp_path.iterdir()) == [".zarr.json.kept", "zarr.json"]
    assert reusable_store(tmp_path) == tmp_path and metadata_file(tmp_path) == file

    for _ in range(2):
        discard_provenance(file)
    assert reusable_store(tmp_path) is None and not reuse_if_current(tmp_path, lambda: made)
    assert metadata_file(tmp_path) == backup_path(file)
    write_with_backup(file, ours)
    assert json.loads(file.read_bytes())["attributes"] == ours["attributes"] | {"note": "mine"}


def test_backup_has_the_permissions_of_its_file(tmp_path):
    file = tmp_path / "plan.json"
    write_with_backup(file, {"a": 1})
    file.chmod(0o600)
    write_with_backup(file, {"a": 2})
    assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()] == [0o600, 0o600]


def test_nothing_is_written_once_the_check_fails(tmp_path):
    file = tmp_path / "a.json"

    def fail_after_the_backup():
        if backup_path(file).exists():
            raise ReplacedError(file)

    with pytest.raises(ZeroDivisionError):
        write_with_backup(file, {}, check=lambda: 1 / 0)
    assert not list(tmp_path.iterdir())
    with pytest.raises(ReplacedError):
        write_with_backup(file, {}, check=fail_after_the_backup)
    assert not file.exists()


def test_provenance_is_read_back_unless_it_was_edited(tmp_path):
    raw = tmp_path / "a.tif"
    raw.write_bytes(b"pixels")
    made = stage_provenance("acquire", "a", {"size": 1}, raw_file_provenance(raw))
    assert made.inputs[0].settings == {"sha256": hashlib.sha256(b"pixels").hexdigest()}
    content = made.model_dump(mode="json")
    write_with_backup(tmp_path / "plan.json", {"made": content})
    assert read_provenance(tmp_path) == made
    write_with_backup(tmp_path / "plan.json", {"made": content | {"settings": {"size": 2}}})
    with pytest.raises(StoreError, match=r"plan\.json: .*edited"):
        read_provenance(tmp_path)


def test_kept_metadata_are_restored_only_if_current(tmp_path, caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    made, other = (stage_provenance("acquire", "a", {"size": size}) for size in (1, 2))
    assert not reuse_if_current(tmp_path, lambda: pytest.fail("nothing is there to be compared with"))
    metadata = {"node_type": "group", "attributes": {"emdiffuse": {"made": made.model_dump(mode="json")}}}
    write_with_backup(tmp_path / "zarr.json", metadata)
    (tmp_path / "zarr.json").unlink()  # as Snakemake does before a job
    assert not reuse_if_current(tmp_path, lambda: other) and not (tmp_path / "zarr.json").exists()
    assert reuse_if_current(tmp_path, lambda: made)
    assert [message.rpartition("; ")[2] for message in caplog.messages] == ["recomputing it", "nothing to do"]
    assert json.loads((tmp_path / "zarr.json").read_text()) == metadata
    remove_with_backup(tmp_path / "zarr.json")
    assert not reuse_if_current(tmp_path, lambda: made)


def test_provenance_command_prints_the_chain_or_refuses(tmp_path):
    store = write_volume(tmp_path / "a.ome.zarr", np.zeros((2, 8, 8), np.uint8), (1, 1, 1))
    ran = CliRunner().invoke(app, ["provenance", str(store)])
    assert ran.exit_code == 0 and open_volume(store).made.hash[:12] in ran.output
    (tmp_path / "b.json").write_text("{}")
    with pytest.raises(StoreError, match=r"b\.json: .*provenance"):
        read_provenance(tmp_path / "b.json")
    with pytest.raises(StoreError, match=r"none: .*read"):
        read_provenance(tmp_path / "none")


def test_added_key_is_neither_written_nor_hashed_until_used():
    class Sizes(Section):
        edge: int = added_field(3, ge=1)

    class Wider(Tiling):
        margin: int = added_field(0, ge=0)
        sizes: Sizes = added_field(Sizes())

    before, same, other = Tiling(), Wider(margin=0), Wider(sizes={"edge": 4})
    assert same.canonical() == before.canonical()
    assert stage_provenance("plan", "", same).hash == stage_provenance("plan", "", before).hash
    assert other.canonical() != before.canonical()
    assert parse(Wider, other.canonical()) == other
