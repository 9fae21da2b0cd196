"""Aligned tissue passes, whatever its direction; misaligned slices do not."""

import errno
import json
import os
import re

import numpy as np
import pytest
import tifffile
from blank_figures import draw_empty_figure
from helpers import raw_file, write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Alignment
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import alignment_check
from emdiffuse.registration.stacks.alignment_check import (
    check_alignment,
    check_stack,
    needs_alignment,
    quality_report,
)
from emdiffuse.registration.stacks.spacing import spacing_for_denoising
from emdiffuse.runtime.errors import AccessError, DataError
from emdiffuse.stores.volume import open_volume

MARGIN = 8
NOISE = np.random.default_rng(0).standard_normal((2, 112, 128), np.float32)
TISSUE, OTHER_TISSUE = gaussian_filter(NOISE, (0, 1.3, 1.3), mode="wrap")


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
    z, _, x = np.indices((10, 96, 128))
    values = np.where(x < 50 * (z - 3), specimen[:10, :96, :128], 190) + np.random.default_rng(0).normal(
        0, 4, x.shape
    )
    values[8] = np.roll(values[8], displaced, 0)
    report = looked_at(values, 1)
    assert report["aligned"] == (not displaced) and all(z > 6 for z in report["exceeding"])
    resin = looked_at(values[:4], 1)
    assert resin["aligned"] and not resin["conclusive"]


def test_displaced_slice_is_found_and_measured(specimen):
    size = (3, -4)
    shifts = np.zeros((9, 2), int)
    shifts[5] = size
    report = looked_at(shifted(specimen[:9, :112, :128], shifts), 1)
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
    values = specimen[:8, :72, :96].copy()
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
    values = tifffile.imread(real_data / "medulla_training2_250.tif", key=range(121, 250, distance)[:count])
    report = looked_at(values, distance)
    assert report["aligned"] and report["conclusive"], report["conclusion"]


def test_two_slices_are_judged_by_their_drift(specimen):
    report = looked_at(specimen[:2, :96, :96], 1)
    assert (by_slice(report["slices"]), report["aligned"], report["conclusive"]) == ({}, True, True)
    report = looked_at(shifted(specimen[:2, :96, :96], [(0, 0), (5, 0)]), 1)
    assert not report["aligned"]


@pytest.fixture
def acquired(tmp_path, specimen):
    path = tmp_path / "sample.ome.zarr"
    return write_volume(
        path, specimen[:3, :72, :96], (10.0, 10.0, 10.0), stage="acquire", sources=[raw_file("a")]
    )


@pytest.fixture
def no_figure(monkeypatch):
    monkeypatch.setattr(alignment_check, "draw_quality", draw_empty_figure)


def paths(folder):
    return folder / "registered.ome.zarr", folder / "quality.json", folder / "quality.png"


def chunks(path):
    return [file for file in sorted((path / "0" / "c").rglob("*")) if file.is_file()]


