"""One request gives one result, wherever it is made and whether or not its defaults are written out."""

import inspect

import numpy as np
import pytest
import tifffile
import typer.main
import yaml
from project_stages import run, run_stages

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.config import Alignment, Dataset, Restoration, Sampler, Tiling
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source

pytestmark = pytest.mark.slow


def noisy(values):
    return (values + np.random.default_rng(0).normal(0, 25, values.shape)).clip(1, 255).astype(np.uint8)


def counts(tissue):
    return np.random.default_rng(0).poisson(tissue[:1] / 80).astype(np.uint8)


def with_inverted_slice(tissue):
    slices = noisy(tissue[:6])
    slices[3] = 255 - slices[3]
    return slices


def displaced(tissue):
    slices = noisy(tissue[:10:2])
    slices[2] = np.roll(slices[2], 7, axis=1)
    return slices


INPUTS = {
    "an image of few counts": (counts, 10, {}),
    "an image to enlarge": (lambda tissue: noisy(tissue[:1, :48, :48]), 10, {"model": "emdiffuse-r"}),
    "cubic voxels": (with_inverted_slice, 10, {}),
    "gaps that stay": (displaced, 20, {"model": "emdiffuse-n"}),
    "gaps without an instrument": (displaced, 20, {"model": "vemdiffuse"}),
    "thick slices": (displaced, 20, {"instrument": "sbf-sem"}),
}
"""For each sort of input: its voxels, its slice spacing at pixels of 10 nm, and the request."""


def defaults_of(section):
    keys = section.model_json_schema()["properties"]
    return {key: schema["default"] for key, schema in keys.items() if "default" in schema}


def default_options():
    """Return the words that give each option of `enhance` its default, as far as that can be typed."""
    words = []
    for option in typer.main.get_command(app).commands["enhance"].params:
        if option.param_type_name != "option" or option.default is None:
            continue
        if not option.is_flag:
            words += [option.opts[0], getattr(option.default, "value", option.default)]
        else:
            words += (option.opts if option.default else option.secondary_opts)[:1]
    return words


def by_command(path, request, folder, is_written_out):
    options = [word for key, value in request.items() for word in (f"--{key}", value)]
    run("enhance", path, folder / "a.ome.zarr", *(default_options() if is_written_out else ()), *options)
    return folder / "a.ome.zarr"


def in_python(path, request, folder, is_written_out):
    parameters = inspect.signature(emdiffuse.restore).parameters.values()
    defaults = {
        keyword.name: keyword.default for keyword in parameters if keyword.default is not keyword.empty
    }
    defaults |= defaults_of(Reading) | defaults_of(Sampler)
    restored = emdiffuse.restore(path, **(defaults if is_written_out else {}) | request)
    voxels = np.asarray(restored)
    restored.save(folder / "a.ome.zarr")
    np.testing.assert_array_equal(voxels, emdiffuse.open(folder / "a.ome.zarr"), strict=True)
    return folder / "a.ome.zarr"


def in_project(path, request, folder, is_written_out):
    dataset = {"source": str(path)} | {key: request[key] for key in request.keys() & {"instrument"}}
    restoration = {"dataset": "a"} | {key: request[key] for key in request.keys() & {"model"}}
    if is_written_out:
        thickness = Dataset(**dataset).slice_thickness  # the manual gives its default for each instrument
        dataset = defaults_of(Dataset) | dataset | {"slice_thickness": thickness}
        dataset["alignment"] = defaults_of(Alignment)
        sections = {"sampler": defaults_of(Sampler), "tiling": defaults_of(Tiling)}
        restoration = defaults_of(Restoration) | sections | restoration
    config = {"datasets": {"a": dataset}, "restorations": [restoration]}
    (folder / "config.yaml").write_text(yaml.safe_dump(config))
    return run_stages(folder)


@pytest.mark.parametrize("sort", INPUTS)
def test_request_gives_one_result(sort, specimen, tmp_path):
    make_voxels, spacing, request = INPUTS[sort]
    voxels = make_voxels(specimen[:, :96, :96])
    metadata = {"spacing": spacing, "unit": "nm", "axes": "ZYX"}
    tifffile.imwrite(
        path := tmp_path / "a.tif", voxels, imagej=True, resolution=(0.1, 0.1), metadata=metadata
    )

    results = {}
    for entrance in (by_command, in_python, in_project):
        for is_written_out in (False, True):
            (folder := tmp_path / f"{entrance.__name__}-{is_written_out}").mkdir()
            run("export", entrance(path, request, folder, is_written_out), folder / "copy.ome.zarr")
            results[folder.name] = open_source(str(folder / "copy.ome.zarr"))

    first, *_ = results.values()
    is_filled = first.shape[0] > len(voxels)
    assert len(voxels) == 1 or first.voxel_size[0] == (10 if is_filled else spacing)
    for name, result in results.items():
        expected = first.read(0, first.shape[0])
        np.testing.assert_array_equal(result.read(0, result.shape[0]), expected, name, strict=True)
        assert (result.voxel_size, result.start) == (first.voxel_size, first.start), name
