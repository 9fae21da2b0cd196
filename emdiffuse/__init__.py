"""emdiffuse: electron-microscopy restoration with diffusion models, from raw files to evaluated OME-Zarr.

A notebook needs `open` and `restore` alone; ``docs/tutorials/python.md`` shows how.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from emdiffuse.enhance.lazy import Restored, Scan
    from emdiffuse.evaluation.checks.denoising import NoiseCheck
    from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
    from emdiffuse.evaluation.checks.gaps import GapCheck

    __version__: str

__all__ = ["__version__", "check", "open", "register_loss", "register_network", "restore"]


def __getattr__(name: str) -> Any:
    """Look up the version only on demand, because that takes longer than importing this module."""
    if name != "__version__":
        raise AttributeError(f"module 'emdiffuse' has no attribute {name!r}")
    from emdiffuse.version import __version__

    return __version__


def open(source: Any, *, voxel_size: Any = None, **settings: Any) -> "Scan":
    """Open an image or a volume as a lazy array, which reads only the regions that are indexed.

    Parameters
    ----------
    source : path, URL or array
        Any input of ``emdiffuse enhance``, a list of the files of a stack, or a NumPy, dask, Zarr or xarray
        array with the axes (z, y, x) or (y, x). The spacing of an xarray comes from its coordinates.
    voxel_size : sequence of float, optional
        Size of a voxel (z, y, x) in nanometres, if the source does not state it.
    **settings
        Keys of a dataset in a configuration. `series`, `channel`, `timepoint`, `level`, `axes` and `crop`
        select what is read. `frames=True` averages repeated scans of one field. Other settings, such as
        `align`, `without` and `positions`, change no voxel here, as a warning says; they apply when the array
        is passed to `restore`.

    Returns
    -------
    Scan
        An array (z, y, x), or (y, x) for a single image, with a `voxel_size` and a `dask` array. Labels keep
        their stored type.

    Raises
    ------
    DataError
        If the source cannot be read, or holds several images and none was chosen.

    Examples
    --------
    >>> import emdiffuse
    >>> volume = emdiffuse.open("samples/fib.tif")  # written by `emdiffuse samples`
    >>> volume
    <samples/fib.tif: 61 x 184 x 184 voxels of 10 x 10 x 10 nm, uint8>
    >>> volume[30, :2, :3].shape
    (2, 3)
    """
    from emdiffuse.enhance.lazy import Scan

    return Scan.of(source, voxel_size=voxel_size, **settings)


def restore(
    source: Any,
    model: Any = None,
    *,
    instrument: str | None = None,
    denoiser: Any = None,
    samples: int = 1,
    voxel_size: Any = None,
    factor: Any = None,
    **settings: Any,
) -> "Restored":
    """Restore an image or a volume as a lazy array, which computes only the regions that are indexed.

    Every region equals the same region of the result that ``emdiffuse enhance`` and the workflow write with
    the same settings.

    Parameters
    ----------
    source : path, URL or array
        Any input of `open`, or its result.
    model : str or path, optional
        A pretrained model ("emdiffuse-n" for noisy images, "emdiffuse-r" for coarse ones, "vemdiffuse" for
        the gaps between the slices of a volume), or the folder of another one. Without it and without an
        `instrument`, the data are only denoised, whereas a project would also fill their gaps.
    instrument : {"fib-sem", "sbf-sem", "serial-sections"}, optional
        How a volume was acquired. It is then corrected, aligned, denoised and filled, as far as it needs.
        `model`, `thickness` and `align` override this. Without it, a model that fills gaps gets the steps of
        "fib-sem"; a large source then needs `align`, because an alignment reads all of it at once.
    denoiser : str or path, optional
        The model of the denoising step; the other steps stay as they are.
    samples : int
        Number of diffusion samples. With two or more, their standard deviation is the `uncertainty`.
    voxel_size : sequence of float, optional
        Size of a voxel (z, y, x) in nanometres, if the source does not state it.
    factor : float, optional
        Anisotropy factor (slice spacing divided by pixel size), if the voxel size is not known.
    **settings
        The keywords of `open`, and the keys of a sampler, such as `steps`, `texture` and `seed`. With
        `uncertainty=True`, a model with a variance head gives the `uncertainty` without samples. `thickness`,
        `repair`, `drift`, `device`, `precision` and `tile` work like the options of ``emdiffuse enhance``.
        `memory` limits the cache of computed tiles, in bytes. `tissue_mask` is a path or an array in any
        resolution that covers the source; where it is 0, the result is only interpolated or copied.
        `place` is the position (z, y, x) of an array's first voxel in nanometres.

    Returns
    -------
    Restored
        An array with the axes of the source, `voxel_size`, `uncertainty`, a `dask` array, and `save`.

    Raises
    ------
    DataError, ConfigError
        If the source cannot be restored by the model, or a setting is missing or invalid.

    Examples
    --------
    >>> import emdiffuse
    >>> thin = emdiffuse.open("samples/fib.tif")[::6]
    >>> restored = emdiffuse.restore(thin, "vemdiffuse", voxel_size=(60, 10, 10))
    >>> restored.shape, restored.voxel_size
    ((61, 184, 184), (10.0, 10.0, 10.0))
    >>> restored[3, :64, :64].shape
    (64, 64)
    """
    from emdiffuse.enhance.calls import python_call
    from emdiffuse.enhance.lazy import Restored
    from emdiffuse.runtime.mentions import python_wording
    from emdiffuse.runtime.remedies import advising

    settings |= {"instrument": instrument, "denoiser": denoiser, "voxel_size": voxel_size, "factor": factor}
    typed = settings if samples == 1 else settings | {"samples": samples}
    with advising(python_call("restore", source, model, typed)):
        restored = Restored.of(source, model, samples=samples, **settings)
    with python_wording():
        restored.log_hint(quick=True)
    return restored


def check(
    source: Any, model: Any = None, *, second_scan: Any = None, **settings: Any
) -> "GapCheck | NoiseCheck | EnlargementCheck":
    """Test a model on the user's own data, without ground truth.

    A model that fills gaps restores slices that were left out, and is compared with the best interpolation.
    For a denoiser, the test measures how much noise is removed, and how much structure is lost or invented.
    A model that enlarges images is tested on a binned copy, against cubic interpolation and back-projection.

    Parameters
    ----------
    source : path, URL or array
        Any input of `restore`, or its result.
    model : str or path, optional
        The model to test, as for `restore`.
    second_scan : path, URL or array, optional
        For a denoiser: a second scan of the same field, aligned to the first.
    **settings
        As for `restore`: `instrument`, `voxel_size`, `thickness`, ...

    Returns
    -------
    GapCheck, NoiseCheck or EnlargementCheck
        Printing it gives the answer in words, which begins with its `conclusion`. It has a `verdict`, a
        method `save` that writes a picture, and `as_json` for the numbers. A GapCheck has the `gain` in dB
        and its `interval`. A NoiseCheck has `noise_removed`, the `weakening` of fine structure with its
        `limits`, and the `invented` detail. An EnlargementCheck has the `gain` in dB, and the `lost_contrast`
        of its worst region.

    Raises
    ------
    DataError, ConfigError
        If the model cannot be tested on the source.

    Examples
    --------
    >>> import emdiffuse
    >>> thin = emdiffuse.open("samples/fib.tif")[::6]
    >>> result = emdiffuse.check(thin, "vemdiffuse", voxel_size=(60, 10, 10))
    >>> result.verdict
    'better'
    """
    from emdiffuse.enhance.calls import python_call
    from emdiffuse.enhance.check import check
    from emdiffuse.enhance.lazy import Restored
    from emdiffuse.runtime.mentions import python_wording
    from emdiffuse.runtime.remedies import advising
    from emdiffuse.runtime.threads import without_autocast

    # A result of `restore` is tested as it is, unless another model or other settings are given. Its input is
    # then restored again, by default with the model that was named for it.
    if isinstance(source, Restored) and (settings or model is not None):
        if model is None and source.settings.named_model:
            model = source.settings.named_model.as_typed
        source = source.scan
    with advising(python_call("check", source, model, settings | {"second_scan": second_scan})):
        restored = source if isinstance(source, Restored) else Restored.of(source, model, **settings)
    with python_wording(), without_autocast():
        return check(restored, second_scan)


def register_network[Component: Callable[..., Any]](name: str) -> Callable[[Component], Component]:
    """Return a decorator that makes a `torch.nn.Module` class available as ``network.architecture``.

    Parameters
    ----------
    name : str
        The name under which configurations and model files refer to it.

    Notes
    -----
    The class has the attributes `stride` and `halo`, is built as ``Network(in_channels, **options)``, and
    maps images (N, in_channels, H, W) to (N, 1, H, W). See ``docs/how-to/plug-ins.md``.
    """
    from emdiffuse.config.registry import NETWORKS

    return NETWORKS.register(name)


def register_loss[Component: Callable[..., Any]](name: str) -> Callable[[Component], Component]:
    """Return a decorator that makes a function available as ``training.loss``.

    Parameters
    ----------
    name : str
        The name under which configurations refer to it.

    Notes
    -----
    The function maps the output and the target, both (N, 1, H, W), to a scalar tensor.
    """
    from emdiffuse.config.registry import LOSSES

    return LOSSES.register(name)
