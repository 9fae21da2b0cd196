"""Sections as they come from the microscope: of different sizes, in tiles, and with labels."""

import json

import numpy as np
import pytest
import tifffile

import emdiffuse
from benchmarks.registration.damage import across_gap, intact_stacks, open_slices
from emdiffuse.acquisition.discovery import DiscoveryOptions, find_datasets
from emdiffuse.readers import open_source
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import StackOptions, align_stack, aligned
from emdiffuse.registration.stacks.alignment_check import check_stack
from emdiffuse.registration.stacks.estimation import estimate_alignment
from emdiffuse.runtime.errors import DataError

CUTS = [
    (0, 0, 150, 146),
    (0, 0, 147, 150),
    (0, 0, 150, 150),
    (5, 3, 149, 148),
    (0, 0, 146, 149),
    (0, 0, 148, 150),
]


def save(folder, images):
    for name, image in images.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(folder / name, image)
    return folder


@pytest.fixture
def sections(specimen, tmp_path):
    images = {
        f"{z}.tif": specimen[z, top:bottom, left:right] for z, (top, left, bottom, right) in enumerate(CUTS)
    }
    return save(tmp_path / "sections", images)


@pytest.mark.slow
def test_sections_of_different_sizes_are_aligned_on_a_canvas(sections, tmp_path):
    with pytest.raises(DataError, match="`emdiffuse align`"):
        open_source(sections)
    align_stack(str(sections), tmp_path / "out.tif", StackOptions("shift", voxel_size=(10, 10, 10)))
    result = tifffile.imread(tmp_path / "out.tif")
    assert result.shape == (6, 150, 150)
    entries = json.loads((tmp_path / "out.transforms.json").read_bytes())["slices"]
    shifts = np.array([entry["matrix"] for entry in entries])[:, :, 2]
    np.testing.assert_allclose(shifts[3] - shifts[[2, 4]].mean(0), (-3, -5), atol=0.5)


@pytest.mark.parametrize("metadata", [None, {}])
def test_pages_of_different_sizes_lie_on_the_canvas_like_files(sections, tmp_path, metadata):
    save(sections, {"6.tif": tifffile.imread(sections / "1.tif")[::-1]})  # tifffile groups equal sizes
    for file in sorted(sections.iterdir()):
        tifffile.imwrite(tmp_path / "pages.tif", tifffile.imread(file), append=True, metadata=metadata)
    with pytest.raises(DataError, match="`emdiffuse align`"):
        open_source(tmp_path / "pages.tif")
    pages, files = (open_source(path, canvas=True) for path in (tmp_path / "pages.tif", sections))
    np.testing.assert_array_equal(pages.read(0, 7), files.read(0, 7), strict=True)


def test_init_names_the_remedy_for_sections_of_different_sizes(sections, caplog):
    assert len(find_datasets([str(sections)], DiscoveryOptions())) == len(CUTS)
    assert "`emdiffuse align`" in caplog.text


def test_canvas_continues_the_edge_and_is_then_blank(tmp_path):
    small, large = (
        np.random.default_rng(0).integers(1, 255, shape, np.uint8) for shape in [(30, 40), (50, 42)]
    )
    source = open_source(save(tmp_path, {"0.tif": small, "1.tif": large}), canvas=True)
    expected = np.stack([np.pad(np.pad(small, [(0, 16), (0, 2)], "edge"), [(0, 4), (0, 0)]), large])
    np.testing.assert_array_equal(source.read(0, 2), expected)
    np.testing.assert_array_equal(source.read(0, 2, slice(44, 48), slice(41, 42)), expected[:, 44:48, 41:])
    with pytest.raises(DataError, match=r"same shape and type$"):
        open_source(save(tmp_path, {"2.tif": small[:9]}), canvas=True)


def test_transforms_move_labels_without_interpolating(tmp_path):
    labels = np.random.default_rng(0).integers(1, 2**31, (2, 6, 6), np.uint32).repeat(8, 1).repeat(8, 2)
    save(tmp_path, {"labels.tif": labels})
    (tmp_path / "moves.json").write_text(
        json.dumps({"slices": [{}, {"shift": [2.3, -0.8]}]}), encoding="utf-8"
    )
    align_stack(
        str(tmp_path / "labels.tif"), tmp_path / "out.tif", StackOptions(transforms=tmp_path / "moves.json")
    )
    np.testing.assert_array_equal(
        tifffile.imread(tmp_path / "out.tif")[1, 1:, :-2], labels[1, :-1, 2:], strict=True
    )


