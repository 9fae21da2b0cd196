"""Displaced slices are moved back; tissue, and stacks that are aligned, stay as they are."""

import json
from dataclasses import replace

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from scipy.ndimage import shift

from benchmarks.support.acquisitions import Acquisition, Draw
from emdiffuse.config import Alignment
from emdiffuse.imaging.warping import resample
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import StackOptions, align_stack, aligned
from emdiffuse.registration.register import move_slices, register
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.alignment_check import check_stack
from emdiffuse.registration.stacks.estimation import estimate_alignment
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix
from emdiffuse.stores.volume import open_volume

MARGIN = 12


@pytest.fixture(scope="module")
def jumping(real_medulla):
    """Twelve slices 20 nm apart: most jump, one is mirrored, one ruined, and two are swapped."""
    rng = np.random.default_rng(0)
    moves = rng.integers(-3, 4, (12, 2))
    height, width = (n - 2 * MARGIN for n in real_medulla.shape[1:])
    slices = [
        real_medulla[2 * z, MARGIN + y : MARGIN + y + height, MARGIN + x : MARGIN + x + width]
        for z, (y, x) in enumerate(moves)
    ]
    slices[3] = slices[3][:, ::-1]
    slices[6] = rng.integers(0, 255, slices[6].shape, np.uint8)
    slices[8], slices[9] = slices[9], slices[8]
    truth = real_medulla[:24:2, MARGIN:-MARGIN, MARGIN:-MARGIN]
    return np.stack(slices), truth


def saved(path, values):
    tifffile.imwrite(path, values, photometric="minisblack")
    return path


def unlike(one, other, z):
    """Return the mean difference of the middles of two slices."""
    inner = np.s_[z, 24:-24, 24:-24]
    return np.abs(one[inner].astype(float) - other[inner]).mean()


@pytest.mark.slow
@pytest.mark.usefixtures("figures")
def test_align_detects_reports_and_corrects_transforms(tmp_path, jumping):
    values, truth = jumping
    path = saved(tmp_path / "stack.tif", values)
    source = open_source(str(path))
    assert not check_stack(source, 2)["aligned"]
    align_stack(str(path), tmp_path / "out.tif", StackOptions(voxel_size=(20, 10, 10)))
    result = tifffile.imread(tmp_path / "out.tif")
    transforms = json.loads((tmp_path / "out.transforms.json").read_text())
    for message in ("lice 3 was mirrored", "lice 6 matches none", "lices 8 and 9 were in the wrong order"):
        assert message in transforms["conclusion"], transforms["conclusion"]
    others = [z for z in range(12) if z != 6]
    before, after = (np.mean([unlike(item, truth, z) for z in others]) for item in (values, result))
    assert after < 0.5 * before
    assert (tmp_path / "out.png").read_bytes().startswith(b"\x89PNG")
    # the written transforms give the same pixels, also of a part that is read alone
    stack, _ = aligned(source, 2, transforms=tmp_path / "out.transforms.json")
    np.testing.assert_allclose(
        stack.read(3, 5, slice(20, 60), slice(9, 70)), result[3:5, 20:60, 9:70], atol=1
    )


@pytest.mark.slow
def test_aligned_stack_stays_bit_identical(tmp_path, specimen):
    path = saved(tmp_path / "stack.tif", specimen[:12:2])
    assert check_stack(open_source(str(path)), 2)["aligned"]
    align_stack(str(path), tmp_path / "out.tif", StackOptions(voxel_size=(20, 10, 10)))
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "out.tif"), specimen[:12:2])


@pytest.mark.slow
@pytest.mark.parametrize(("spacing", "count"), [(4, 33), (6, 12), (8, 16)])
def test_aligned_real_tissue_stays_where_it_is(real_data, spacing, count):
    values = tifffile.imread(real_data / "medulla_training2_250.tif")[121::spacing][:count]
    assert not aligned(ArraySource(values), spacing)[1].transforms.moved


def test_aligned_strip_of_repeated_tissue_is_not_refused(specimen):
    strip = np.pad(specimen[:24:6, :64, :64], [(0, 0), (0, 0), (0, 1100)], "symmetric")
    assert check_stack(ArraySource(strip), 6)["aligned"]


@pytest.mark.slow
def test_oblique_tissue_in_a_small_field_is_not_straightened(real_data):
    values = tifffile.imread(real_data / "medulla_training2_250.tif", key=range(0, 37, 3))[:, :96, :96]
    transforms = aligned(ArraySource(values), 1.5)[1].transforms
    assert max(np.abs(transforms.displacement(z)).max() for z in range(13)) < 3


@pytest.mark.slow
@pytest.mark.parametrize("method", ["check", "if-needed", "shift"])
@pytest.mark.parametrize("lost", [False, True])
def test_lost_sections_are_named_in_a_warning(specimen, tmp_path, caplog, method, lost):
    values = specimen[[0, 2, 4, 56, 58, 60] if lost else [0, 2, 4, 6, 8, 10]]
    volume = write_volume(tmp_path / "v.ome.zarr", values, (20, 10, 10))
    report, _ = run(volume, tmp_path, method=method, tolerance=9)
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert ["after slice 2 " in warning for warning in warnings] == [True] * lost
    assert ("after slice 2 " in report["conclusion"]) == lost


