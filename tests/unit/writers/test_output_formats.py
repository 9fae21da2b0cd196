"""The name chooses the format, and a result is not lost if its place is taken."""

from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse import writers
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError, InUseError
from emdiffuse.writers import VolumeFormat, format_of, write
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.png import save_png
from emdiffuse.writers.stamps import make_stamp

VALUES = np.arange(60, dtype=np.uint8).reshape(2, 5, 6)


def test_unknown_extension_is_refused_with_the_known_ones():
    assert (format_of(Path("a.TIFF")), format_of(Path("a"))) == (VolumeFormat.tiff, VolumeFormat.tiff_slices)
    for name in ("a.jpg", ".."):
        with pytest.raises(ConfigError, match=r"\.tif, \.mrc, \.h5, \.zarr, \.precomputed, \.png, or none"):
            format_of(Path(name))


def test_only_formats_with_fixed_offsets_are_written_in_bands():
    assert [format for format in VolumeFormat if format.is_written_in_bands] == [
        "tiff",
        "tiff-slices",
        "mrc",
        "hdf5",
    ]


def test_png_holds_one_image(tmp_path):
    with pytest.raises(DataError, match="but there are 2"):
        write(tmp_path / "a.png", OutputImage(VALUES))


def test_png_keeps_its_texts_and_its_resolution(tmp_path):
    picture = Image.fromarray(VALUES[0])
    picture.info["dpi"] = (254, 127)
    save_png(tmp_path / "a.png", picture, "made", "{}")
    with Image.open(tmp_path / "a.png") as saved:
        assert [saved.info[key] for key in ("Software", "Description", "placement")] == [
            "emdiffuse",
            "made",
            "{}",
        ]
        assert saved.info["dpi"] == pytest.approx((254, 127))


@pytest.mark.parametrize("keep", [False, True])
def test_result_is_kept_under_another_name_on_request_if_the_output_is_in_use(tmp_path, monkeypatch, keep):
    path = tmp_path / "a.tif"
    assert write(path, OutputImage(VALUES)) == "written"
    monkeypatch.setattr(writers, "_publish", Mock(side_effect=InUseError(path)))
    with pytest.raises(InUseError):
        write(path, OutputImage(VALUES + 1), keep=keep)
    assert sorted(tifffile.imread(file).min() for file in tmp_path.iterdir()) == [0, 1][: 1 + keep]


def test_output_needs_its_library_and_may_be_neither_its_input_nor_that_of_another_file(
    tmp_path, monkeypatch
):
    path = tmp_path / "a.tif"
    write(path, OutputImage(VALUES, history=str(make_stamp("raw.tif", path))))
    writers.require_writable(path, [], origin=make_stamp("raw.tif", path))
    for inputs, origin in (([path], None), ([], make_stamp("other.tif", path))):
        with pytest.raises(EmdiffuseError, match=r"a\.tif"):
            writers.require_writable(path, inputs, origin=origin)
    monkeypatch.setattr(writers, "require", require := Mock())
    writers.require_writable(tmp_path / "a.h5", [])
    require.assert_called_once_with("h5py", "formats", f"{tmp_path / 'a.h5'}: writing HDF5")


@pytest.mark.parametrize(
    ("identity", "band", "is_link", "resumes"),
    [("a", 1, False, True), ("", 1, False, False), ("a", 60, False, False), ("a", 1, True, False)],
)
def test_only_a_large_known_image_with_room_beside_it_gets_a_journal(
    tmp_path, monkeypatch, identity, band, is_link, resumes
):
    monkeypatch.setattr("emdiffuse.writers.bands.BAND_VOXELS", band)
    if is_link:
        (tmp_path / "a.tif").symlink_to("b.tif")
    with writers._open_work_folder(tmp_path / "a.tif", OutputImage(VALUES), identity) as (_, journal):
        assert (journal.folder is not None) == resumes
