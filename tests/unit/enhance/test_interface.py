"""The Python interface: lazy arrays that behave like NumPy's, and the same voxels from every entry point."""

import doctest
import gc
import io
import pickle
import re
import shutil
import subprocess
import sys
import weakref

import dask.array
import mrcfile
import numpy as np
import PIL.Image
import pytest
import tifffile
import torch
import xarray
import zarr
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from restoring import image_model
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.cli import app
from emdiffuse.config import Restoration
from emdiffuse.enhance.arrays import LazyArray
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.enhance.watch import watch
from emdiffuse.restoration.output.stitch import stitch
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.array import Array


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


@pytest.fixture(scope="module")
def denoiser(tmp_path_factory):
    return image_model(tmp_path_factory.mktemp("model") / "m")


class Plain(LazyArray):
    """A lazy array of known values."""

    def __init__(self, values):
        self.values, self.shape, self.dtype, self.chunks = values, values.shape, values.dtype, values.shape
        self.voxel_size = None

    def _read(self, box):
        return (self.values if self.ndim == 3 else self.values[None])[box].copy()


KEY = st.one_of(
    st.integers(-5, 4),
    st.slices(5),
    st.none(),
    st.just(Ellipsis),
    st.just([0, 2]),
)


@pytest.mark.slow
@hypothesis_settings(max_examples=200)
@given(key=st.one_of(KEY, st.lists(KEY, max_size=4).map(tuple)), flat=st.booleans())
def test_lazy_array_indexes_like_numpy(key, flat):
    values = np.arange(125).reshape(5, 5, 5)[: 1 if flat else 5]
    values = values[0] if flat else values
    try:
        wanted = values[key]
    except IndexError:
        with pytest.raises(IndexError):
            Plain(values)[key]
        return
    result = Plain(values)[key]
    np.testing.assert_array_equal(result, wanted)
    assert result.shape == wanted.shape and result.dtype == wanted.dtype


def test_lazy_array_works_with_array_libraries(tmp_path):
    import matplotlib.pyplot as plt
    from skimage.exposure import equalize_hist
    from skimage.filters import gaussian

    values = np.random.default_rng(0).integers(0, 255, (5, 30, 40), np.uint8)
    lazy = Plain(values)
    assert np.mean(lazy) == lazy.mean() == values.mean() and len(lazy) == 5
    np.testing.assert_array_equal(np.stack([lazy, lazy])[1], values)
    np.testing.assert_array_equal(lazy + 1 - lazy, np.ones_like(values))
    np.testing.assert_array_equal(gaussian(lazy), gaussian(values))
    zarr.save(str(tmp_path / "a.zarr"), lazy)
    np.testing.assert_array_equal(zarr.load(str(tmp_path / "a.zarr")), values)
    plt.close(plt.imshow(Plain(values[0])).figure)
    np.testing.assert_array_equal(PIL.Image.fromarray(Plain(values[0])), values[0])
    np.testing.assert_array_equal(lazy.T, values.T)
    np.testing.assert_array_equal(equalize_hist(lazy), equalize_hist(values))
    assert lazy.clip(3, 9).max() == 9 and lazy.argmax() == values.argmax() and not hasattr(lazy, "compute")
    with pytest.raises(TypeError, match="copy"):
        lazy[0] = 0
    with pytest.raises(TypeError, match="copy"):
        lazy += 1
    with pytest.raises(TypeError, match="copy"):
        lazy.sort()


def test_lazy_array_class_has_every_numpy_method():
    methods = {name for name, value in vars(np.ndarray).items() if callable(value) and name[0] != "_"}
    assert methods <= set(dir(LazyArray))


@pytest.mark.slow
def test_all_entry_points_give_the_same_voxels(specimen, denoiser, tmp_path):
    """Python, the command, a watched folder, dask, and the stages of the workflow, with their defaults."""
    image = np.tile(specimen[0], (2, 2))[:300, :64]  # several tiles
    for folder in ("in", "out"):
        (tmp_path / folder).mkdir()
    tifffile.imwrite(tmp_path / "in/scan.tif", image)
    made = emdiffuse.restore(image, denoiser)
    doors = {"python": np.asarray(made), "dask": np.asarray(made.dask)}
    options = [str(tmp_path / "in/scan.tif"), str(tmp_path / "clean.tif"), "--model", str(denoiser)]
    assert CliRunner().invoke(app, ["enhance", *options]).exit_code == 0
    doors["enhance"] = tifffile.imread(tmp_path / "clean.tif")
    watch(tmp_path / "in", tmp_path / "out", Enhancement(denoiser, device="cpu"), once=True, settle=0)
    doors["watch"] = tifffile.imread(tmp_path / "out/scan.tif")
    acquire(str(tmp_path / "in/scan.tif"), (5, 5, 5), tmp_path / "a.ome.zarr", "a", images=True)
    path = tmp_path / "plan.json"
    plan = make_plan(tmp_path / "a.ome.zarr", denoiser, Restoration(dataset="a", model="m"), path)
    restore(read_plan(path), 1, 1, "cpu")
    stitch(read_plan(path), 1, 1)
    doors["workflow"] = Array(plan.restored / "restored/0")[:, :, :][0]
    for name, values in doors.items():
        np.testing.assert_array_equal(values, doors["python"], err_msg=name)


