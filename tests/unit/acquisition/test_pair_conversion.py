"""What the conversion of image pairs reports, skips and records; the pixels are not written."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition import image_pairs
from emdiffuse.acquisition.pairs import pixels
from emdiffuse.acquisition.pairs.layouts import PairFiles, find_pairs
from emdiffuse.config.reading import Reading
from emdiffuse.imaging.matching import FieldMatch
from emdiffuse.runtime.errors import DataError


@pytest.fixture(autouse=True)
def written(tmp_path, monkeypatch, caplog):
    """Collect what would be written. Two images match at the ratio of their widths."""
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")
    found = SimpleNamespace(planes={}, images={}, facts=None, checked=[])

    def write_plane(path, image):
        found.planes[path.parts[-3:-1]] = image

    def write_metadata(path, name, size, facts):
        found.images[path.parts[-2:]] = (name, size, facts)

    monkeypatch.setattr(image_pairs, "write_plane", write_plane)
    monkeypatch.setattr(image_pairs, "write_image_metadata", write_metadata)
    monkeypatch.setattr(image_pairs, "finish_pairs", lambda path, facts: setattr(found, "facts", facts))
    monkeypatch.setattr(image_pairs, "check_sides", lambda folder, *_: found.checked.append(folder))
    monkeypatch.setattr(
        pixels, "match_field", lambda a, b, _: FieldMatch(9, 1, b.shape[1] / a.shape[1], (0, 0))
    )
    return found


def save(name, shape=(8, 10), dtype="u1", first=0, **keys):
    path = Path(f"raw/{name}.tif")
    path.parent.mkdir(parents=True, exist_ok=True)
    values = first + np.arange(np.prod(shape)).reshape(shape)
    tifffile.imwrite(path, values.astype(dtype), photometric="minisblack", **keys)


def convert(size=(50, 4, 4), **options):
    image_pairs.acquire_pairs("raw", size, Path("a.zarr"), "a", **options)


def test_unusable_pairs_are_skipped_and_not_recorded_as_sources(written, caplog):
    for name in ("wf/2", "wf/3", "gt/1", "gt/2", "gt/3", "gt/4"):
        save(name, first=int(name[-1]))
    save("wf/1", dtype="u2")
    with pytest.raises(DataError, match=r"no partner for gt/4\.tif;"):
        convert()
    with pytest.raises(DataError, match="pixels are uint16, but those of most inputs are uint8"):
        image_pairs._read_pair(find_pairs(Path("raw")).pairs[0], typical(), None, Reading(), None)
    caplog.clear()
    convert(keep_going=True, invert=True)
    facts = written.facts
    assert (facts.dataset, facts.scale, facts.scans, list(facts.skipped)) == ("a", 1, None, ["gt/4.tif", "1"])
    assert [(field.group, field.name) for field in facts.fields] == [("0000", "2"), ("0001", "3")]
    assert [Path(file.path).name for file in facts.sources] == ["2.tif", "3.tif"] * 2
    assert facts.made.settings["keep_going"] and written.checked == ["raw"]
    assert len(written.planes) == 4 and written.planes["0001", "moving"][0, 0] == 3
    name, _, image = written.images["0001", "fixed"]
    assert (name, image.stage, image.kind, image.dataset) == ("3", "acquire", "images", "a")
    assert (image.intensity.low, image.intensity.high, image.intensity.invert) == (3, 82, True)
    for part in (
        "found 3 pairs",
        "gt/4.tif; skipped",
        "type (skipped)",
        "2 of 3 pairs can",
        "input wf/2.tif",
    ):
        assert part in caplog.text
    assert "resampled" not in caplog.text


def typical(scale=None):
    return image_pairs.typical_pair(find_pairs(Path("raw")), scale=scale)


@pytest.mark.parametrize(("given", "moving", "fixed"), [(4, 6, 3), (1, 2, 1)])
def test_resampled_targets_change_the_pixel_size_if_it_is_known(written, caplog, given, moving, fixed):
    save("wf/1")
    save("gt/1", (12, 15))
    convert((50, given, given))
    sizes = [written.images["0000", role][1] for role in ("moving", "fixed")]
    assert sizes == [(50, moving, moving), (50, fixed, fixed)] and written.facts.scale == 2
    assert "differ by 1.5, so the targets are resampled to a ratio of 2" in caplog.text


def test_selected_pages_of_repeated_scans_are_recorded(written):
    save("p", (3, 8, 10))
    save("q", (3, 8, 10))
    convert(scans=["p", "q"], selection={"without": ["*/1"]})
    facts = written.facts
    assert [file.pages for file in facts.sources] == [(0, 2), (0, 2)] and facts.scans == ("p", "q")
    assert (facts.made.settings["scale"], facts.made.settings["without"]) == (1, ["*/1"])


def test_pixel_size_of_the_targets_must_agree_unless_it_is_overridden(written):
    save("wf/1")
    save("gt/1", imagej=True, resolution=(200, 200), metadata={"unit": "micron"})
    with pytest.raises(DataError, match=r"gt/1\.tif: the file states"):
        convert()
    with pytest.raises(DataError, match="none of the 1 pairs can be used"):
        convert(keep_going=True)
    convert(override=True)
    assert len(written.facts.fields) == 1


def test_typical_pair_has_the_requested_scale_or_else_the_most_common_one():
    for number, scale in enumerate((3, 2, 2)):
        save(f"wf/{number}")
        save(f"gt/{number}", (8 * scale, 10 * scale))
    assert (typical().scale, typical(3).scale, typical(4).scale) == (2, 3, 2)
    with pytest.raises(DataError, match=r"^raw/wf/0\.tif"):
        typical(1)


@pytest.mark.parametrize(
    ("width", "scale", "fits"),
    [(24, None, True), (25, None, False), (17, None, True), (16, None, False), (25, 2, True)],
)
def test_pair_of_another_zoom_is_refused_unless_a_scale_is_stated(width, scale, fits):
    for number, shape in enumerate(((16, width), (16, 20), (16, 20))):
        save(f"wf/{number}")
        save(f"gt/{number}", shape)
    arguments = (find_pairs(Path("raw")).pairs[0], typical(), scale, Reading(), None)
    if fits:
        assert image_pairs._read_pair(*arguments)["fixed"].shape[1] == 20
    else:
        with pytest.raises(DataError, match="`scale` of 2"):
            image_pairs._read_pair(*arguments)


@pytest.mark.parametrize("odd", range(3))
def test_pair_of_an_odd_zoom_is_never_the_typical_one(odd):
    for number in range(3):
        save(f"wf/{number}")
        save(f"gt/{number}", (13, 16) if number == odd else (16, 20))
    assert typical().ratio == 2


def test_field_is_recognised_by_its_name_or_its_target():
    seen = {}
    fields = [
        image_pairs._pair_field(
            PairFiles("n", "s", "l", Path(), Path(), field), str(n), np.array(target), seen
        )
        for n, (field, target) in enumerate([("a", 1), ("b", 2), ("a", 3), ("c", 3), ("d", 2)])
    ]
    assert [field.repeats for field in fields] == [None, None, "0", "0", "1"]
    assert (fields[0].name, fields[0].specimen, fields[0].level) == ("n", "s", "l")


@pytest.mark.parametrize(("count", "last"), [(20, "input a19, target b19"), (23, "and 3 more like these")])
def test_log_names_the_first_partners(caplog, count, last):
    pairs = [PairFiles("", "", "", Path(f"raw/a{n}"), Path(f"raw/b{n}"), "") for n in range(count)]
    image_pairs.log_partners("raw", pairs + pairs)
    assert caplog.messages[-1] == last
