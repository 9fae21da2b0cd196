"""The transforms of slices map positions in both directions, and survive packing and their JSON file."""

import json
from dataclasses import replace

import numpy as np
import pytest

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores import transforms
from emdiffuse.stores.array import Array
from emdiffuse.stores.transforms import SliceTransforms, parse_transforms, rigid_matrix, unpack_transforms

SIZE = (9, 13)
SHAPE = (2, *SIZE)
STILL = SliceTransforms.unmoved(2, SIZE)
BENDS = np.random.default_rng(0).integers(-8, 9, (2, 2, 3, 4)).astype(np.float32) / 16
"""Meshes with a node at every fourth pixel."""
BENT = SliceTransforms(
    SIZE, np.array([np.eye(3), [[1.1, 0.2, 3], [-0.3, 0.9, -5], [0, 0, 1]]]), BENDS, (1, 0)
)
NODES = 4.0 * np.indices((3, 4))


def shifted(x, y):
    return replace(STILL, matrices=np.stack([np.eye(3), rigid_matrix(SIZE, (x, y))]))


def assert_same(actual, expected):
    assert (actual.size, actual.order) == (expected.size, expected.order)
    np.testing.assert_allclose(actual.matrices, expected.matrices, atol=1e-12)
    np.testing.assert_allclose(actual.bends, expected.bends, atol=1e-6, strict=True)


def test_position_is_bent_first_and_then_transformed_by_the_matrix():
    y, x = NODES + BENDS[1]
    expected = np.stack([-0.3 * x + 0.9 * y - 5, 1.1 * x + 0.2 * y + 3])
    np.testing.assert_allclose(BENT.origin(1, NODES), expected, atol=1e-5)
    np.testing.assert_allclose(BENT.origins(1, slice(0, 9), np.arange(0, 13, 4))[:, ::4], expected, atol=1e-5)
    np.testing.assert_allclose(BENT.destination(1, expected), NODES, atol=0.03)
    assert shifted(2, -1).origins(1, slice(3, 4), slice(5, 7)).tolist() == [[[2, 2]], [[7, 8]]]


@pytest.mark.parametrize("size", [(2, 2), (1, 2)])
def test_mesh_reaches_the_corners_of_the_smallest_slices(size):
    tiny = replace(BENT, size=size)
    positions = np.indices(size, float)
    expected = positions + BENDS[0][:, ::2, ::3][:, : size[0]]
    np.testing.assert_allclose(tiny.origin(0, positions), expected, atol=1e-6)
    np.testing.assert_allclose(tiny.origins(0, slice(0, size[0]), slice(0, 2)), expected, atol=1e-6)


def test_bend_with_many_zeros_still_counts():
    bends = np.zeros_like(BENDS)
    bends[1, 0, 1, 1] = 0.5
    dented = replace(STILL, bends=bends)
    assert dented.origins(1, slice(4, 5), slice(4, 5)).ravel() == pytest.approx([4.5, 4])
    assert dented.destination(1, np.reshape([4.5, 4], (2, 1, 1))).ravel() == pytest.approx([4, 4], abs=0.03)
    assert dented.pure_shift(1) is None and dented.moved == [1] and dented.packed()
    assert dented.extended((0, 0), (18, 26)).bends.shape == (2, 2, 6, 8)


def test_rotation_is_about_the_centre_and_precedes_the_shift():
    assert rigid_matrix(SIZE, (1, 2), 90) @ [8, 5, 1] == pytest.approx([6, 8, 1])


def test_only_a_translation_is_a_pure_shift():
    assert shifted(2, -1).pure_shift(1).tolist() == [-1, 2]
    assert replace(BENT, bends=STILL.bends).pure_shift(1) is None


def test_flipped_transforms_give_the_mirrored_positions():
    mirror = np.array([-1, 1])[:, None, None]
    last_row = np.array([8, 0])[:, None, None]
    flipped = BENT.flipped().origin(1, last_row + mirror * NODES)
    np.testing.assert_allclose(flipped, last_row + mirror * BENT.origin(1, NODES), atol=1e-5)


def test_slice_moves_if_it_is_reordered_or_noticeably_displaced():
    assert (shifted(0.005, 0).moved, shifted(0, -0.1).moved) == ([], [1])
    assert replace(STILL, order=(1, 1)).moved == [0] and shifted(3, -4).max_displacement(1) == pytest.approx(
        5
    )
    stretched = replace(STILL, matrices=np.stack([np.diag([2.0, 3, 1])] * 2))
    assert stretched.displacement(0, 2).tolist() == [[[0, 0], [16, 16]], [[0, 12], [0, 12]]]
    assert stretched.max_displacement(0) == pytest.approx(20)


@pytest.mark.parametrize("mesh", [(2, 33), (33, 2)])
def test_displacement_of_a_single_node_of_a_fine_mesh_is_found(mesh):
    bends = np.zeros((2, 2, *mesh), np.float32)
    bends[1, 0, 1, 1] = -3
    dented = replace(STILL, bends=bends)
    assert dented.moved == [1] and dented.max_displacement(1) == pytest.approx(3, rel=0.02)


