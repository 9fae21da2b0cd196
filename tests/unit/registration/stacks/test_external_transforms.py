"""Files of transforms, ours and those of other programs, follow their conventions or are refused."""

import gzip
import shutil
from contextlib import suppress
from dataclasses import replace

import mrcfile
import numpy as np
import pytest
import tifffile
from hypothesis import given, settings
from hypothesis import strategies as st

from emdiffuse.config.reading import Reading
from emdiffuse.imaging.warping import identity_map
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import StackOptions, align_stack
from emdiffuse.registration.provenance import transforms_provenance
from emdiffuse.registration.stacks import external_transforms
from emdiffuse.registration.stacks.external_transforms import read_transforms, transforms_for
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms, meshes_path, rigid_matrix, unpack_transforms
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage

SHAPE = (1, 21, 41)


def moved(transforms, x, y, z=0):
    return tuple(transforms.destination(z, np.array([[[y]], [[x]]], float))[::-1, 0, 0].round(6))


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
    before = transforms_provenance(tmp_path)
    write_fiji(tmp_path / "s10.XML", *models)
    assert moved(read_transforms(tmp_path, (2, 21, 41)), 5, 1, z=1) == (6, 8)
    assert transforms_provenance(tmp_path).hash != before.hash
    with pytest.raises(DataError, match="folder"):
        read_transforms(tmp_path / "s9.xml", SHAPE)
    with pytest.raises(DataError, match="2 transforms"):
        read_transforms(tmp_path, SHAPE)


def trakem2(*matrices):
    """Return a project with the document type and the empty first layer that TrakEM2 saves."""
    patch = '<t2_layer z="1.0"\n>\n<t2_patch\ntransform="matrix({})"\ntitle="µ"\n>\n</t2_patch></t2_layer>'
    layers = '<t2_layer oid="4" z="0.0"></t2_layer>' + "".join(map(patch.format, matrices))
    declared = "<!ELEMENT ict_transform EMPTY>\n<!ATTLIST ict_transform class CDATA #REQUIRED>"
    body = f'<trakem2><t2_layer_set transform="matrix(1,0,0,1,0,0)">{layers}</t2_layer_set></trakem2>'
    return f"<!DOCTYPE trakem2_anything [\n{declared}\n] >\n{body}".encode("latin-1")


@pytest.mark.parametrize(("name", "offset"), [("a.XML", 0), ("a.xml.gz", 500)])
def test_trakem2_project_is_read_as_it_is_saved(tmp_path, name, offset):
    content = trakem2(*(f"1.0,0.0,0.0,1.0,{offset + x},{offset}" for x in (0, 3, 0)))
    (tmp_path / name).write_bytes(gzip.compress(content) if name.endswith("gz") else content)
    assert moved(read_transforms(tmp_path / name, (3, 21, 41)), 5, 1, z=1) == (8, 1)


@pytest.mark.parametrize("stack", ["a.tif", "a.mrc"])
@pytest.mark.parametrize("name", ["a.xg", "a.xml", "fiji", "a.npy"])
def test_transforms_of_other_programs_move_a_crop_as_they_move_the_whole(tmp_path, stack, name):
    (mrcfile.write if stack == "a.mrc" else tifffile.imwrite)(
        tmp_path / stack, np.ones((5, 21, 41), np.uint16)
    )
    matrices = [f"{np.cos(a)},{np.sin(a)},{-np.sin(a)},{np.cos(a)},1,2" for a in np.arange(5) / 30]
    (tmp_path / "a.xg").write_text("\n".join(matrices))
    (tmp_path / "a.xml").write_bytes(trakem2(*matrices))
    (tmp_path / "fiji").mkdir()
    for z, matrix in enumerate(matrices):
        write_fiji(tmp_path / f"fiji/{z}.xml", ("Affine", matrix))
    np.save(tmp_path / "a.npy", np.indices((2, 5, 4, 4)).sum(0) / 2)

    whole = transforms_for(tmp_path / name, open_source(tmp_path / stack))
    cropped = open_source(tmp_path / stack, reading=Reading(crop="z=2:4,y=3:12,x=20:38"))
    point, corner = np.array([[[4.0]], [[6.0]]]), np.array([[[3]], [[20]]])
    expected = whole.origin(3, point + corner) - corner
    np.testing.assert_allclose(transforms_for(tmp_path / name, cropped).origin(1, point), expected, atol=0.05)