@pytest.mark.slow
def test_arrays_are_restored_with_their_own_voxel_size(specimen, small_model, tmp_path):
    values = specimen[:19:6, :40, :50]
    axes = {"z": 0.06 * np.arange(4), "y": 0.01 * np.arange(40), "x": 0.01 * np.arange(50)}
    coordinates = {axis: (axis, places, {"units": "µm"}) for axis, places in axes.items()}
    named = xarray.DataArray(values, coordinates, list("zyx"), name="medulla").transpose("x", "z", "y")
    known = emdiffuse.restore(named, small_model)
    assert known.voxel_size == pytest.approx((10, 10, 10)) and known.shape == (19, 40, 50)
    assert repr(known).startswith("<medulla restored by ")
    zarr.save(str(tmp_path / "a.zarr"), values)
    for array in (values, dask.array.from_array(values), zarr.open_array(str(tmp_path / "a.zarr"))):
        np.testing.assert_array_equal(emdiffuse.restore(array, small_model, factor=6)[7], known[7])
    with pytest.raises(DataError, match=r"`voxel_size`.*`factor`"):
        emdiffuse.restore(values, small_model)
    with pytest.raises(ConfigError, match=r"`factr`.*`factor`"):
        emdiffuse.restore(values, small_model, factr=6)


def test_open_and_restore_agree_on_orientation(specimen, denoiser, tmp_path):
    """The first row of an MRC file is the bottom."""
    with mrcfile.new(tmp_path / "a.mrc") as file:
        file.set_data(specimen[:2, :40, :50].astype(np.int16))
    scan, made = emdiffuse.open(tmp_path / "a.mrc"), emdiffuse.restore(tmp_path / "a.mrc", denoiser)
    np.testing.assert_array_equal(scan, specimen[:2, 39::-1, :50])
    np.testing.assert_array_equal(scan, made.scan)
    np.testing.assert_array_equal(scan, made.volume.source.measured_around(0, 1).array[:, :, :])


def test_array_axes_are_handled_like_file_axes(specimen, tmp_path):
    """Axes are recognised by name, a single channel is dropped, and ambiguous axes must be specified."""
    values = specimen[:6, :60, :40]
    zarr.create_array(tmp_path / "a.zarr", data=values.T.copy(), dimension_names=("x", "y", "z"))
    stored = zarr.open_array(tmp_path / "a.zarr", mode="r")
    memory = zarr.create_array({}, data=values.T.copy(), dimension_names=("X", "Y", "Z"))
    capitals = xarray.DataArray(values.T, dims=("X", "Y", "Z"))
    for array in (stored, memory, capitals, capitals.chunk(20), values[..., None]):
        np.testing.assert_array_equal(emdiffuse.open(array), values)
    assert emdiffuse.open(values[0][..., None]).shape == (60, 40)
    assert emdiffuse.open(zarr.array(values[:1])).shape == (1, 60, 40), "an array in, an array out"
    detectors = np.stack([values, 255 - values], 1)
    with pytest.raises(DataError, match="`channel`"):
        emdiffuse.open(xarray.DataArray(detectors, dims=("Z", "C", "Y", "X")))
    np.testing.assert_array_equal(
        emdiffuse.open(detectors, axes="zcyx", channel=1, crop={"z": (2, 4)}), 255 - values[2:4]
    )
    with pytest.raises(DataError, match="`axes='yxc'`"):
        emdiffuse.open(detectors[0].transpose(1, 2, 0))
    shutil.rmtree(tmp_path / "a.zarr/c")
    with pytest.raises(DataError, match="chunks"):
        emdiffuse.open(stored)


