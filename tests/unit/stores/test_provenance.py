"""The chain of hashes: it depends on every setting that can change a voxel, and nothing else."""

import json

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
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import (
    Provenance,
    SourceFile,
    raw_provenance,
    read_provenance,
    remove_with_backup,
    reuse_if_current,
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
        "scan_noise": ScanNoise(), "denoiser": "emdiffuse-n@1",
    },
    Network: {
        "options": {"width": 8},
        "architecture": "unet", "channels": 16, "multipliers": (1, 2), "blocks": 1, "dropout": 0.5,
        "checkpointing": True, "mean": MeanNetwork(), "reverse_process": True,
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
        "name": "ddim", "steps": 3, "samples": 3, "texture": 0.5, "sharpen": 0.5, "ensemble": 8, "seed": 1,
        "empty": "restore", "even": True, "consistent": False, "hide_annotations": True,
        "smooth_uncertainty": True, "denoise_first": True,
    },
    "tiling": {"tile": 112, "halo": 9, "blend": 10, "block": [2, 1, 1], "width": 112},
}  # fmt: skip
"""Another value of every key of how a volume is restored."""
MEAN = {"sharpen", "ensemble"}
"""Keys of the posterior mean alone; the others are tried where samples are drawn."""
WAYS = [(part, key) for part, of in (("sampler", Sampler), ("tiling", Tiling)) for key in of.model_fields]
WAYS.remove(("sampler", "strength"))  # for images: `workflow/test_every_key.py` changes it
WAYS.remove(("sampler", "neighbours"))  # for images too
WAYS.remove(("sampler", "uncertainty"))  # needs a variance head: see `restoration/test_variance_head.py`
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


def test_edited_provenance_is_refused():
    content = stage_provenance("acquire", "a", {"size": 1}).model_dump(mode="json")
    assert Provenance.model_validate(content).hash == content["hash"]
    with pytest.raises(ValidationError, match="edited"):
        Provenance.model_validate({**content, "settings": {"size": 2}})


def test_kept_metadata_are_restored_only_if_current(tmp_path):
    made, other = (stage_provenance("acquire", "a", {"size": size}) for size in (1, 2))
    assert not reuse_if_current(tmp_path, lambda: pytest.fail("nothing is there to be compared with"))
    metadata = {"node_type": "group", "attributes": {"emdiffuse": {"made": made.model_dump(mode="json")}}}
    write_with_backup(tmp_path / "zarr.json", metadata)
    (tmp_path / "zarr.json").unlink()  # as Snakemake does before a job
    assert not reuse_if_current(tmp_path, lambda: other) and not (tmp_path / "zarr.json").exists()
    assert reuse_if_current(tmp_path, lambda: made)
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
