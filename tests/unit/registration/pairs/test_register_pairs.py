"""Stores of pairs are registered for training, or split for evaluation. A simple flow stands in for RAFT."""

import json
import re
import shutil

import numpy as np
import pytest
import simulated
from blank_figures import draw_empty_figure
from helpers import raw_file, write_pairs
from matplotlib.figure import Figure

from emdiffuse.config import Alignment
from emdiffuse.imaging.resampling import block_means
from emdiffuse.registration import figures
from emdiffuse.registration.pairs import register_pairs, split
from emdiffuse.registration.provenance import split_provenance
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume

NAME = "cell_1/noise_level_1/image"
CHECK, WARP = Alignment(method="check"), Alignment(method="warp")


def clean_image(y=0, x=0, shape=(96, 128)):
    """Return a field that begins at an offset (y, x) from that of `CLEAN`."""
    return simulated.tissue()[30, 10 + y :, 10 + x :][: shape[0], : shape[1]]


def scan_of(image):
    return block_means(image, 2).round().astype(np.uint8)


CLEAN = clean_image()
SCAN = scan_of(CLEAN)


def pixels(volume):
    return volume.array[:, :, :][0]


@pytest.fixture(autouse=True)
def _without_network_and_figures(monkeypatch):
    monkeypatch.setattr("emdiffuse.registration.pairs.raft.OpticalFlow", lambda _: simulated.optical_flow)
    for name in ("draw_gallery", "draw_pair_registration"):
        monkeypatch.setattr(register_pairs, name, draw_empty_figure)


def register(folder, images, alignment=CHECK, **facts):
    (folder / "q").mkdir(parents=True, exist_ok=True)
    store = write_pairs(folder / "a.ome.zarr", images, 2, stage="acquire", **facts)
    register_pairs.register_pairs(store, alignment, folder / "out", folder / "q.json", folder / "q.png")
    return open_pairs(folder / "out"), json.loads((folder / "q.json").read_bytes())


def test_clean_image_is_warped_at_its_own_resolution_and_gets_a_mask(tmp_path):
    darker = SCAN // 2 + 20
    pairs, report = register(tmp_path, [(darker, clean_image(6, -8))], WARP.but(equal_brightness=True))

    (field,) = pairs.fields
    scan, clean, mask = (pairs.image(field, role) for role in ("moving", "fixed", "mask"))
    np.testing.assert_array_equal(pixels(scan), darker)
    assert pixels(clean).dtype == np.uint8 and pixels(clean).shape == pixels(mask).shape == CLEAN.shape
    assert np.abs(pixels(clean) - CLEAN.astype(int))[pixels(mask) > 0].mean() < 2
    assert pixels(mask)[10:-4, 4:-12].all() and not pixels(mask)[:6].any() and not pixels(mask)[:, -8:].any()
    assert (clean.voxel_size, mask.voxel_size, scan.voxel_size) == ((5, 5, 5), (5, 5, 5), (10, 10, 10))
    assert {pairs.facts.stage, clean.facts.stage, mask.facts.stage} == {"register"}
    gain, offset = field.likeness
    assert gain * CLEAN.mean() + offset == pytest.approx(darker.mean(), abs=2) and 0.4 < gain < 0.6
    distance, before, after = map(float, re.findall(r"\d+\.\d+", report["conclusion"]))
    assert (
        distance == pytest.approx(np.hypot(3, 4), abs=0.2) and before < 0.8 < after
    )  # in pixels of the scan


def test_failed_pair_is_excluded_and_reported(tmp_path, caplog):
    pairs, report = register(tmp_path, [(0 * SCAN, CLEAN), (SCAN, CLEAN)], skipped={"lone": "no partner"})
    blank, sound = pairs.fields
    assert "blank" in blank.excluded and sound.excluded is None and sound.likeness is None
    assert [entry.get("excluded") for entry in report["fields"]] == [blank.excluded, None, "no partner"]
    assert report["conclusion"].startswith("1 of 3 pairs") and "lone: no partner" in report["conclusion"]
    assert f"{NAME}0: {blank.excluded}" in caplog.text
    for field in pairs.fields:
        assert np.array_equal(pixels(pairs.image(field, "fixed")), CLEAN) and not pairs.has_mask(field)


def test_gallery_begins_with_the_failed_pairs_and_those_that_moved_most(tmp_path, monkeypatch):
    drawn = []
    monkeypatch.setattr(register_pairs, "draw_gallery", figures.draw_gallery)
    monkeypatch.setattr(Figure, "savefig", lambda figure, path, **_: drawn.append(figure) or path.touch())
    register(tmp_path, [(SCAN, CLEAN), (SCAN, clean_image(4, 0)), (0 * SCAN, CLEAN)], WARP)
    panels = drawn[0].axes
    assert [panel.get_title().split(":")[0] for panel in panels[::2]] == [f"{NAME}{n}" for n in (2, 1, 0)]
    before, after = (panel.images[0].get_array() for panel in panels[2:4])
    assert np.ptp(after, axis=-1).mean() < np.ptp(before, axis=-1).mean() / 4  # images that agree look grey
    assert (after[0] == 1).all()  # the clean image does not cover the first row