def test_mutable_arrays_are_copied_but_files_are_not(specimen, tmp_path):
    buffer = np.empty((64, 64), np.uint8)
    scans = []
    for array in (buffer, buffer[:], torch.from_numpy(buffer), xarray.DataArray(buffer)):
        buffer[:] = specimen[len(scans), :64, :64]
        scans.append(emdiffuse.open(array))
    buffer[:] = 0
    np.testing.assert_array_equal(np.stack(scans), specimen[:4, :64, :64])
    np.save(tmp_path / "a.npy", specimen)
    mapped = np.load(tmp_path / "a.npy", mmap_mode="r+")
    assert emdiffuse.open(mapped).given is mapped
    assert emdiffuse.open(scans[0].given).given is scans[0].given


def test_each_block_of_dask_is_computed_once(specimen, denoiser):
    count = []

    def load(block):
        count.append(1)
        return block

    lazy = dask.array.from_array(specimen[:8, :96, :96], chunks=(4, 48, 64)).map_blocks(
        load, meta=np.empty((0, 0, 0), np.uint8)
    )
    np.testing.assert_array_equal(
        emdiffuse.restore(lazy, denoiser), emdiffuse.restore(specimen[:8, :96, :96], denoiser)
    )
    assert len(count) == 8
    image = Plain(specimen[0, :96, :96])
    added = dask.array.ones((5, 96, 96), chunks=(1, 48, 48)) + dask.array.asarray(image)
    np.testing.assert_array_equal(added[4], image + 1.0)


@pytest.mark.slow
def test_fork_after_reading_zarr_is_reported(specimen, tmp_path):
    """TensorStore would abort the forked process, and a process pool would wait forever."""
    zarr.save(str(tmp_path / "a.zarr"), specimen[:4])
    code = f"""if True:
        import emdiffuse, multiprocessing
        volume = emdiffuse.open({str(tmp_path / "a.zarr")!r})
        volume[0]
        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.map(volume.__getitem__, range(4))"""
    process = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=100)
    assert re.search("DataError: .*forked", process.stderr)


def test_non_numeric_input_gives_one_line_error(specimen, small_model):
    for wrong, message in (
        (specimen[:2, :8, :8].tolist(), "list"),
        (np.zeros((9, 9, 3), np.uint8), r"`array\[..., 0\]`"),
        (specimen[0], "the array: .*gaps"),
    ):
        with pytest.raises(DataError, match=message):
            emdiffuse.restore(wrong, small_model, factor=6)
    for key, value in {"factor": "six", "memory": "1 GB", "place": 5}.items():
        with pytest.raises(ConfigError, match=f"`{key}` is {value!r}"):
            emdiffuse.restore(specimen, small_model, **{key: value})


def test_changed_array_is_restored_again_and_old_tiles_are_freed(specimen, small_model):
    values = specimen[:13:6, :40, :50].copy()
    before = emdiffuse.restore(values, small_model, factor=6)
    old = np.asarray(before)
    values[:] = 255 - values
    after = emdiffuse.restore(values, small_model, factor=6)
    assert (after[3] != old[3]).mean() > 0.9
    volume = weakref.ref(after.volume)
    gc.disable()
    try:
        del after
        assert volume() is None, "a notebook that restores in a loop keeps one"
    finally:
        gc.enable()


@pytest.mark.slow
def test_failed_read_fails_again_on_retry(specimen, small_model):
    """A read does not wait for tiles whose computation failed."""
    made = emdiffuse.restore(specimen[:13:6], small_model, factor=6, device="cuda:99")
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"^`device`.*`device='auto'`"):
            made[3]


@pytest.mark.slow
def test_restoration_is_saved_and_not_computed_twice(specimen, small_model, tmp_path, monkeypatch):
    made = emdiffuse.restore(specimen[:19:6, :40, :50], small_model, voxel_size=(60, 10, 10), samples=2)
    spread = np.asarray(made.uncertainty)
    monkeypatch.setattr(
        "emdiffuse.restoration.running.inference.TileRunner.restore", None
    )  # nothing is left to compute
    made.save(tmp_path / "a.tif")
    made.save(tmp_path / "a.ome.zarr")
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "a.tif"), made)
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "a.uncertainty.tif"), spread)
    again = emdiffuse.open(tmp_path / "a.ome.zarr", series="restored")
    assert again.voxel_size == (10, 10, 10)
    np.testing.assert_array_equal(again, made)


