"""Aligned tissue passes, whatever its direction; misaligned slices do not."""

import errno
import json
import os

import numpy as np
import pytest
import tifffile
from helpers import raw_file, write_volume

from emdiffuse.config import Alignment
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import alignment_check
from emdiffuse.registration.stacks.alignment_check import check_alignment, check_stack, needs_alignment
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.volume import open_volume

MARGIN = 8


@pytest.fixture(scope="module")
def real_tissue(real_data):
    return tifffile.imread(real_data / "medulla_training1_250.tif", key=range(41, 209))[:, 29:221, 29:221]


def shifted(values, shifts):
    """Return slices with tissue shifted by (y, x), mirrored at the edges."""
    _, height, width = values.shape
    padded = np.pad(values, [(0, 0), (MARGIN, MARGIN), (MARGIN, MARGIN)], mode="reflect")
    corners = [(MARGIN - y, MARGIN - x) for y, x in shifts]
    return np.stack([padded[z, y : y + height, x : x + width] for z, (y, x) in enumerate(corners)])


def looked_at(values, distance, tolerance=1.0):
    return check_stack(ArraySource(values.astype(np.float32)), distance, tolerance)


def by_slice(entries):
    return {entry["slice"]: np.array([entry["y"], entry["x"]]) for entry in entries}


@pytest.mark.slow
@pytest.mark.parametrize("distance", [1, 6])
@pytest.mark.parametrize("name", ["real_tissue", "specimen"])
def test_real_tissue_counts_as_aligned(request, name, distance):
    values = request.getfixturevalue(name)[::distance][:12]
    report = looked_at(values, distance)
    assert report["aligned"], report["conclusion"]
    assert report["jitter"]["largest"] < (0.4 if distance == 1 else 2.0)


@pytest.mark.parametrize("displaced", [pytest.param(0, marks=pytest.mark.exhaustive), 4])
def test_resin_is_not_judged_but_the_tissue_after_it_is(specimen, displaced):
    z, _, x = np.indices(specimen[:10].shape)
    values = np.where(x < 70 * (z - 3), specimen[:10], 190) + np.random.default_rng(0).normal(0, 4, x.shape)
    values[8] = np.roll(values[8], displaced, 0)
    report = looked_at(values, 1)
    assert report["aligned"] == (not displaced) and all(z > 6 for z in report["exceeding"])
    resin = looked_at(values[:4], 1)
    assert resin["aligned"] and not resin["conclusive"]


def test_displaced_slice_is_found_and_measured(specimen):
    size = (3, -4)
    shifts = np.zeros((12, 2), int)
    shifts[5] = size
    report = looked_at(shifted(specimen[:12], shifts), 1)
    assert not report["aligned"]
    np.testing.assert_allclose(by_slice(report["slices"])[5], size, atol=0.4)
    # its neighbours appear off by half, in the opposite direction
    np.testing.assert_allclose(by_slice(report["slices"])[4], np.array(size) / -2, atol=0.4)
    assert report["exceeding"] == [4, 5, 6]
    assert "slice 5 by" in report["reason"].split(",")[0]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["real_tissue", "specimen"])
def test_jitter_is_found_at_60_nm_spacing(request, name):
    values = request.getfixturevalue(name)[::6][:11]
    shifts = np.zeros((len(values), 2), int)
    shifts[[2, 5, 8]] = (4, 2), (-3, 4), (0, -5)
    report = looked_at(shifted(values, shifts), 6)
    assert not report["aligned"]
    assert {2, 5, 8} & set(report["exceeding"])


@pytest.mark.exhaustive
def test_jump_beyond_the_search_range_does_not_count_as_aligned(specimen):
    values = specimen[:12].copy()
    values[5] = np.roll(values[5], 40, axis=1)
    report = looked_at(values, 1)
    assert not report["aligned"]
    assert report["jitter"]["largest"] == pytest.approx(40, abs=1)


@pytest.mark.slow
@pytest.mark.parametrize(("z", "size"), [(1, 4), (16, 12), (47, 3), (99, 30), (50, 0)])
def test_single_jump_in_a_long_volume_is_found(specimen, z, size):
    forwards_and_back = np.concatenate([specimen[:50], specimen[50:0:-1]])[:, :96]
    values = np.concatenate([forwards_and_back[:z, :, :96], forwards_and_back[z:, :, size : size + 96]])
    report = looked_at(values, 1)
    suspects = {*report["exceeding"], *report["unrelated"]}
    assert bool(suspects) == bool(size)
    assert suspects <= {z - 1, z}


def test_blank_slices_are_skipped_and_reported(specimen):
    values = specimen[:8, :120, :120].copy()
    values[4] = 0
    report = looked_at(values, 1)
    assert report["aligned"]
    assert report["blank"] == [4]
    assert sorted(by_slice(report["pairs"])) == [0, 1, 2, 3, 5, 6]  # the blank one is bridged
    assert sorted(by_slice(report["slices"])) == [1, 2, 3, 6]
    values[1:] = 0
    assert not looked_at(values, 1)["conclusive"]


