"""The tags that say what is simulated in a sample, and whose data it shows."""

import numpy as np
import tifffile

from emdiffuse.readers import simulation


def test_tags_are_read_from_a_file_or_from_the_folders_above_it(tmp_path):
    (tmp_path / "stack").mkdir()
    tags = [simulation.simulation_tag(["degradation"]), (33432, "s", 0, simulation.ISLET_CREDIT)]
    tifffile.imwrite(tmp_path / "stack/a.TIF", np.zeros((2, 5, 6), np.uint8), extratags=tags)
    tifffile.imwrite(tmp_path / "real.tif", np.zeros((5, 6), np.uint8), extratags=[(269, "s", 0, "specimen")])
    for path in (tmp_path, tmp_path / "stack/a.TIF"):
        assert (simulation.simulated_parts(path), simulation.shows_islet(path)) == ({"degradation"}, True)
    for path in (tmp_path / "real.tif", tmp_path / "absent.tif"):
        assert (simulation.simulated_parts(path), simulation.shows_islet(path)) == (set(), False)
    with tifffile.TiffFile(tmp_path / "stack/a.TIF") as file:
        assert [269 in page.tags for page in file.pages] == [True, False]