@pytest.mark.slow
@pytest.mark.usefixtures("figures")
def test_notebook_shows_scan_and_result(specimen, small_model, tmp_path, monkeypatch):
    """The preview computes only the central tile."""
    from emdiffuse.restoration.running.inference import TileRunner

    whole, count = TileRunner.restore, []
    monkeypatch.setattr(TileRunner, "restore", lambda *given: count.append(1) or whole(*given))
    made = emdiffuse.restore(np.tile(specimen[::6], (1, 5, 5)), small_model, factor=6)
    picture = PIL.Image.open(io.BytesIO(made._repr_png_()))
    assert picture.width > 1.5 * picture.height and np.asarray(picture).std() > 20
    assert (
        "data:image/png;base64," in made._repr_html_() and "&lt;the array restored by" in made._repr_html_()
    )
    assert len(count) == 1


def test_interrupted_save_resumes(specimen, small_model, tmp_path, monkeypatch):
    from emdiffuse.restoration.running.inference import TileRunner

    made = emdiffuse.restore(np.tile(specimen[::6, :32, :32], (2, 1, 1)), small_model, factor=6)
    whole, count = TileRunner.restore, []

    def killed(*arguments):
        count.append(1)
        if len(count) == 10:
            raise KeyboardInterrupt
        return whole(*arguments)

    monkeypatch.setattr(TileRunner, "restore", killed)
    with pytest.raises(KeyboardInterrupt):
        made.save(tmp_path / "a.tif")
    assert [path.name for path in tmp_path.iterdir()] == [".a.tif.restoring"]
    made.save(tmp_path / "a.tif")
    assert [path.name for path in tmp_path.iterdir()] == ["a.tif"]
    assert len(count) == 21 + 1  # one tile for each gap, and the one that was interrupted
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "a.tif"), made)


@pytest.mark.slow
def test_restore_is_cheap_until_voxels_are_read(small_model, tmp_path, specimen):
    """Importing loads nothing, and a restoration loads no PyTorch before its first tile."""
    tifffile.imwrite(tmp_path / "raw.tif", specimen[:25:6], photometric="minisblack")
    code = (
        "import sys, emdiffuse; assert not {'numpy', 'torch', 'dask'} & sys.modules.keys();"
        f"r = emdiffuse.restore({str(tmp_path / 'raw.tif')!r}, {str(small_model)!r}, factor=6);"
        "assert r.dask.shape == (25, 184, 184); assert 'torch' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
    made = emdiffuse.restore(tmp_path / "raw.tif", small_model, factor=6)
    assert len(pickle.dumps(made)) < 2000
    assert pickle.loads(pickle.dumps(made)).volume is made.volume


@pytest.mark.slow
def test_docstring_examples_pass(monkeypatch, samples, tmp_path):
    (tmp_path / "samples").symlink_to(samples)
    monkeypatch.chdir(tmp_path)
    assert doctest.testmod(emdiffuse, optionflags=doctest.NORMALIZE_WHITESPACE) == (0, 13)


@pytest.mark.slow
def test_only_large_slices_are_viewed_in_small_tiles(specimen, monkeypatch):
    monkeypatch.setattr("emdiffuse.enhance.lazy.SCREEN_PIXELS", 256**2)
    small, large = (emdiffuse.restore(np.tile(specimen[0], (n, n))) for n in (1, 2))
    assert small.for_viewing() is small
    viewed = large.for_viewing()
    assert viewed.volume.plan.tiling.tile == 256 < large.volume.plan.tiling.tile
    assert np.abs(viewed[:64, :64] - large[:64, :64].astype(int)).max() <= 1


def test_viewing_does_not_repeat_the_warnings_of_a_restoration(specimen, caplog):
    restored = emdiffuse.restore(
        np.tile(specimen[:3], (1, 13, 13)), "vemdiffuse", voxel_size=(3000, 500, 500)
    )
    warnings = caplog.text
    assert restored.for_viewing().volume.plan.tiling.tile == 256
    assert "WARNING" in warnings and caplog.text == warnings


@pytest.mark.slow
def test_precision_reaches_the_network_from_python_and_from_files(specimen, tmp_path):
    scan = specimen[0, :32, :32]
    exact, rough = (np.asarray(emdiffuse.restore(scan, precision=name)) for name in ("float32", "bfloat16"))
    assert 0 < np.abs(exact.astype(int) - rough).max() <= 2
    tifffile.imwrite(tmp_path / "scan.tif", scan)
    command = ["enhance", str(tmp_path / "scan.tif"), str(tmp_path / "out.tif"), "--precision", "bfloat16"]
    assert CliRunner().invoke(app, command).exit_code == 0
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "out.tif"), rough)
    with pytest.raises(ConfigError, match="`precision` is 'half'"):
        emdiffuse.restore(scan, precision="half")