def test_transforms_of_a_crop_are_extended_with_the_bends_of_its_edges():
    extended = BENT.extended((4, 8), (13, 25))
    corner = np.array([4, 8])[:, None, None]
    assert extended.size == (13, 25)
    np.testing.assert_allclose(
        extended.bends, np.pad(BENDS, ((0, 0), (0, 0), (1, 0), (2, 1)), "edge"), atol=1e-6
    )
    np.testing.assert_allclose(extended.origin(1, NODES + corner), BENT.origin(1, NODES) + corner, atol=1e-5)


def test_packed_transforms_are_rounded_to_a_sixteenth_pixel():
    assert STILL.packed() == replace(STILL, bends=STILL.bends + 0.03).packed() == ""
    for original in (BENT, shifted(1, 0), replace(STILL, order=(1, 0))):
        rough = replace(original, bends=original.bends + 0.03)
        assert_same(unpack_transforms(rough.packed(), SHAPE), original)
    with pytest.raises(DataError, match="is damaged"):
        unpack_transforms(BENT.packed()[:40], SHAPE)


def test_identity_depends_on_matrices_bends_and_order():
    others = [shifted(1, 0), replace(STILL, bends=STILL.bends + 1), replace(STILL, order=(1, 0))]
    assert len({each.identity for each in (STILL, SliceTransforms.unmoved(2, SIZE), *others)}) == 4


def test_file_lists_bends_as_x_and_y_and_only_where_there_are_any(tmp_path, monkeypatch):
    monkeypatch.setattr(transforms, "MAX_JSON_MESH_VALUES", BENDS.size)
    bends = BENDS.copy()
    bends[0] = bends[1, 0, 0, 0] = 0
    original = replace(BENT, bends=bends)
    original.write(tmp_path / "a.json", note="kept")
    content = json.loads((tmp_path / "a.json").read_bytes())
    assert (content["height"], content["width"], content["note"]) == (9, 13, "kept")
    assert content["slices"] == [
        {"slice": 1, "matrix": [[1, 0, 0], [0, 1, 0]]},
        {"slice": 0, "matrix": [[1.1, 0.2, 3], [-0.3, 0.9, -5]], "bend": bends[1, ::-1].tolist()},
    ]
    assert_same(parse_transforms(tmp_path / "a.json", content, SHAPE), original)


def test_large_bends_lie_beside_the_file_and_must_be_unchanged(tmp_path, monkeypatch):
    monkeypatch.setattr(transforms, "MAX_JSON_MESH_VALUES", 1)
    path, meshes = tmp_path / "a.json", tmp_path / "a.meshes.zarr"
    STILL.write(path)
    assert not meshes.exists()
    original = replace(BENT, bends=BENDS * np.float32([0, 1])[:, None, None, None])
    original.write(path)
    content = json.loads(path.read_bytes())
    assert [entry.get("bend") for entry in content["slices"]] == [None, "meshes"]
    assert_same(parse_transforms(path, content, SHAPE), original)
    assert not parse_transforms(path, content | {"slices": [{}, {}]}, SHAPE).bends.any()
    with pytest.raises(DataError, match="meshes are missing or were changed"):
        parse_transforms(path, content | {"slices": [{}]}, (1, *SIZE))
    Array(meshes)[:, :, :, :] = BENDS
    with pytest.raises(DataError, match="meshes are missing or were changed"):
        parse_transforms(path, content, SHAPE)


def test_omitted_keys_of_a_slice_mean_no_change(tmp_path):
    assert_same(parse_transforms(tmp_path, {"slices": [{}, {}]}, SHAPE), STILL)
    parsed = parse_transforms(tmp_path, {"slices": [{}, {"shift": [1, 2], "turn": 90}]}, SHAPE)
    assert parsed.matrices[1] @ [8, 5, 1] == pytest.approx([6, 8, 1])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ([], "no list `slices`"),
        ({"slices": [{}, 1]}, "no list `slices`"),
        ({"slices": [{}]}, "for 1 slice of 9 x 13 pixels, but the stack has 2 of 9 x 13"),
        ({"slices": [{}, {}], "width": 12}, "for 2 slices of 9 x 12 pixels"),
    ],
)
def test_file_for_another_stack_is_refused(tmp_path, content, message):
    with pytest.raises(DataError, match=message):
        parse_transforms(tmp_path, content, SHAPE)


@pytest.mark.parametrize(
    "entry",
    [
        {"slice": 2},
        {"slice": -1},
        {"matrix": [[1, 0, float("inf")], [0, 1, 0]]},
        {"matrix": [[1, 2, 0], [2, 4, 0]]},
        {"bend": 1},
        {"bend": "meshes"},
        {"bend": [[0, 0], [0, 0]]},
        {"bend": [[[0, 0]], [[0, 0]]]},
        {"bend": [[[0, 0], [0, float("nan")]]] * 2},
    ],
    ids=str,
)
@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_unusable_transform_is_refused_with_its_slice(tmp_path, entry):
    with pytest.raises(DataError, match="the transform of slice 1 cannot be used"):
        parse_transforms(tmp_path, {"slices": [{}, entry]}, SHAPE)


@pytest.mark.parametrize("mesh", [(3, 9), (3, 2)])
def test_large_meshes_are_packed_coarsely_but_keep_their_displacement(monkeypatch, mesh):
    monkeypatch.setattr(transforms, "MAX_PACKED_MESH_VALUES", 1)
    fine = replace(STILL, bends=np.ones((2, 2, *mesh), np.float32))
    bends = unpack_transforms(fine.packed(), SHAPE).bends
    assert bends.size < fine.bends.size and (bends == 1).all()