def test_aligned_volume_is_passed_on_without_a_copy(tmp_path, acquired, specimen):
    out, quality, figure = paths(tmp_path)
    check_alignment(acquired, Alignment(), out, quality, figure)
    volume, before = open_volume(out), open_volume(acquired)
    np.testing.assert_array_equal(volume.array[:, :, :], specimen[:3, :72, :96])
    assert volume.voxel_size == before.voxel_size
    for key in ("dataset", "sources", "intensity"):
        assert getattr(volume.facts, key) == getattr(before.facts, key)
    assert volume.facts.stage == "register"
    assert volume.facts.alignment["aligned"] is True
    assert "pairs" not in volume.facts.alignment and volume.made.inputs == (before.made,)
    for one, other in zip(chunks(acquired), chunks(out), strict=True):
        assert one.samefile(other)
    assert not (acquired / "0/zarr.json").samefile(out / "0/zarr.json")
    report = json.loads(quality.read_text())
    assert report["conclusion"].startswith("The slices are aligned: ")
    assert [pair["slice"] for pair in report["pairs"]] == [0, 1]
    assert figure.read_bytes().startswith(b"\x89PNG")
    assert sorted(path.name for path in tmp_path.iterdir()) == [
        "quality.json", "quality.png", "registered.ome.zarr", "sample.ome.zarr",
    ]  # fmt: skip
    write_volume(acquired, specimen[:3, :72, :96] // 2, (10.0, 10.0, 10.0))  # the result outlives its input
    np.testing.assert_array_equal(open_volume(out).array[:, :, :], specimen[:3, :72, :96])


@pytest.mark.usefixtures("no_figure")
def test_volume_is_copied_across_file_systems(tmp_path, acquired, specimen, monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.EXDEV, "another file system")

    monkeypatch.setattr(os, "link", refuse)
    out, quality, figure = paths(tmp_path)
    check_alignment(acquired, Alignment(), out, quality, figure)
    np.testing.assert_array_equal(open_volume(out).array[:, :, :], specimen[:3, :72, :96])
    assert not chunks(acquired)[0].samefile(chunks(out)[0])


@pytest.mark.usefixtures("no_figure")
def test_volume_with_one_displaced_slice_is_passed_on_with_a_warning(tmp_path, specimen, caplog):
    shifts = np.zeros((9, 2), int)
    shifts[3] = (4, -3)
    volume = write_volume(
        tmp_path / "bad.ome.zarr", shifted(specimen[:9, :72, :96], shifts), (10.0, 10.0, 10.0)
    )
    out, quality, figure = paths(tmp_path)
    check_alignment(volume, Alignment(), out, quality, figure)
    assert 3 in open_volume(out).facts.alignment["exceeding"]
    assert "not aligned: slice 3 by" in caplog.text


@pytest.mark.usefixtures("no_figure")
def test_misaligned_volume_is_passed_on_only_if_the_user_says_so(tmp_path, specimen):
    values = shifted(specimen[:5, :72, :96], [(0, 0), (2, -2), (0, 0), (4, -3), (0, 0)])
    volume = write_volume(tmp_path / "bad.ome.zarr", values, (10.0, 10.0, 10.0), dataset="cells")
    out, quality, figure = paths(tmp_path)
    with pytest.raises(DataError, match=r"bad\.ome\.zarr: .*slice 3 by .*`alignment\.tolerance`"):
        check_alignment(volume, Alignment(), out, quality, figure)
    assert figure.exists() and not out.exists()
    report = json.loads(quality.read_text())
    assert (report["dataset"], report["aligned"], report["doubt"]) == ("cells", False, "")
    check_alignment(volume, Alignment(method="check"), out, quality, figure)  # "do not align"
    assert "not aligned" in open_volume(out).facts.warnings[0]
    check_alignment(volume, Alignment(tolerance=8), out, quality, figure)
    assert open_volume(out).facts.alignment["tolerance"] == 8


@pytest.mark.usefixtures("no_figure")
def test_report_remarks_on_other_tissue_on_a_drift_and_on_a_small_field(tmp_path, caplog):
    slices = [np.roll(TISSUE, rows, 0) for rows in (0, 5, 10, 15)]
    values = np.stack([*slices, OTHER_TISSUE])
    volume = write_volume(tmp_path / "v.ome.zarr", values, (8, 5, 4))
    out, quality, figure = paths(tmp_path)
    check_alignment(volume, Alignment(tolerance=3), out, quality, figure)
    report = json.loads(quality.read_text())
    assert "v: the tissue does not continue after slice 3" in caplog.text
    assert "after slice 3" in report["conclusion"] and report["conclusion"].endswith(report["caveat"])
    assert re.search(r"drifts by (59|60|61) nm", report["conclusion"])  # 15 pixels of 4 nm
    assert report["limits"]["drift"] == 3 * 8 / 4  # the tolerance times the spacing in pixels


@pytest.mark.parametrize(
    ("kind", "size", "distance", "doubt"),
    [
        ("volume", (14, 5, 4), 3.5, ""),
        ("volume", (4, 4, 4), 3, "stated to be 4 nm apart, but the images suggest about 12 nm"),
        ("images", (14, 5, 4), 3.5, ""),
        ("images", (4, 4, 4), 3, ""),
    ],
)
def test_spacing_without_gaps_is_estimated_and_that_of_a_volume_doubted(
    tmp_path, kind, size, distance, doubt
):
    isotropic = gaussian_filter(
        np.random.default_rng(0).normal(size=(13, 100, 120)), 3, output=np.float32, mode="wrap"
    )
    volume = open_volume(write_volume(tmp_path / "v.ome.zarr", isotropic[:9:3], size, kind=kind))
    assert spacing_for_denoising(alignment_check.CachedVolume(volume), size[0] / size[2]) == distance
    assert quality_report(volume, {})["doubt"].removeprefix("the slices are ") == doubt


@pytest.mark.usefixtures("no_figure")
def test_full_disk_leaves_nothing(tmp_path, acquired, monkeypatch):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "link", full)
    out, quality, figure = paths(tmp_path)
    with pytest.raises(AccessError, match="is full"):
        check_alignment(acquired, Alignment(), out, quality, figure)
    assert not out.exists()
    assert not [path for path in tmp_path.iterdir() if path.name.startswith(".")]