TILES = {
    "SBEMimage": "tiles/g0000/t000{tile}/run_g0000_t000{tile}_s0000{z}.tif",
    "SBEMimage in one folder": "run_g0000_t000{tile}_s0000{z}.tif",
    "Janelia": "Y2021/M05/D2{z}/Merlin-6257_21-05-2{z}_125416_0-0-{tile}.tif",
    "Janelia in one folder": "Merlin-6257_21-05-20_12{z}416_0-0-{tile}.tif",
}


@pytest.mark.parametrize("layout", TILES)
def test_tiles_must_be_stitched_or_selected(tmp_path, layout):
    names = {TILES[layout].format(tile=tile, z=z): 10 * tile + z for tile in range(2) for z in range(3)}
    save(tmp_path, {name: np.full((8, 8), value, np.uint8) for name, value in names.items()})
    with pytest.raises(DataError, match="stitch") as refusal:
        open_source(tmp_path)
    pattern = str(refusal.value).split("'")[-2]
    assert open_source(tmp_path / pattern).read(0, 3)[:, 0, 0].tolist() == [0, 1, 2]


@pytest.mark.slow
def test_restoration_aligns_sections_of_different_sizes(sections):
    assert emdiffuse.restore(sections, "linear", factor=2, align=True).shape == (11, 150, 150)


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 2])
def test_jump_at_lost_sections_is_removed(real_data, lost):
    sections = tifffile.imread(real_data / "more/vnc_sections_13x512.tif")
    remaining, is_named = across_gap(sections, 10, lost, np.random.default_rng(0))
    assert remaining < 20 and not is_named


@pytest.mark.slow
def test_chance_match_with_a_farther_slice_hides_no_jump(real_data):
    sections = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")[:12]
    random = np.random.default_rng(1)
    assert all(across_gap(sections, 10, lost, random)[1] for lost in (1, 2, 3, 1, 2, 3, 1))


@pytest.mark.parametrize("first", [0, *(pytest.param(z, marks=pytest.mark.exhaustive) for z in (8, 16, 24))])
def test_chance_agreement_of_coarse_patches_hides_no_jump(real_data, first):
    before, after = tifffile.imread(real_data / "medulla_training2_250.tif", key=[first, first + 12])
    stack = np.stack([before[:209, :220], np.zeros((209, 220), np.uint8), after[41:, 30:]])
    source = ArraySource(stack)
    source.missing = (1,)
    alignment = estimate_alignment(source, 6)
    assert alignment.unrelated or alignment.transforms.moved


@pytest.mark.slow
def test_weakly_matched_thick_sections_are_not_damaged(real_data):
    sections = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")[7:12].astype(np.float32)
    random = np.random.default_rng(1)
    for _ in range(3):
        assert not [kind for kind, stack in intact_stacks(sections, random) if open_slices(stack)]


@pytest.mark.slow
def test_small_field_is_not_called_sound(specimen):
    stack = specimen[:14:2, :128, :128].copy()
    stack[3] = 0
    stack[4:] = specimen[-6::2, :128, :128].swapaxes(1, 2)[:, ::-1]
    _, alignment = aligned(ArraySource(stack), 4)
    assert not alignment.quality["conclusive"] and alignment.unrelated == [2]
    assert "can go unnoticed" in alignment.sentence


@pytest.mark.slow
def test_stack_with_a_slice_of_noise_is_not_called_aligned(specimen):
    stack = specimen[:5].copy()
    stack[2] = np.random.default_rng(0).integers(0, 255, stack[2].shape)
    assert "slice 2 could not be matched" in check_stack(ArraySource(stack), 1)["conclusion"]


@pytest.mark.slow
def test_gap_that_no_match_spans_is_named_and_not_called_aligned(specimen):
    stack = specimen[:7].copy()
    stack[3] = 0
    stack[4:] = specimen[-3:].swapaxes(1, 2)[:, ::-1]
    _, alignment = aligned(ArraySource(stack), 1)
    assert alignment.unrelated == [2]
    assert "are aligned" not in alignment.sentence + alignment.quality["conclusion"]
