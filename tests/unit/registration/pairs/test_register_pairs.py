"""Stores of pairs are written for training or split for evaluation, given the registration of each pair."""

import json
import shutil
from unittest import mock

import numpy as np
import pytest
from helpers import INTENSITY, raw_file, write_pairs, write_volume

from emdiffuse.config import Alignment
from emdiffuse.registration.figures import overlay
from emdiffuse.registration.pairs import register_pairs, split
from emdiffuse.registration.pairs.pair import RegisteredPair, RegistrationError, RegistrationLimits
from emdiffuse.registration.provenance import split_provenance, weights_provenance
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.stores.array import create_array
from emdiffuse.stores.facts import PairField
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume

RANDOM = np.random.default_rng(0)
SCAN, WARPED = RANDOM.integers(20, 100, (2, 6, 8), np.uint8)
CLEAN = RANDOM.integers(20, 100, (12, 16), np.uint8)
BINNED = CLEAN.reshape(6, 2, 8, 2).mean((1, 3))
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

    np.testing.assert_allclose(method.call_args.args, [SCAN, BINNED])
    (field,) = pairs.fields
    assert (field.quality, field.likeness, pairs.facts.stage) == (result.quality, (2, 7), "register")
    scan, clean, mask = (pairs.image(field, role) for role in ("moving", "fixed", "mask"))
    np.testing.assert_array_equal(pixels(scan), SCAN)
    np.testing.assert_array_equal(pixels(clean)[:-2, 4:], CLEAN[2:, :-4], strict=True)
    np.testing.assert_array_equal(pixels(mask), np.kron(result.mask, np.ones((2, 2))))
    facts = mask.facts
    assert (facts.stage, facts.kind, facts.dataset, mask.voxel_size) == ("register", "images", "a", (5, 5, 5))

    span = INTENSITY["high"] - INTENSITY["low"]
    scan, binned, warped = (2 * (image - INTENSITY["low"]) / span - 1 for image in (SCAN, BINNED, WARPED))
    name, ncc, before, after, _, path = register_pairs.draw_pair_registration.call_args.args
    assert (name, ncc, path) == (f"{NAME}0", result.quality["ncc"], tmp_path / "q/0000.png")
    np.testing.assert_allclose(before, overlay(scan, binned), atol=1e-6)
    np.testing.assert_allclose(after, np.where(result.mask[..., None], overlay(scan, warped), 1), atol=1e-6)


def test_failed_pair_is_excluded_reported_and_shown_first(method, tmp_path, caplog):
    caplog.set_level("INFO")
    still = shifted(0, 0)
    method.side_effect = [still, BLANK]
    pairs, report = register(tmp_path, 2, skipped={"lone": "no partner"})

    conclusion = f"1 of 3 pairs are aligned. Excluded from training: {NAME}1: blank; lone: no partner."
    assert (report["conclusion"], report["dataset"], report["weights"]) == (conclusion, "a", "shipped")
    assert [{key: value for key, value in entry.items() if value != ""} for entry in report["fields"]] == [
        {"name": f"{NAME}0", "quality": still.quality},
        {"name": f"{NAME}1", "excluded": "blank"},
        {"name": "lone", "excluded": "no partner"},
    ]
    assert f"{NAME}1: blank; excluded from training" in caplog.text and f"a: {conclusion}" in caplog.messages
    assert [field.excluded for field in pairs.fields] == [None, "blank"]
    for field in pairs.fields:
        assert np.array_equal(pixels(pairs.image(field, "fixed")), CLEAN) and not pairs.has_mask(field)
    assert pairs.facts.made.settings == {"kind": "pairs", "least_correlation": 0.3, "tolerance": 1}
    pictures, path = register_pairs.draw_gallery.call_args.args
    titles = [*[f"{NAME}1: excluded"] * 2, f"{NAME}0: before (0.250)", "after (0.750)"]
    assert [title for title, _ in pictures] == titles and path == tmp_path / "q.png"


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


def test_conclusion_has_the_medians_of_the_pairs_that_moved():
    results = [shifted(0, 0), shifted(3, 4, before=0.1), shifted(0, 2, before=0.2), shifted(9, 0, before=0.6)]
    fields = [PairField(group="", name="", quality=result.quality) for result in results]
    assert register_pairs._conclusion(fields, fields) == (
        "4 of 4 pairs are aligned, 3 of them after registration. The median displacement was 5.00 pixels, "
        "and the median correlation went from 0.200 to 0.750."
    )


