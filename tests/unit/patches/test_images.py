"""The planes, flaws and splits of image pairs."""

import numpy as np
import pytest
from helpers import write_pairs, write_volume
from noise_volumes import assert_close, corners, noise, numbered, origin_at, settings

from emdiffuse.imaging.resampling import enlarge
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import EXCLUDED, PADDING, TRAINING, VALIDATION, OriginGrid
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import PairField

DENOISER = settings("emdiffuse-n")


def grey(*shape, seed=0):
    """Return values within the range of `write_pairs`, which is 125 ± 105."""
    return 125 + 105 * noise(*shape, seed=seed)


def unit(values):
    return (values - 125) / 105


def fields(*changes):
    return [PairField(group=f"{number:04d}", **change) for number, change in enumerate(changes)]


def add_mask(store, mask):
    write_volume(store / "0000/mask", mask.astype(np.uint8), (5, 5, 5))


def test_pair_is_cut_from_both_grids_with_the_brightness_of_the_input(tmp_path):
    coarse, fine = grey(12, 11), grey(23, 26, seed=1)
    store = write_pairs(tmp_path / "p", [(coarse, fine)], 2, fields=fields({"likeness": (0.5, 30)}))
    source = PairSource(store, settings("emdiffuse-r"))
    assert (source.area(0), source.pixel, source.directions(0)) == (((0, 23), (0, 22)), 5, (0,))
    patch = source.cut(origin_at(y=2, x=6))
    assert_close(patch.condition, enlarge(unit(coarse[None, 1:9, 3:11]), 2))
    assert_close(patch.target, unit(0.5 * fine[None, 2:18, 6:22] + 30))

    mask = np.ones((1, 23, 26))
    mask[0, :3] = mask[0, :, 24:] = 0
    add_mask(store, mask)
    assert source.area(0) == ((3, 23), (0, 24))
    truth = 0.5 * fine[None, 2:6, 6:12] + 30
    truth[0, 0] = np.nan
    assert_close(source.truth(0, np.s_[0:1, 1:3, 3:6]), truth)


def test_flaws_of_both_images_and_of_the_mask_add_up(tmp_path):
    coarse, fine = grey(4, 5), grey(8, 10)
    coarse[1, 2] = fine[4, 2] = np.nan
    store = write_pairs(tmp_path / "p", [(coarse, fine)], 2)
    mask = np.ones((1, 8, 10))
    mask[0, 2, 5] = 0
    add_mask(store, mask)
    assert PairSource(store, settings("emdiffuse-r")).flaws(origin_at(), np.s_[0:1, 2:5, 2:7]).tolist() == [
        [[0, 0, PADDING, EXCLUDED, 0], [0, 0, PADDING, PADDING, 0], [PADDING, 0, 0, 0, 0]]
    ]


def test_repeated_scans_swap_roles_unless_one_was_warped(tmp_path):
    first, second = grey(2, 16, 17)
    facts = {"scans": ("a", "b"), "fields": fields({"likeness": (2, -100)})}
    store = write_pairs(tmp_path / "p", [(first, second)], **facts)
    source = PairSource(store, DENOISER, validated=False)
    assert list(source.grids(2, TRAINING)) == [
        OriginGrid(origin_at(dataset=2, factor=1, end=end), (range(1), range(1), range(2))) for end in (0, 1)
    ]
    patch = source.cut(origin_at(end=1))
    assert_close(patch.condition[0], unit(second[:, :16]))
    assert_close(patch.target[0], unit((first[:, :16] + 100) / 2))
    add_mask(store, np.ones((1, 16, 17)))
    assert source.directions(0) == (0,)


def test_fields_of_the_same_tissue_are_held_out_together(tmp_path):
    listed = fields({}, {"excluded": "blurred"}, {}, {"repeats": "0002"}, {"repeats": "0000"})
    source = PairSource(write_pairs(tmp_path / "p", [grey(2, 16, 16)] * 5, fields=listed), DENOISER)

    def split_fields():
        return [[grid.kind.axis for grid in source.grids(0, split)] for split in (TRAINING, VALIDATION)]

    assert source.sites() == [0, 1, 1, 0] and split_fields() == [[0, 3], [1, 2]]
    source.validation_only = True
    assert split_fields() == [[], [0, 1, 2, 3]]


@pytest.mark.parametrize(("task", "scale", "wanted"), [("emdiffuse-n", 2, "1"), ("emdiffuse-r", 1, "2 to 4")])
def test_pairs_of_another_scale_are_refused(tmp_path, task, scale, wanted):
    store = write_pairs(tmp_path / "p", [grey(2, 4, 4)], scale)
    with pytest.raises(DataError, match=f"pairs of scale {wanted}, but these have scale {scale}$"):
        PairSource(store, settings(task))


def test_target_has_the_range_of_its_input(tmp_path):
    pairs = grey(2, 2, 16, 16)
    store = write_pairs(tmp_path / "p", list(pairs))
    write_volume(store / "0001/moving", pairs[1, :1], (5, 5, 5), intensity={"low": 0, "high": 500})
    patch = PairSource(store, DENOISER).cut(origin_at(axis=1))
    assert_close(patch.condition[0], pairs[1, 0] / 250 - 1)
    assert_close(patch.target[0], pairs[1, 1] / 250 - 1)


def test_one_pair_is_split_by_rows_at_whole_pixels_of_the_coarse_image(tmp_path):
    fine = np.uint8(120 + 500 * numbered((1, 102, 24))[0])
    store = write_pairs(tmp_path / "pairs.ome.zarr", [(fine[::2, ::2], fine)], scale=2)
    source = PairSource(store, settings("emdiffuse-r", patches={"validation": 0.3}))
    assert corners(source, TRAINING) == [(0, range(1), range(0, 40, 2), range(0, 9, 2))]
    assert corners(source, VALIDATION) == [(0, range(1), range(72, 87, 2), range(0, 9, 2))]


def test_whole_fields_are_held_out(tmp_path):
    source = PairSource(write_pairs(tmp_path / "p", list(grey(8, 2, 20, 24))), DENOISER)
    assert corners(source, TRAINING) == [(field, range(1), range(5), range(9)) for field in range(6)]
    assert [field for field, *_ in corners(source, VALIDATION)] == [6, 7]