@pytest.mark.exhaustive
def test_transforms_of_other_programs_count_in_the_pixels_of_the_level_that_is_read(tmp_path, caplog):
    image = np.random.default_rng(0).integers(1, 255, (600, 600), np.uint8)
    stack = np.stack([np.roll(image, shift, 1) for shift in (0, -8, 0)])
    write(tmp_path / "a.ome.zarr", OutputImage(stack, (100, 10, 10)))
    (tmp_path / "a.xg").write_text("1 0 0 1 0 0\n1 0 0 1 4 0\n1 0 0 1 0 0\n")
    options = StackOptions(transforms=tmp_path / "a.xg", reading=Reading(level=1, auto_correct=False))
    align_stack(str(tmp_path / "a.ome.zarr"), tmp_path / "b.tif", options)
    first, second, _ = tifffile.imread(tmp_path / "b.tif")[:, 16:-16, 16:-16]
    np.testing.assert_allclose(second, first, atol=1)
    assert "pixels of level 1" in caplog.text


@settings(derandomize=True, max_examples=12, deadline=None)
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
    return SliceTransforms(SHAPE[1:], rigid_matrix(SHAPE[1:], (0.4, -1.7), 1.5)[None], bends, (0,))


def test_origins_of_a_region_are_those_of_its_pixels():
    expected = bent(4).origin(0, identity_map(SHAPE[1:]).astype(np.float64))[:, 7:19, 3:]
    np.testing.assert_allclose(bent(4).origins(0, slice(7, 19), slice(3, 41)), expected, atol=1e-3)


@pytest.mark.parametrize("nodes", [4, 170])
def test_transforms_are_read_back_exactly_and_large_meshes_lie_in_zarr(tmp_path, nodes):
    for _ in range(2):
        bent(nodes).write(tmp_path / "a.json")
    assert read_transforms(tmp_path / "a.json", SHAPE).identity == bent(nodes).identity
    assert (tmp_path / "a.json").stat().st_size < 5000
    assert meshes_path(tmp_path / "a.json").exists() == (nodes > 4)


def test_meshes_that_are_lost_or_belong_to_other_transforms_are_refused(tmp_path):
    bent(170).write(tmp_path / "a.json")
    shutil.copy(tmp_path / "a.json", tmp_path / "copy.json")
    bent(171).write(tmp_path / "a.json")
    with pytest.raises(DataError, match="meshes"):
        read_transforms(tmp_path / "copy.json", SHAPE)
    shutil.rmtree(meshes_path(tmp_path / "a.json") / "c")
    with pytest.raises(DataError, match="meshes"):
        read_transforms(tmp_path / "a.json", SHAPE)


def test_placement_of_huge_meshes_is_coarser(monkeypatch):
    monkeypatch.setattr("emdiffuse.stores.transforms.MAX_PACKED_MESH_VALUES", 200)
    smooth = replace(bent(4), bends=np.sin(identity_map((33, 33)) / 16)[None])
    placed = unpack_transforms(smooth.packed(), SHAPE)
    assert placed.bends.size <= 200
    np.testing.assert_allclose(placed.displacement(0), smooth.displacement(0), atol=0.1)


def test_trakem2_rotates_about_the_corner_of_a_pixel_and_sofima_lists_x_first(tmp_path):
    (tmp_path / "a.xml").write_bytes(trakem2("0,1,-1,0,31,-10"))
    assert moved(read_transforms(tmp_path / "a.xml", SHAPE), 25, 10) == (20, 15)
    np.save(tmp_path / "a.npy", np.broadcast_to(np.reshape([3, -2], (2, 1, 1, 1)), (2, 1, 2, 3)))
    assert moved(read_transforms(tmp_path / "a.npy", SHAPE), 25, 10) == (22, 12)