def test_settings_reach_the_method_and_the_provenance(monkeypatch, tmp_path):
    monkeypatch.setattr("emdiffuse.registration.pairs.raft.OpticalFlow", "flow of {}".format)
    monkeypatch.setattr(register_pairs, "check_pair", lambda *arguments: ("checked", *arguments))
    monkeypatch.setattr(register_pairs, "register_pair", lambda *arguments: arguments)
    settings = Alignment(tolerance=3, least_correlation=0.6, weights="torchvision", equal_brightness=True)
    warp, check = map(register_pairs.registration_method, (settings, settings.but(method="check")))
    assert warp("a", "b") == ("a", "b", "flow of torchvision", RegistrationLimits(correlation=0.6))
    assert check("a", "b") == ("checked", "a", "b", 3, 0.6)

    pairs = open_pairs(write_pairs(tmp_path / "a.ome.zarr", [(SCAN, SCAN)]))
    made = register_pairs._provenance(pairs, settings)
    assert made.settings == {"kind": "pairs", "least_correlation": 0.6, "equal_brightness": True}
    assert made.settings["equal_brightness"] is True
    assert (made.name, made.inputs) == ("a", (pairs.facts.made, weights_provenance("torchvision")))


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

    np.testing.assert_allclose(method.call_args.args, [SCAN, BINNED])
    np.testing.assert_array_equal(inputs.array[:, :, :], [WARPED, SCAN])
    first, second = truths.array[:, :, :]
    np.testing.assert_array_equal(first[:, 1:], CLEAN[:, :-1], strict=True)
    np.testing.assert_array_equal(second[:-4], CLEAN[4:])
    assert (inputs.facts.overlap, truths.facts.overlap) == (None, (0, 8, 2, 16))
    assert (inputs.voxel_size, truths.voxel_size) == ((10, 10, 10), (5, 5, 5))
    assert (inputs.intensity.minimum, inputs.intensity.maximum) == (20, max(SCAN.max(), WARPED.max()))
    conclusion = (
        "In 2 of 3 pairs, the ground truth was registered onto the input (median displacement 2.5 pixels). "
        "The 8 x 14 pixels that it covers in all of them are scored."
    )
    acquired = open_pairs(store).facts
    assert (inputs.made, truths.made) == split_provenance("a", CHECK, acquired.made)
    for facts in (inputs.facts, truths.facts):
        assert facts.alignment == {"conclusion": conclusion, "pairs": [f"{NAME}0", f"{NAME}2"]}
        assert (facts.kind, facts.dataset, facts.sources) == ("images", "a", acquired.sources)
    assert f"{NAME}1: blank; it is neither restored" in caplog.text and f"a: {conclusion}" in caplog.messages


def test_truth_takes_the_brightness_of_the_input_and_is_made_again_only_if_a_stack_is_lost(method, tmp_path):
    write_pairs(tmp_path / "a.ome.zarr", [(SCAN, WARPED)])
    method.return_value = shifted(-1, 0)
    alignment = CHECK.but(equal_brightness=True)
    _, truths = split_into(tmp_path, alignment)
    np.testing.assert_array_equal(pixels(truths)[1:], 2 * WARPED[:-1] + 7)
    assert truths.facts.overlap == (2, 6, 0, 8)
    assert "and given its brightness and contrast. The 4 x 8 pixels" in truths.facts.alignment["conclusion"]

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


def test_stack_of_images_keeps_an_inverted_contrast_and_is_written_in_parts(tmp_path, monkeypatch):
    monkeypatch.setattr(
        split,
        "create_image_array",
        lambda path, shape, dtype: create_array(path, shape, dtype, chunk=(1, 4, 4)),
    )
    template = open_volume(
        write_volume(tmp_path / "t.ome.zarr", SCAN[None], (1, 2, 2), intensity=INTENSITY | {"invert": True})
    )
    images = [SCAN, WARPED + 100]
    files = [tmp_path / "0.npy", tmp_path / "1.npy"]
    for file, image in zip(files, images, strict=True):
        np.save(file, image)
    split._write_stack(tmp_path / "out", files, template, template.facts)
    stack = open_volume(tmp_path / "out")
    np.testing.assert_array_equal(stack.array[:, :, :], images)
    assert stack.intensity.invert and stack.intensity.matched is None
    assert stack.intensity.highs[0] < stack.intensity.lows[1]
