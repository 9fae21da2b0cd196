"""The single steps in which a result is prepared for a new plan; `test_renewal` runs them together."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from made_up_plans import MODEL, plan_for, record_calls, tissue, volume_of, with_stores

from emdiffuse.restoration.planning import plan as plans
from emdiffuse.restoration.planning import renewal
from emdiffuse.stores.digests import Digests

VOLUME = volume_of(tissue(3, 6, 8))


def digests(values, depth=64):
    return Digests(depth=depth, values=tuple(values), settings={})


@pytest.fixture
def replacement(tmp_path, monkeypatch):
    """Return a function that tells what would replace an earlier result, or None if that is resumed."""

    def renew(earlier="ab", has_hash=False, moved=False, displaced=False, lost_sources=False):
        array = SimpleNamespace(path=None, require_whole=Mock())
        facts = SimpleNamespace(sources=(), slices_moved=moved)
        volume = SimpleNamespace(array=array, facts=facts, voxel_size=(40, 10, 10), translation=(1, 2, 3))
        footprint = SimpleNamespace(placement=True, displacement=lambda other: displaced)
        results = {
            "slab_digests": digests("ac"),
            "matches_plan": has_hash,
            "has_lost_sources": lost_sources,
            "_revise_digests": None,
            "_nodes_of": ["nodes"],
        }
        for name, result in results.items():
            record_calls(monkeypatch, renewal, name, result)
        monkeypatch.setattr(renewal, "read_digests", lambda path: path and earlier and digests(earlier))
        monkeypatch.setattr(renewal, "first_damaged_shard", lambda array, decode=None: f"decode: {decode}")
        monkeypatch.setattr(
            renewal, "Footprint", Mock(of_folder=lambda _: footprint, from_metadata=lambda *_: "new")
        )
        prepare = Mock(side_effect=InterruptedError)
        monkeypatch.setattr(renewal, "prepare_replacement", prepare)
        try:
            renewal.renew_store(with_stores(plan_for(VOLUME), tmp_path), volume)
        except InterruptedError:
            return prepare.call_args.args[1]
        array.require_whole.assert_called_once()
        return None

    return renew


def test_earlier_result_is_checked_against_all_that_is_known_of_its_successor(replacement):
    successor = replacement()
    assert (successor.is_folder, successor.is_intermediate) == (True, True)
    assert [str(path) for path in successor.inputs] == ["a.ome.zarr", "m"]
    assert (successor.nodes, successor.tissue) == (["nodes"], "new")
    assert successor.grid == renewal.ImageGrid((9, 6, 8), (10, 10, 10), (1, 2, 3))
    assert successor.has_tissue_of.func is renewal._has_tissue_of


@pytest.mark.parametrize(
    ("earlier", "lost", "decodes"), [("xy", True, True), ("ab", True, False), ("xy", False, False)]
)
def test_input_is_decoded_only_if_the_result_may_be_the_last_copy(earlier, lost, decodes, replacement):
    assert replacement(earlier, lost_sources=lost).loss == f"decode: {decodes}"


@pytest.mark.parametrize(
    ("earlier", "moved", "displaced", "is_resumed"),
    [
        (None, True, True, False),
        ("ab", True, True, True),
        (None, False, True, True),
        (None, True, False, True),
    ],
)
def test_result_with_the_same_hash_is_resumed_unless_its_tissue_moved(
    earlier, moved, displaced, is_resumed, replacement
):
    assert (replacement(earlier, has_hash=True, moved=moved, displaced=displaced) is None) == is_resumed


@pytest.mark.parametrize(("same_raw_data", "same_tissue"), [(True, False), (False, True), (False, False)])
def test_result_has_the_tissue_of_its_raw_data(same_raw_data, same_tissue, tmp_path, monkeypatch):
    record_calls(monkeypatch, renewal, "read_provenance", VOLUME.made if same_raw_data else MODEL)
    record_calls(monkeypatch, renewal, "has_tissue_of", same_tissue)
    assert renewal._has_tissue_of(VOLUME, tmp_path) == (same_raw_data or same_tissue)


@pytest.mark.parametrize(("empty", "layer"), [("restore", []), ("mark", ["empty", "empty/0"])])
def test_manifest_lists_each_level_and_any_layer_of_empty_regions(empty, layer, monkeypatch):
    record_calls(monkeypatch, plans, "open_volume", VOLUME)
    record_calls(monkeypatch, renewal, "level_scales", [(1, 1, 1), (2, 2, 2)])
    nodes = renewal._nodes_of(plan_for(VOLUME, sampler={"empty": empty}))
    assert nodes == ["restored", "restored/0", "restored/1", *layer]


def test_slabs_of_another_depth_are_never_unchanged():
    assert renewal._unchanged_slabs(digests("abc"), digests("axcd")) == {0, 2}
    assert renewal._unchanged_slabs(digests("abc", depth=32), digests("abc")) == set()


def test_only_work_folders_are_removed(tmp_path):
    plan = plan_for(VOLUME, folder=tmp_path)
    for name in (
        ".work-0123456789ab/summaries/0",
        ".work-0123456789ab/summaries/1",
        ".work-mine",
        plan.work.name + "/strips",
    ):
        (tmp_path / name).mkdir(parents=True)
    renewal._renew_work_folder(plan, "0123456789abcdef", {1, 2})
    assert set(tmp_path.rglob("*")) == {
        tmp_path / ".work-mine",
        plan.work,
        plan.summaries,
        plan.summaries / "1",
    }
