"""The layers of a source, and the search for the raw data behind a result."""

from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config.reading import Reading
from emdiffuse.enhance.lazy import Scan
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.viewing import layers, raw

VOXELS = np.random.default_rng(0).integers(0, 256, (3, 8, 10), np.uint8)
ACQUIRED = stage_provenance("acquire", "a", {"reading": {"channel": 1}})
RESTORED = stage_provenance("restore", "a", {}, ACQUIRED)


@pytest.mark.parametrize("change", [None, "corrected", "destriped", "evened", "made"])
def test_registered_store_counts_as_raw_if_it_is_the_uncorrected_input(tmp_path, monkeypatch, change):
    corrections = {key: key == change for key in ("corrected", "destriped", "evened")}
    store = Mock(facts=Mock(**corrections), made=Mock(hash="other") if change == "made" else ACQUIRED)
    result = tmp_path / "restored/a/model/restored.ome.zarr"
    volumes = {
        result: Mock(facts=Mock(dataset="a"), made=RESTORED),
        tmp_path / "registered/a.ome.zarr": store,
    }
    monkeypatch.setattr(raw, "open_volume", volumes.__getitem__)
    assert raw.registered_input(result) is (None if change else store)


def test_recorded_source_is_recognised_by_its_size(tmp_path, monkeypatch):
    for name, content in {
        "run/results/data/a.tif": "wrong",
        "run/data/a.tif": "raw",
        "data/a.tif/0": "",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(content)
    monkeypatch.setattr(
        raw, "open_volume", lambda _: Mock(facts=Mock(sources=[Mock(path="data/a.tif", bytes=3)]))
    )
    found = [
        path.relative_to(tmp_path) for path in raw._recorded_sources(tmp_path / "run/results/a.ome.zarr")
    ]
    assert found == [Path(name) for name in ("run/data/a.tif", "run/data", "data/a.tif", "data")]


def test_stamped_source_is_found_beside_the_result_or_in_a_subfolder(tmp_path, monkeypatch):
    for name in ("a.tif", "stack/a.tif", "other/a.tif"):
        (tmp_path / "out" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "out" / name).touch()
    monkeypatch.chdir(tmp_path / "out/other")
    expected = [tmp_path / "out" / name for name in ("a.tif", "stack", "stack/a.tif")]
    history = "restored; sources: a.tif SHA-256 " + "".join(f"<{path}>" for path in expected)
    monkeypatch.setattr(raw, "Manifest", lambda result: Mock(history=history))
    monkeypatch.setattr(raw, "make_stamp", lambda path, result: Mock(path_digest=f"<{path}>"))
    assert list(raw._stamped_sources(tmp_path / "out/result.tif")) == expected


def test_first_candidate_of_the_right_shape_is_read_as_it_was_acquired(monkeypatch):
    result, wrong, right = Mock(), Mock(shape=(1, 2, 3)), Mock(shape=(4, 5, 6))
    result.placement.for_copy.return_value = Mock(raw=Mock(shape=(4, 5, 6)), steps="steps")
    monkeypatch.setattr(raw, "open_stack", opener := Mock(side_effect=lambda source, *_, **options: source))
    monkeypatch.setattr(raw, "open_volume", lambda path: Mock(made=RESTORED))
    monkeypatch.setattr(raw, "_recorded_sources", lambda result: [wrong])
    monkeypatch.setattr(raw, "_stamped_sources", lambda result: [right])
    monkeypatch.setattr(raw, "measured_values", lambda *arguments: arguments)
    assert raw.raw_on_grid(result) == (right, "steps")
    opener.assert_called_with(right, Reading(channel=1), repair=True, canvas=True)


@pytest.fixture
def result(monkeypatch):
    """A result with two images; its raw files and its store exist, unless a test removes them."""
    found = {"result": [{"name": "restored", "scale": (5, 5), "translate": (0, 0)}, {"name": "uncertainty"}]}
    found["store"] = [{"scale": (30, 5, 5), "translate": (1, 2, 3)}]
    monkeypatch.setattr(layers, "source_layers", lambda source, settings=None: found[source])
    monkeypatch.setattr(layers, "is_result", lambda path: True)
    monkeypatch.setattr(layers, "raw_on_grid", lambda path: Mock(origin="files"))
    monkeypatch.setattr(layers, "raw_in_store", lambda store: Mock(origin="store"))
    monkeypatch.setattr(layers, "Scan", type("Scan", (), {"__new__": lambda _, name, how, source: source}))
    monkeypatch.setattr(layers, "announce", Mock())
    return "result"


@pytest.mark.parametrize(
    ("moved", "origin", "scale"),
    [(None, "files", (5, 5)), (True, "files", (5, 5)), (False, "store", (30, 5, 5))],
)
def test_raw_layer_comes_from_the_store_unless_its_slices_were_moved(
    result, monkeypatch, moved, origin, scale
):
    store = None if moved is None else Mock(path="store", facts=Mock(slices_moved=moved))
    monkeypatch.setattr(layers, "registered_input", lambda path: store)
    _, layer, last = layers.layers_with_raw(result, Enhancement(None))
    (source,) = layer["data"]
    assert (layer["name"], layer["visible"], layer["scale"], last["name"]) == (
        "raw",
        False,
        scale,
        "uncertainty",
    )
    assert (source.origin, source.flat) == (origin, origin == "files")
    assert "second layer" in layers.announce.call_args.args[0]


def test_cropped_result_and_one_without_raw_data_are_shown_alone(result, monkeypatch):
    assert len(layers.layers_with_raw(result, Enhancement(None, reading=Reading(crop="z=0:1")))) == 2
    monkeypatch.setattr(layers, "registered_input", lambda path: None)
    monkeypatch.setattr(layers, "raw_on_grid", lambda path: None)
    assert len(layers.layers_with_raw(result)) == 2
    assert "were not found" in layers.announce.call_args.args[0]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return write_volume(tmp_path_factory.mktemp("layers") / "a.ome.zarr", VOXELS, (30, 10, 10))


@pytest.mark.parametrize(
    ("settings", "kind", "scale"),
    [
        (Enhancement(None), layers.StoredLevel, (30, 10, 10)),
        (Enhancement(None, voxel_size=(40, 8, 8), override=True), Scan, (40, 8, 8)),
        (Enhancement(None, reading=Reading(crop="z=1:3")), Scan, (30, 10, 10)),
    ],
)
def test_store_is_shown_as_stored_unless_the_user_changes_it(store, settings, kind, scale):
    (layer,) = layers.source_layers(store, settings)
    assert ([type(level) for level in layer["data"]], layer["scale"], layer["visible"]) == (
        [kind],
        scale,
        True,
    )


@pytest.mark.parametrize(
    ("source", "files", "levels"), [("a.tif", 1, [1, 2, 3]), ("a.tif", 2, [1]), ("a.mrc", 1, [1])]
)
def test_coarser_levels_are_sought_in_single_files_that_may_have_some(monkeypatch, source, files, levels):
    def open_level(source, settings):
        if settings.reading.level > 3:
            raise layers.DataError("there is no such level")
        return Mock(level=settings.reading.level, source=Mock(files=[source] * files))

    monkeypatch.setattr(layers, "Scan", open_level)
    opened = layers._open_levels(source, Enhancement(None, reading=Reading(level=1)))
    assert [scan.level for scan in opened] == levels


def test_napari_gets_a_pyramid_that_remembers_its_source(store):
    (layer,) = layers.napari_layers(store)
    assert (layer["multiscale"], layer["metadata"]) == (True, {"emdiffuse source": (str(store), None)})


def test_image_without_a_pixel_size_is_measured_in_pixels():
    scan = Mock(voxel_size=None, ndim=2, settings=Enhancement(None, factor=3))
    scan.source.translation_at = lambda size: tuple(np.multiply(size, (5, 6, 7)))
    assert layers.scan_geometry(scan) == {"scale": (1, 1), "translate": (6, 7), "units": ("pixel", "pixel")}
    scan.ndim, scan.settings = 3, Enhancement(None)
    assert layers.scan_geometry(scan)["scale"] == (1, 1, 1)
