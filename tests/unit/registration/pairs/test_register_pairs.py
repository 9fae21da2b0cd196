"""Stores of pairs are written for training or split for evaluation, given the registration of each pair."""

import json
import shutil
from unittest import mock

import numpy as np
import pytest
from helpers import raw_file, write_pairs

from emdiffuse.config import Alignment
from emdiffuse.registration.pairs import register_pairs, split
from emdiffuse.registration.pairs.pair import RegisteredPair, RegistrationError
from emdiffuse.registration.provenance import split_provenance
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume

RANDOM = np.random.default_rng(0)
SCAN, WARPED = RANDOM.integers(20, 100, (2, 6, 8), np.uint8)
CLEAN = RANDOM.integers(20, 100, (12, 16), np.uint8)
NAME = "cell_1/noise_level_1/image"
CHECK = Alignment(method="check")
BLANK = RegistrationError("blank")


def shifted(y, x, shape=SCAN.shape, before=0.25):
    """Return the registration of a pair whose clean image is read at an offset, in pixels of the scan."""
    distance = float(np.hypot(y, x))
    quality = {
        "changed": distance > 0,
        "displacement": {"median": distance, "percentile_95": 2 * distance},
        "ncc": {"before": before, "after": 0.75},
    }
    displacement = np.float32([y, x])[:, None, None] * np.ones(shape, np.float32)
    return RegisteredPair(WARPED, WARPED > 40, displacement, quality)


def pixels(volume):
    return volume.array[:, :, :][0]


@pytest.fixture
def method(monkeypatch):
    """The method of registration, whose results a test sets as its `side_effect`."""
    method = mock.Mock()
    for module in (register_pairs, split):
        monkeypatch.setattr(module, "registration_method", lambda alignment: method)
    for name in ("draw_gallery", "draw_pair_registration"):
        monkeypatch.setattr(register_pairs, name, mock.Mock())
    monkeypatch.setattr(RegisteredPair, "intensity_fit_to", lambda *_: (2.0, 7.0))
    return method


def register(folder, count, alignment=CHECK, **facts):
    store = write_pairs(folder / "a.ome.zarr", [(SCAN, CLEAN)] * count, 2, stage="acquire", **facts)
    register_pairs.register_pairs(store, alignment, folder / "out", folder / "q.json", folder / "q.png")
    return open_pairs(folder / "out"), json.loads((folder / "q.json").read_bytes())


def test_clean_image_is_warped_at_its_own_resolution_and_gets_a_mask(method, tmp_path):
    result = shifted(1, -2)
    method.side_effect = [result]
    pairs, _ = register(tmp_path, 1, CHECK.but(equal_brightness=True))

    (field,) = pairs.fields
    assert (field.quality, field.likeness, pairs.facts.stage) == (result.quality, (2, 7), "register")
    scan, clean, mask = (pairs.image(field, role) for role in ("moving", "fixed", "mask"))
    np.testing.assert_array_equal(pixels(scan), SCAN)
    np.testing.assert_array_equal(pixels(clean)[:-2, 4:], CLEAN[2:, :-4], strict=True)
    np.testing.assert_array_equal(pixels(mask), np.kron(result.mask, np.ones((2, 2))))


def test_failed_pair_is_excluded_and_reported(method, tmp_path):
    method.side_effect = [shifted(0, 0), BLANK]
    pairs, report = register(tmp_path, 2, skipped={"lone": "no partner"})
    assert [field.excluded for field in pairs.fields] == [None, "blank"]
    assert [entry.get("excluded") or None for entry in report["fields"]] == [None, "blank", "no partner"]
    assert report["conclusion"].startswith("1 of 3 pairs")
    for field in pairs.fields:
        assert np.array_equal(pixels(pairs.image(field, "fixed")), CLEAN) and not pairs.has_mask(field)


