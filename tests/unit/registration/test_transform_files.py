"""Files of transforms, ours and those of other programs, follow their conventions or are refused."""

import shutil
from contextlib import suppress
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from emdiffuse.imaging.warping import identity
from emdiffuse.registration.provenance import link_of_transforms
from emdiffuse.registration.stacks.external_transforms import read_transforms
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.transforms import Transforms, matrix_of, meshes_of, unpacked

SHAPE = (1, 21, 41)


def moved(transforms, x, y, z=0):
    return tuple(transforms.destination(z, np.array([y, x], float))[::-1].round(6))


def write_fiji(path, *models):
    entry = '<iict_transform class="mpicbg.trakem2.transform.{}Model2D" data="{}" />'
    path.write_text(f"<ict_transform_list>{''.join(entry.format(*m) for m in models)}</ict_transform_list>")


@pytest.mark.parametrize(("upright", "row"), [(True, 2), (False, 18)])
def test_imod_rotates_about_the_centre_and_its_y_points_up(tmp_path, upright, row):
    (tmp_path / "a.xf").write_text("  0.0 -1.0  1.0  0.0   2.0  3.0\r\n\n")
    assert moved(read_transforms(tmp_path / "a.xf", SHAPE, upright), 25, 10) == (22, row)


@pytest.mark.parametrize(
    "models",
    [
        [("Affine", "0 1 -1 0 7 3")],
        [("Similarity", "0 1 7 3")],
        [("Rigid", f"{np.pi / 2} 0 0"), ("Translation", "7 3")],
    ],
)
def test_fiji_applies_its_models_in_order_to_slices_in_natural_order(tmp_path, models):
    write_fiji(tmp_path / "s9.xml", ("Translation", "0 0"))
    before = link_of_transforms(tmp_path)
    write_fiji(tmp_path / "s10.xml", *models)
    assert moved(read_transforms(tmp_path, (2, 21, 41)), 5, 1, z=1) == (6, 8)
    assert link_of_transforms(tmp_path).hash != before.hash
    with pytest.raises(DataError, match="folder"):
        read_transforms(tmp_path / "s9.xml", SHAPE)
    with pytest.raises(DataError, match="2 transforms"):
        read_transforms(tmp_path, SHAPE)


@settings(derandomize=True, max_examples=60, deadline=None)
@given(
    st.lists(st.floats().map(str) | st.sampled_from(["1", "0", "x", "\n", '"', "<"]), min_size=5, max_size=7)
)
def test_any_numbers_give_finite_transforms_or_a_refusal(tmp_path_factory, words):
    folder = tmp_path_factory.mktemp("transforms")
    (folder / "a.xf").write_text(" ".join(words))
    write_fiji(folder / "a.xml", ("Affine", " ".join(words)))
    for path in (folder, folder / "a.xf"):
        with suppress(DataError):
            assert np.isfinite(read_transforms(path, SHAPE).matrices).all()


def bent(nodes):
    bends = np.random.default_rng(0).standard_normal((1, 2, nodes, nodes + 1), np.float32)
    return Transforms(SHAPE[1:], matrix_of(SHAPE[1:], (0.4, -1.7), 1.5)[None], bends, (0,))


def test_origins_of_a_region_are_those_of_its_pixels():
    expected = bent(4).origin(0, identity(SHAPE[1:]).astype(np.float64))[:, 7:19, 3:]
    np.testing.assert_allclose(bent(4).origins(0, slice(7, 19), slice(3, 41)), expected, atol=1e-3)


@pytest.mark.parametrize("nodes", [4, 170])
def test_transforms_are_read_back_exactly_and_large_meshes_lie_in_zarr(tmp_path, nodes):
    for _ in range(2):
        bent(nodes).write(tmp_path / "a.json")
    assert read_transforms(tmp_path / "a.json", SHAPE).identity == bent(nodes).identity
    assert (tmp_path / "a.json").stat().st_size < 5000
    assert meshes_of(tmp_path / "a.json").exists() == (nodes > 4)


def test_meshes_that_are_lost_or_belong_to_other_transforms_are_refused(tmp_path):
    bent(170).write(tmp_path / "a.json")
    shutil.copy(tmp_path / "a.json", tmp_path / "copy.json")
    bent(171).write(tmp_path / "a.json")
    with pytest.raises(DataError, match="meshes"):
        read_transforms(tmp_path / "copy.json", SHAPE)
    shutil.rmtree(meshes_of(tmp_path / "a.json") / "c")
    with pytest.raises(DataError, match="meshes"):
        read_transforms(tmp_path / "a.json", SHAPE)


def test_placement_of_huge_meshes_is_coarser(monkeypatch):
    monkeypatch.setattr("emdiffuse.stores.transforms.MAX_PLACED", 200)
    smooth = replace(bent(4), bends=np.sin(identity((33, 33)) / 16)[None])
    placed = unpacked(smooth.packed(), SHAPE)
    assert placed.bends.size <= 200
    np.testing.assert_allclose(placed.displacement(0), smooth.displacement(0), atol=0.1)