@pytest.mark.slow
def test_transforms_can_be_given_by_hand_and_by_other_programs(tmp_path, specimen):
    values = specimen[:3, :64, :80]
    path = saved(tmp_path / "stack.tif", values)
    source = open_source(str(path))
    hand = tmp_path / "moves.json"
    hand.write_text(json.dumps({"slices": [{}, {"shift": [2, 0]}, {"slice": 1, "turn": 180}]}))
    stack, _ = aligned(source, 1, transforms=hand)
    result = stack.read(0, 3)
    np.testing.assert_array_equal(result[0], values[0])
    np.testing.assert_array_equal(result[1, :, :-2], values[1, :, 2:])
    np.testing.assert_array_equal(result[2], values[1, ::-1, ::-1])
    project = tmp_path / "project.xml"
    layer = '<t2_layer z="{}"><t2_patch transform="matrix(1.0,0.0,0.0,1.0,{},0.0)"/></t2_layer>'
    project.write_text("".join(layer.format(z, -2.0 * z) for z in range(3)))
    np.testing.assert_array_equal(
        aligned(source, 1, transforms=project)[0].read(1, 2)[0, :, :-2], values[1, :, 2:]
    )
    shifts = np.zeros((2, 3, 4, 4))
    shifts[0, 1] = 2
    np.save(tmp_path / "map.npy", shifts)
    stack, _ = aligned(source, 1, transforms=tmp_path / "map.npy")
    np.testing.assert_array_equal(stack.read(1, 2)[0, :, :-2], values[1, :, 2:])
    for content, reason in (
        ("[1, 2]", "`slices`"),
        ('{"slices": [{}]}', "1 slice"),
        ('{"slices": [{}, {"turn": "x"}, {}]}', "slice 1"),
        ("{", "JSON"),
    ):
        hand.write_text(content)
        with pytest.raises(DataError, match=f"moves.json: .*{reason}"):
            aligned(source, 1, transforms=hand)


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_any_region_of_a_bent_slice_equals_the_whole(specimen, monkeypatch, dtype):
    bends = np.random.default_rng(0).normal(0, 2, (1, 2, 5, 4)).astype(np.float32)
    moves = SliceTransforms((184, 184), rigid_matrix((184, 184), (25.3, -1.6), 3)[None], bends, (0,))
    stack = AlignedSource(ArraySource(specimen[:1].astype(dtype) * (np.iinfo(dtype).max // 255)), moves)
    whole = stack.read(0, 1)
    assert whole[0, 20:160, :140].all() and not whole[0, :80, -3:].any()
    monkeypatch.setattr("emdiffuse.registration.stacks.aligned_source.TILE_SIDE", 50)
    for y, x in (np.s_[:, :], np.s_[40:77, 99:100], np.s_[9:60, 170:], np.s_[7:7, :]):
        np.testing.assert_array_equal(stack.read(0, 1, y, x), whole[:, y, x], strict=True)


@pytest.mark.parametrize(("dtype", "ground"), [(np.uint16, 0), (np.uint16, 65535), (np.float32, 9000)])
def test_padding_does_not_mix_with_the_tissue_of_a_moved_slice(specimen, dtype, ground):
    tissue = specimen[:2, :64, :64].astype(dtype) + 30000
    source = ArraySource(np.pad(tissue, ((0, 0), (0, 0), (0, 5)), constant_values=ground))
    unmoved = SliceTransforms.unmoved(2, (64, 69))
    matrices = np.stack([rigid_matrix((64, 69), (0.4, 0.3), degrees) for degrees in (0, 1)])
    stack = AlignedSource(source, replace(unmoved, matrices=matrices))
    whole = stack.read(0, 2)
    assert np.all((whole == ground) | (abs(whole - tissue.mean()) < 200))
    assert np.all(whole[:, :, :60] != ground) and np.all(whole[:, :, 66:] == ground)
    assert np.array_equal(stack.read(0, 2, slice(30, 32), slice(60, 64)), whole[:, 30:32, 60:64])


@pytest.mark.parametrize("offset", [(2.3, -7.71), (-3, 0.5)])
def test_pure_shift_equals_the_general_warp_and_is_the_same_in_any_region(specimen, offset):
    source = ArraySource(specimen[:1].astype(np.float32))
    unmoved = SliceTransforms.unmoved(1, source.shape[1:])
    stack = AlignedSource(source, replace(unmoved, matrices=rigid_matrix(unmoved.size, offset)[None]))
    whole = stack.read(0, 1)
    np.testing.assert_array_equal(stack.read(0, 1, slice(31, 74), slice(57, 66)), whole[:, 31:74, 57:66])
    positions = stack.transforms.origins(0, slice(0, 184), slice(0, 184))
    np.testing.assert_allclose(resample(source.read(0, 1)[0], positions), whole[0], atol=0.001)


@pytest.mark.slow
def test_jitter_of_a_pixel_is_corrected_if_needed(specimen):
    moves = 0.7 * (-1) ** np.arange(12)
    values = np.stack([shift(specimen[3 * z], (0, move), mode="nearest") for z, move in enumerate(moves)])
    assert check_stack(ArraySource(values), 3)["aligned"]  # tissue may bend as much at this spacing
    _, alignment = aligned(ArraySource(values), 3, "if-needed")
    remaining = alignment.transforms.matrices[:, 0, 2] - moves
    assert np.abs(np.diff(remaining, 2)).max() < 0.5


@pytest.mark.slow
@pytest.mark.parametrize("is_displaced", [False, True])
def test_short_stack_needs_less_evidence_than_a_long_one(real_data, is_displaced):
    draw = Draw.of(1022) if is_displaced else replace(Draw.of(1022), jitter=0, rotation=0)
    scan = Acquisition(draw, tifffile.imread(real_data / "more/medulla_validation_far_250.tif"))
    transforms = estimate_alignment(ArraySource(scan.stored()), draw.factor).transforms
    assert (transforms.matrices != np.eye(3)).any() == is_displaced


def run(volume, folder, **alignment):
    out = folder / "out.ome.zarr"
    register(volume, Alignment(**alignment), out, folder / "q.json", folder / "q.png")
    return json.loads((folder / "q.json").read_text()), open_volume(out)


@pytest.mark.slow
def test_workflow_aligns_volumes(jumping, tmp_path):
    values, truth = jumping
    volume = write_volume(tmp_path / "v.ome.zarr", values[:6], (20, 10, 10))
    assert not run(volume, tmp_path, method="check")[0]["aligned"]
    report, result = run(volume, tmp_path, method="rigid")
    assert report["aligned"] and "lice 3 was mirrored" in report["conclusion"]
    assert result.facts.slices_moved["largest"] > 3
    moved = result.array[:, :, :]
    before, after = (sum(unlike(item, truth, z) for z in range(6)) for item in (values, moved))
    assert after < 0.8 * before


@pytest.mark.slow
def test_parallel_alignment_equals_one_job_and_resumes(specimen, tmp_path):
    volume, moves = tmp_path / "v.ome.zarr", tmp_path / "moves.json"
    write_volume(volume, np.concatenate([specimen[:40, :64, :64]] * 2), (20, 10, 10))  # two shards
    moves.write_text(json.dumps({"slices": [{"shift": [z % 3, 0.5]} for z in range(80)]}))
    settings = Alignment(method="rigid", tolerance=9, transforms=str(moves))
    (tmp_path / "own").mkdir()
    alone = run(volume, tmp_path, **dict(settings))[1].array[:, :, :]
    out = tmp_path / "own/out.ome.zarr"
    with pytest.raises(StoreError, match="--worker"):
        move_slices(volume, settings, out, (1, 2))
    for share in (None, (1, 2), (2, 2)):
        move_slices(volume, settings, out, share)
    first, second = sorted((tmp_path / "own").glob(".out*/0/c/*/0/0"))
    first.write_bytes(first.read_bytes()[:-9])
    written = second.stat().st_mtime_ns
    together = run(volume, tmp_path / "own", **dict(settings))[1].array
    np.testing.assert_array_equal(together[:, :, :], alone)
    assert together.chunk_path((1, 0, 0)).stat().st_mtime_ns == written
    assert not list((tmp_path / "own").glob(".out*"))


@pytest.mark.slow
def test_aligned_volume_is_passed_on_bit_identical(specimen, tmp_path):
    volume = write_volume(tmp_path / "v.ome.zarr", specimen[:8], (10, 10, 10))
    for method in ("warp", "elastic"):
        report, passed = run(volume, tmp_path, method=method)
        assert report["aligned"] and passed.facts.slices_moved is None
        np.testing.assert_array_equal(passed.array[:, :, :], specimen[:8])


@pytest.mark.slow
def test_warp_aligns_close_slices_as_elastic_does(specimen, tmp_path):
    values = specimen[:8, 20:156, 20:156].copy()
    values[4] = specimen[4, 23:159, 16:152]
    report, result = run(write_volume(tmp_path / "v.ome.zarr", values, (10, 10, 10)), tmp_path, method="warp")
    assert report["aligned"] and "slices were moved" in report["conclusion"]
    truth = specimen[:8, 20:156, 20:156]
    assert unlike(result.array[:, :, :], truth, 4) < 0.5 * unlike(values, truth, 4)


def test_jump_is_linked_although_the_tissue_looks_alike_upside_down(specimen):
    symmetric = specimen[0] / 2 + specimen[0, ::-1, ::-1] / 2
    slices = np.stack([symmetric[40:144, 40:144], symmetric[30:134, 20:124]])
    (pair,) = check_stack(ArraySource(slices), 3)["pairs"]
    assert (pair["y"], pair["x"]) == pytest.approx((10, 20), abs=0.5)