def test_store_without_a_usable_pair_leaves_only_its_report(tmp_path):
    shifted = [(SCAN, clean_image(0, 6))]
    with pytest.raises(DataError, match=rf"no pair can be registered: {NAME}0: .* [23]\.\d pixels"):
        register(tmp_path, shifted)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.ome.zarr", "q", "q.json", "q.png"]
    register(tmp_path, shifted, CHECK.but(tolerance=4))
    assert (tmp_path / "q/0000.png").exists()


def test_picture_of_the_user_is_not_replaced_by_that_of_a_pair(tmp_path):
    (tmp_path / "q").mkdir()
    (tmp_path / "q/0000.png").write_text("mine")
    with pytest.raises(OutputError, match="not written by emdiffuse"):
        register(tmp_path, [(SCAN, CLEAN)])


def test_least_correlation_also_limits_the_pairs_that_are_warped():
    noisy = simulated.with_noise(SCAN, 60)
    with pytest.raises(DataError, match="same field"):
        register_pairs.registration_method(WARP.but(least_correlation=0.95))(noisy, SCAN)


def split_into(folder, alignment=CHECK):
    split.split_pairs(folder / "a.ome.zarr", alignment, folder / "inputs", folder / "truths")
    return open_volume(folder / "inputs"), open_volume(folder / "truths")


def test_split_cuts_pairs_to_one_size_and_records_their_overlap(tmp_path, caplog):
    larger = (scan_of(clean_image(shape=(100, 136))), clean_image(0, 7, (100, 136)))
    images = [larger, (0 * SCAN, CLEAN), (SCAN, clean_image(-9, 0))]
    store = write_pairs(tmp_path / "a.ome.zarr", images, 2, sources=[raw_file("a")])
    inputs, truths = split_into(tmp_path, WARP)

    np.testing.assert_array_equal(inputs.array[:, :, :], [SCAN, SCAN])
    # The truths lack 9 rows at the bottom and 7 columns on the left, and the overlap has whole input pixels.
    top, bottom, left, right = truths.facts.overlap
    assert (top, bottom, left, right) == pytest.approx((0, 96 - 9, 7, 128), abs=3.5)
    assert bottom % 2 == left % 2 == 0 and inputs.facts.overlap is None
    assert np.abs(truths.array[:, :, :] - CLEAN.astype(int))[:, top:bottom, left:right].mean() < 2
    assert (inputs.voxel_size, truths.voxel_size) == ((10, 10, 10), (5, 5, 5))
    assert (inputs.intensity.minimum, inputs.intensity.maximum) == (SCAN.min(), SCAN.max())
    assert truths.facts.alignment["pairs"] == [f"{NAME}0", f"{NAME}2"]
    numbers = re.findall(r"[\d.]*\d", truths.facts.alignment["conclusion"])
    assert list(map(float, numbers)) == pytest.approx(
        [2, 3, (7 + 9) / 2, bottom - top, right - left], abs=0.4
    )
    assert (inputs.made, truths.made) == split_provenance("a", WARP, open_pairs(store).facts.made)
    assert (inputs.facts.kind, inputs.facts.dataset, inputs.facts.stage) == ("images", "a", "register")
    assert truths.facts.sources == open_pairs(store).facts.sources
    assert f"{NAME}1: " in caplog.text


def test_truth_takes_the_brightness_of_the_input_and_is_made_again_only_if_a_stack_is_lost(tmp_path):
    write_pairs(tmp_path / "a.ome.zarr", [(SCAN, SCAN // 2 + 20)])
    alignment = CHECK.but(equal_brightness=True)
    _, truths = split_into(tmp_path, alignment)
    np.testing.assert_allclose(pixels(truths), SCAN, atol=2)

    (tmp_path / "inputs/mark").touch()
    split_into(tmp_path, alignment)
    assert (tmp_path / "inputs/mark").exists()
    (tmp_path / "inputs/mark").unlink()
    shutil.rmtree(tmp_path / "truths")
    np.testing.assert_allclose(pixels(split_into(tmp_path, alignment)[1]), SCAN, atol=2)


def test_pairs_without_a_common_region_are_not_split(tmp_path):
    write_pairs(tmp_path / "a.ome.zarr", [(0 * SCAN, SCAN)])
    with pytest.raises(DataError, match="no region in common"):
        split_into(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["a.ome.zarr"]


def test_every_setting_of_the_registration_changes_the_identity_of_its_result(tmp_path):
    changes = ({}, {"equal_brightness": True}, {"tolerance": 3}, {"least_correlation": 0.05})
    stores = [
        register(tmp_path / str(n), [(SCAN[:24, :24], CLEAN[:48, :48])], CHECK.but(**keys))[0]
        for n, keys in enumerate(changes)
    ]
    assert len({store.facts.made.hash for store in stores}) == len(changes)
