"""A last file that the microscope is still writing counts as not yet there."""

import os

import mrcfile
import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse.readers import open_source
from emdiffuse.readers.arrivals import ending_at
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.writers.export import export_volume

STACK = np.random.default_rng(0).integers(0, 127, (12, 40, 48), np.uint8)
WRITERS = {
    "plain.tif": tifffile.imwrite,
    "packed.tif": lambda file, image: tifffile.imwrite(file, image, compression="zlib", rowsperstrip=8),
    "picture.png": lambda file, image: Image.fromarray(image).save(file),
    "map.mrc": mrcfile.write,
}


def save(folder, kind="plain.tif", parts=STACK):
    files = [folder / f"{number}_{kind}" for number in range(len(parts))]  # 9 is the last by its name
    for file, part in zip(files, parts, strict=True):
        WRITERS[kind](file, part)
    return files


def read(folder):
    source = open_source(folder)
    return source.read(0, source.shape[0])


def cut(file, share=0.5):
    os.truncate(file, int(share * file.stat().st_size))


@pytest.mark.parametrize("share", [0, 0.01, 0.5, 0.95])
@pytest.mark.parametrize("kind", WRITERS)
def test_unfinished_last_file_is_left_out_with_a_warning(kind, share, tmp_path, caplog):
    last = save(tmp_path, kind)[-1]
    cut(last, share)
    assert open_source(tmp_path).shape == STACK[:-1].shape
    assert f"{last}: this last file is incomplete" in caplog.text


def test_unfinished_part_of_a_stack_is_left_out(tmp_path):
    cut(save(tmp_path, parts=np.split(STACK, 2))[-1])
    np.testing.assert_array_equal(read(tmp_path), STACK[:6])


@pytest.mark.parametrize(("count", "damaged", "is_old"), [(12, 9, False), (12, 11, True), (2, 1, False)])
def test_other_damage_is_refused(count, damaged, is_old, tmp_path):
    file = save(tmp_path, parts=STACK[:count])[damaged]
    cut(file)
    if is_old:
        os.utime(file, (0, 0))
    with pytest.raises(DataError, match=file.name):
        read(tmp_path)


def test_files_after_the_given_last_one_are_ignored(tmp_path):
    with ending_at(save(tmp_path)[4]):
        np.testing.assert_array_equal(read(tmp_path), STACK[:5])
    assert open_source(tmp_path).shape == STACK.shape


def test_output_keeps_a_slice_whose_file_was_cut_short_later(tmp_path_factory, tmp_path):
    out = tmp_path_factory.mktemp("out") / "stack.tif"
    files = save(tmp_path)
    export_volume(tmp_path, out)
    cut(files[-1])
    with pytest.raises(OutputError, match="cannot be made again"):
        export_volume(tmp_path, out)