@pytest.fixture
def check_in_part(specimen, monkeypatch):
    """A function that checks two slices of 150 x 184 pixels within a budget of some fields of 70 x 70."""
    monkeypatch.setattr(alignment_check, "MIN_FIELD_SIDE", 70)

    def check(fields, displaced=np.s_[:0, :0]):
        values = specimen[[30, 30], :150]
        values[1][displaced] = specimen[30, 3:153][displaced]
        return check_stack(ArraySource(values), 1, voxels=int(2 * fields * 70**2))

    return check


@pytest.mark.parametrize("rows", [[0, 70], [80, 150]])
@pytest.mark.parametrize("columns", [[0, 70], [114, 184]])
def test_large_stack_is_judged_by_the_worst_of_its_centre_and_corners(check_in_part, rows, columns):
    quality = check_in_part(5, displaced=(slice(*rows), slice(*columns)))
    assert not quality["aligned"] and quality["field"] == [rows, columns]


@pytest.mark.parametrize(
    ("fields", "remark"),
    [
        (0.5, "17.75 % of the field was checked, in the centre;"),
        (2.5, "35.51 % of the field was checked, in the centre and"),
    ],
)
def test_smaller_budget_checks_fewer_fields_and_says_so(check_in_part, fields, remark):
    """One field is 17.75 % of a slice."""
    quality = check_in_part(fields)
    assert quality["field"] == [[40, 110], [57, 127]] and remark in quality["conclusion"]


def test_tissue_is_checked_whole_if_it_fits(check_in_part):
    quality = check_in_part(6)
    assert quality["field"] == [[0, 150], [0, 184]] and "%" not in quality["conclusion"]


@pytest.mark.parametrize(
    ("row", "height", "is_needed"),
    [(0, 72, False), (4, 72, True), (4, 32, False)],
    ids=["aligned", "displaced", "too small to judge"],
)
def test_stack_needs_alignment_if_a_slice_is_displaced(specimen, caplog, row, height, is_needed):
    source = ArraySource(shifted(specimen[:3, :height, :96], [(0, 0), (row, 0), (0, 0)]))
    source.odd_slices = "keep"
    assert needs_alignment(source, 1) == is_needed
    assert "does not continue" not in caplog.text


def test_other_tissue_needs_no_alignment_but_gets_a_warning(caplog, tmp_path):
    source = ArraySource(np.stack([TISSUE, TISSUE, OTHER_TISSUE]), name=str(tmp_path))
    source.odd_slices = "keep"
    assert not needs_alignment(source, 1) and "does not continue after slice 1 " in caplog.text


def test_inverted_slice_is_corrected_before_the_stack_is_judged(caplog, tmp_path):
    values = np.random.default_rng(0).normal([TISSUE, TISSUE, -TISSUE, TISSUE], TISSUE.std() / 10)
    assert not needs_alignment(ArraySource(values, name=str(tmp_path)), 1)
    assert "inverted" in caplog.text and "does not continue" not in caplog.text