@pytest.mark.parametrize(("shape", "distance"), [((2, 40, 50), 1), ((3, 5, 7), 1)])
def test_small_fields_are_not_judged(specimen, shape, distance):
    values = specimen[::distance][tuple(slice(n) for n in shape)].copy()
    values[1] = np.roll(values[1], shape[1] // 2, axis=0)
    report = looked_at(values, distance)
    assert report["aligned"]
    assert not report["conclusive"]
    assert "too few to judge" in report["conclusion"]


@pytest.mark.parametrize(("distance", "count"), [pytest.param(4, 12, marks=pytest.mark.exhaustive), (6, 4)])
def test_uneven_real_tissue_is_not_refused_for_its_corners(real_data, distance, count):
    values = tifffile.imread(real_data / "medulla_training2_250.tif")[121::distance][:count]
    report = looked_at(values, distance)
    assert report["aligned"] and report["conclusive"], report["conclusion"]


def test_two_slices_are_judged_by_their_drift(specimen):
    report = looked_at(specimen[:2], 1)
    assert (by_slice(report["slices"]), report["aligned"], report["conclusive"]) == ({}, True, True)
    report = looked_at(shifted(specimen[:2], [(0, 0), (5, 0)]), 1)
    assert not report["aligned"]


@pytest.fixture
def acquired(tmp_path, specimen):
    path = tmp_path / "sample.ome.zarr"
    return write_volume(path, specimen[:4], (10.0, 10.0, 10.0), stage="acquire", sources=[raw_file("a")])


@pytest.fixture
def no_figure(monkeypatch):
    monkeypatch.setattr("emdiffuse.registration.stacks.alignment_check.draw_quality", lambda *_: None)


def paths(folder):
    return folder / "registered.ome.zarr", folder / "quality.json", folder / "quality.png"


def chunks(path):
    return [file for file in sorted((path / "0" / "c").rglob("*")) if file.is_file()]


def test_aligned_volume_is_passed_on_without_a_copy(tmp_path, acquired, specimen):
    out, quality, figure = paths(tmp_path)
    check_alignment(acquired, Alignment(), out, quality, figure)
    volume, before = open_volume(out), open_volume(acquired)
    np.testing.assert_array_equal(volume.array[:, :, :], specimen[:4])
    assert volume.voxel_size == before.voxel_size
    for key in ("dataset", "sources", "intensity"):
        assert getattr(volume.facts, key) == getattr(before.facts, key)
    assert volume.facts.stage == "register"
    assert volume.facts.alignment["aligned"] is True
    assert "pairs" not in volume.facts.alignment
    for one, other in zip(chunks(acquired), chunks(out), strict=True):
        assert one.samefile(other)
    assert not (acquired / "0/zarr.json").samefile(out / "0/zarr.json")
    report = json.loads(quality.read_text())
    assert report["conclusion"].startswith("The slices are aligned: ")
    assert [pair["slice"] for pair in report["pairs"]] == list(range(3))
    assert figure.read_bytes().startswith(b"\x89PNG")
    assert sorted(path.name for path in tmp_path.iterdir()) == [
        "quality.json", "quality.png", "registered.ome.zarr", "sample.ome.zarr",
    ]  # fmt: skip
    write_volume(acquired, specimen[:4] // 2, (10.0, 10.0, 10.0))  # the result outlives its input
    np.testing.assert_array_equal(open_volume(out).array[:, :, :], specimen[:4])


@pytest.mark.usefixtures("no_figure")
def test_volume_is_copied_across_file_systems(tmp_path, acquired, specimen, monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.EXDEV, "another file system")

    monkeypatch.setattr(os, "link", refuse)
    out, quality, figure = paths(tmp_path)
    check_alignment(acquired, Alignment(), out, quality, figure)
    np.testing.assert_array_equal(open_volume(out).array[:, :, :], specimen[:4])
    assert not chunks(acquired)[0].samefile(chunks(out)[0])


@pytest.mark.usefixtures("no_figure")
def test_volume_with_one_displaced_slice_is_passed_on_with_a_warning(tmp_path, specimen, caplog):
    shifts = np.zeros((9, 2), int)
    shifts[3] = (4, -3)
    volume = write_volume(
        tmp_path / "bad.ome.zarr", shifted(specimen[:9, :100, :100], shifts), (10.0, 10.0, 10.0)
    )
    out, quality, figure = paths(tmp_path)
    check_alignment(volume, Alignment(), out, quality, figure)
    assert 3 in open_volume(out).facts.alignment["exceeding"]
    assert "not aligned: slice 3 by" in caplog.text


@pytest.mark.slow
def test_misaligned_volume_is_not_passed_on(tmp_path, specimen):
    shifts = np.zeros((12, 2), int)
    shifts[1::2] = (2, -2)
    shifts[7] = (4, -3)
    volume = write_volume(tmp_path / "bad.ome.zarr", shifted(specimen[:12], shifts), (10.0, 10.0, 10.0))
    out, quality, figure = paths(tmp_path)
    with pytest.raises(DataError) as caught:
        check_alignment(volume, Alignment(), out, quality, figure)
    sentence = str(caught.value)
    assert sentence.startswith(f"{volume}: ") and "slice 7 by " in sentence
    assert "`alignment.tolerance`" in sentence
    assert "\n" not in sentence
    assert not out.exists()
    assert json.loads(quality.read_text())["aligned"] is False
    assert figure.exists()
    check_alignment(volume, Alignment(tolerance=8), out, quality, figure)
    assert open_volume(out).facts.alignment["tolerance"] == 8


@pytest.mark.usefixtures("no_figure")
def test_full_disk_leaves_nothing(tmp_path, acquired, monkeypatch):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "link", full)
    out, quality, figure = paths(tmp_path)
    with pytest.raises(OSError, match="No space left"):
        check_alignment(acquired, Alignment(), out, quality, figure)
    assert not out.exists()
    assert not [path for path in tmp_path.iterdir() if path.name.startswith(".")]


TISSUE = np.s_[100:1100, 200:2200]


CENTRE = np.s_[500:800, 900:1200]


CORNERS = [
    np.s_[100:400, 200:500],
    np.s_[800:1100, 1900:2200],
    np.s_[100:400, 1900:2200],
    np.s_[800:1100, 200:500],
]


@pytest.fixture
def checked(monkeypatch):
    """A function that checks four slices, and returns the measured fields and the quality."""

    def check(pixels, tissue=TISSUE, spacing=1, displaced=None):
        fields = []

        def judge(links, solution, settings, field, is_applied):
            fields.append(field)
            return {"aligned": is_applied or field != displaced, "conclusion": "Judged.", "field": field}

        monkeypatch.setattr(alignment_check, "tissue_region", lambda *_: tissue)
        monkeypatch.setattr(alignment_check, "tissue_field", lambda *_: CENTRE)
        monkeypatch.setattr(alignment_check, "measure_and_solve", lambda *_: (None, None))
        monkeypatch.setattr(alignment_check, "judge_alignment", judge)
        source = ArraySource(np.broadcast_to(np.uint8(0), (4, 1200, 2400)))
        return fields, check_stack(source, spacing, voxels=4 * pixels)

    return check


def test_large_stack_is_judged_by_the_worst_of_its_centre_and_corners(checked):
    fields, quality = checked(5 * 300**2, displaced=CORNERS[2])
    assert fields == [CENTRE, *CORNERS] and quality["field"] == CORNERS[2]
    assert quality["conclusion"].startswith(
        "Judged. Only 22.50 % of the field was checked, in the centre and in"
    )


@pytest.mark.parametrize(
    ("count", "where"), [(0.5, "the centre;"), (1.9, "the centre;"), (2, "the centre and")]
)
def test_fields_stay_large_enough_for_the_spacing_and_become_fewer(checked, count, where):
    fields, quality = checked(int(count * 300**2), spacing=10.8)
    assert fields == [CENTRE, *CORNERS][: max(int(count), 1)] and where in quality["conclusion"]


def test_strip_has_only_two_corners(checked):
    fields, _ = checked(5 * 300**2, tissue=np.s_[100:350, 200:2200])
    assert fields == [CENTRE, np.s_[100:350, 200:500], np.s_[100:350, 1900:2200]]


@pytest.mark.parametrize(("tissue", "pixels"), [(TISSUE, 2_000_000), (np.s_[0:128, 9:521], 10)])
def test_tissue_is_checked_whole_if_it_fits(checked, tissue, pixels):
    fields, quality = checked(pixels, tissue)
    assert fields == [tissue] and quality["conclusion"] == "Judged."


SOUND = {"aligned": True, "unrelated": []}


DISPLACED = {"aligned": False, "unrelated": [1]}


UNRELATED = {"aligned": True, "unrelated": [1]}


@pytest.mark.parametrize(
    ("height", "stored", "screened", "is_needed", "is_warned"),
    [
        (32, SOUND, DISPLACED, False, False),
        (32, SOUND | {"aligned": False}, SOUND, False, False),
        (32, UNRELATED, SOUND, False, False),
        (32, UNRELATED, UNRELATED, False, True),
        (32, DISPLACED, DISPLACED, True, False),
        (31, DISPLACED, DISPLACED, False, False),
    ],
)
def test_stack_needs_alignment_unless_odd_slices_explain_it(
    monkeypatch, height, stored, screened, is_needed, is_warned
):
    source, corrected = (ArraySource(np.zeros((3, height, 128), np.uint8)) for _ in range(2))
    corrected.correction_history = "repaired"
    warnings = []
    monkeypatch.setattr("emdiffuse.acquisition.defects.screening.screen_stack", lambda _: corrected)
    monkeypatch.setattr(alignment_check, "warn_once", lambda *parts: warnings.append(parts[-1]))
    monkeypatch.setattr(
        alignment_check, "check_stack", lambda stack, _, voxels: stored if stack is source else screened
    )
    assert needs_alignment(source, 1) == is_needed
    assert ["after slice 1 " in warning for warning in warnings] == [True] * is_warned