@pytest.mark.parametrize(("x", "y", "is_kept"), [(10.25, 5.25, True), (10.4, 0, False), (0, -5.4, False)])
def test_result_follows_images_that_lie_more_than_a_quarter_aside_on_the_canvas(tmp_path, x, y, is_kept):
    (tmp_path / "a.xml").write_bytes(trakem2(f"1,0,0,1,{x},{y}"))
    expected = (x, y) if is_kept else (x - round(x), y - round(y))
    assert moved(read_transforms(tmp_path / "a.xml", SHAPE), 0, 0) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("a.xf", None, "no such file"),
        ("a.json", b"{", "not readable as JSON"),
        ("a.xf", b"1 0 0 1 0 0\n" * 2, "has 2 transforms; give one for each of the 1 slices"),
        ("a.xf", b"1 0 0 1 0", "slice 0 needs six numbers"),
        ("a.xf", b"1 0 0 1 0 1e9", "slice 0 needs six numbers"),
        ("a.xf", b"1 2 2 4 0 0", "cannot be inverted"),
        ("a.xf", b"1000 0 0 1001 0 0", "cannot be inverted"),
        ("a.xf", b"1 0 0 1 0 0".ljust(1001), "too large"),
        ("a.xml", trakem2("1,0,0,1,0,0", "1,0,0,1,0,0"), "expected 1 layers"),
        ("a.xml", b"<t2_layer><t2_patch ><t2_patch ></t2_layer>", "assemble mosaics"),
        ("a.xml", trakem2("1,0,0,1,0"), "layer 0 has no valid matrix"),
        ("a.xml", trakem2("1,0,0,1,0,0") + b'<ict_transform class="">', "nonlinear"),
        ("a.npy", b"text", "not an array"),
        ("a.npy", np.array([None]), "not an array"),
        ("a.npy", np.zeros((2, 1, 4)), "expected a coordinate map"),
        ("a.npy", np.zeros((3, 1, 4, 4)), r"expected a coordinate map \(2, 1, rows"),
        ("a.npy", np.zeros((2, 1, 1, 4)), "expected a coordinate map"),
        ("a.npy", np.full((2, 1, 2, 2), (0, np.nan)), "NaN"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_file_is_refused_with_its_name(tmp_path, monkeypatch, name, content, reason):
    monkeypatch.setattr(external_transforms, "MAX_BYTES", 1000)
    if isinstance(content, np.ndarray):
        np.save(tmp_path / name, content)
    elif content:
        (tmp_path / name).write_bytes(content)
    with pytest.raises(DataError, match=f"{name}: .*{reason}"):
        read_transforms(tmp_path / name, SHAPE)


@pytest.mark.parametrize("depth", [5, 2], ids=["all slices", "the slices that are read"])
def test_transforms_follow_a_volume_that_is_cut_and_binned(tmp_path, depth):
    displacements = np.zeros((2, depth, 3, 3))
    displacements[:, -1] = np.reshape([6, -4], (2, 1, 1))
    np.save(tmp_path / "a.npy", displacements)
    (tmp_path / "a.xf").write_text("1 0 0 1 0 0\n" * (depth - 1) + "1 0 0 1 -6 -4")
    step = GridStep(shape=(2, 8, 10), start=(3, 2, 4), scale=(1, 2, 3))
    source = ArraySource(np.zeros(step.shape, np.uint8))
    source.placement = Placement(raw=VoxelGrid(shape=(5, 21, 41))).then(step)
    for name in ("a.npy", "a.xf"):
        transforms = transforms_for(tmp_path / name, source)
        assert transforms.moved == [1] and moved(transforms, 5, 4, z=1) == (3, 6)


def test_one_mosaic_among_single_images_is_refused(tmp_path):
    (tmp_path / "a.xml").write_bytes(trakem2("1,0,0,1,0,0") + b"<t2_layer><t2_patch ><t2_patch ></t2_layer>")
    with pytest.raises(DataError, match="expected 2 layers with one image each"):
        read_transforms(tmp_path / "a.xml", (2, 21, 41))


def test_mesh_of_a_crop_has_its_outer_nodes_on_the_corners_of_the_crop(tmp_path):
    values = np.random.default_rng(0).normal(0, 2, (2, 1, 3, 5))
    np.save(tmp_path / "a.npy", values)
    source = ArraySource(np.zeros((1, 11, 21), np.uint8))
    source.placement = Placement(raw=VoxelGrid(shape=SHAPE)).then(
        GridStep(shape=source.shape, start=(0, 10, 10))
    )
    bends = transforms_for(tmp_path / "a.npy", source).bends
    np.testing.assert_allclose(bends[0, ::-1, ::2, ::2], values[:, 0, 1:, 1:4], atol=1e-5)


@pytest.mark.parametrize(
    ("name", "level", "is_warned"), [("a.XG", 2, True), ("a.xg", 0, False), ("a.json", 2, False)]
)
def test_only_transforms_without_a_pixel_size_are_doubted_at_a_coarser_level(
    tmp_path, caplog, name, level, is_warned
):
    external_transforms.warn_of_level(tmp_path / name, level)
    assert ("shifts count in pixels of level 2" in caplog.text) == bool(caplog.text) == is_warned