def test_store_without_a_usable_pair_leaves_only_its_report(method, tmp_path):
    method.side_effect = [BLANK]
    with pytest.raises(DataError, match=f"no pair can be registered: {NAME}0: blank; are these"):
        register(tmp_path, 1)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.ome.zarr", "q.json"]


def test_picture_of_the_user_is_not_replaced_by_that_of_a_pair(method, tmp_path):
    (tmp_path / "q").mkdir()
    (tmp_path / "q/0000.png").write_text("mine")
    with pytest.raises(OutputError, match="not written by emdiffuse"):
        register(tmp_path, 1)


def split_into(folder, alignment=CHECK):
    split.split_pairs(folder / "a.ome.zarr", alignment, folder / "inputs", folder / "truths")
    return open_volume(folder / "inputs"), open_volume(folder / "truths")


def test_split_cuts_pairs_to_one_size_and_records_their_overlap(method, tmp_path, caplog):
    caplog.set_level("INFO")
    larger = (np.pad(WARPED, [(0, 1), (0, 2)]), np.pad(CLEAN, [(0, 2), (0, 4)]))
    images = [larger, (SCAN, CLEAN), (SCAN, CLEAN)]
    store = write_pairs(tmp_path / "a.ome.zarr", images, 2, sources=[raw_file("a")])
    method.side_effect = [shifted(0, -0.5, (7, 10)), BLANK, shifted(2, 0)]
    inputs, truths = split_into(tmp_path)

    np.testing.assert_array_equal(inputs.array[:, :, :], [WARPED, SCAN])
    first, second = truths.array[:, :, :]
    np.testing.assert_array_equal(first[:, 1:], CLEAN[:, :-1], strict=True)
    np.testing.assert_array_equal(second[:-4], CLEAN[4:])
    assert (inputs.facts.overlap, truths.facts.overlap) == (None, (0, 8, 2, 16))
    assert (inputs.voxel_size, truths.voxel_size) == ((10, 10, 10), (5, 5, 5))
    assert (inputs.intensity.minimum, inputs.intensity.maximum) == (20, max(SCAN.max(), WARPED.max()))
    assert truths.facts.alignment["pairs"] == [f"{NAME}0", f"{NAME}2"]
    assert (inputs.made, truths.made) == split_provenance("a", CHECK, open_pairs(store).facts.made)
    assert f"{NAME}1: blank" in caplog.text


def test_truth_takes_the_brightness_of_the_input_and_is_made_again_only_if_a_stack_is_lost(method, tmp_path):
    write_pairs(tmp_path / "a.ome.zarr", [(SCAN, WARPED)])
    method.return_value = shifted(-1, 0)
    alignment = CHECK.but(equal_brightness=True)
    _, truths = split_into(tmp_path, alignment)
    np.testing.assert_array_equal(pixels(truths)[1:], 2 * WARPED[:-1] + 7)
    assert truths.facts.overlap == (2, 6, 0, 8)

    split_into(tmp_path, alignment)
    assert method.call_count == 1
    shutil.rmtree(tmp_path / "truths")
    split_into(tmp_path, alignment)
    assert method.call_count == 2


@pytest.mark.parametrize("result", [BLANK, shifted(5, 0), shifted(0, 7)])
def test_pairs_without_a_common_region_are_not_split(method, tmp_path, result):
    write_pairs(tmp_path / "a.ome.zarr", [(SCAN, WARPED)])
    method.side_effect = [result]
    with pytest.raises(DataError, match="no region in common"):
        split_into(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["a.ome.zarr"]


def test_every_setting_of_the_registration_changes_the_identity_of_its_result(method, tmp_path):
    method.return_value = shifted(0, 0)
    changes = ({}, {"equal_brightness": True}, {"tolerance": 3}, {"least_correlation": 0.05})
    stores = [register(tmp_path / str(n), 1, CHECK.but(**keys))[0] for n, keys in enumerate(changes)]
    assert len({store.facts.made.hash for store in stores}) == len(changes)
