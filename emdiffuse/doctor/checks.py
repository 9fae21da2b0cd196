"""Check what this machine can do, and say what to change.

A check changes nothing; files written to measure the speed of a disk are removed.
"""

import ctypes
import os
import platform
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.extras import EXTRAS, install_advice, is_installed, require_torchvision
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import Partition, query_site
from emdiffuse.runtime.system import NO_WORKFLOW_MESSAGE, WINDOWS
from emdiffuse.runtime.wording import plural
from emdiffuse.version import __version__

TESTED_PYTHON = (3, 14)
"""The version of Python that the tests run with."""
TRIAL_BYTES = 64 * 2**20
"""Bytes that are written to measure the speed of a disk."""
TRIAL_FILES = 200
"""Small files that are created for the same purpose."""
MIN_BYTES_PER_SECOND = 50e6
"""Write rate below which a disk slows workers down."""
MIN_FILES_PER_SECOND = 200
"""Rate of creating small files below which a disk slows workers down."""
BROWSERS = ("chromium", "chromium-browser", "google-chrome", "firefox", "safari", "microsoft-edge")
EXTRA_PURPOSES = {
    "workflow": "the whole pipeline, with training",
    "cluster": "SLURM",
    "formats": "HDF5, MRC and microscope formats",
    "czi": "Zeiss CZI files (this needs CMake and a C++ compiler)",
    "napari": "the plugin, and `view --napari`",
    "bioimageio": "packages of the BioImage Model Zoo",
    "lpips": "the metric LPIPS",
    "bm3d": "the baseline BM3D, licensed for non-commercial use",
    "pairs": "registering pairs of images",
}
"""What each extra, an optional group of dependencies, is for."""
QT_LIBRARIES = {
    "libGL.so.1": "libgl1",
    "libEGL.so.1": "libegl1",
    "libdbus-1.so.3": "libdbus-1-3",
    "libfontconfig.so.1": "libfontconfig1",
    "libglib-2.0.so.0": "libglib2.0-0",
    "libxcb-cursor.so.0": "libxcb-cursor0",
    "libxcb-icccm.so.4": "libxcb-icccm4",
    "libxcb-image.so.0": "libxcb-image0",
    "libxcb-keysyms.so.1": "libxcb-keysyms1",
    "libxcb-render-util.so.0": "libxcb-render-util0",
    "libxcb-shape.so.0": "libxcb-shape0",
    "libxcb-xinerama.so.0": "libxcb-xinerama0",
    "libxcb-xkb.so.1": "libxcb-xkb1",
    "libxkbcommon-x11.so.0": "libxkbcommon-x11-0",
}
"""System libraries that napari (Qt 6) needs, and their packages in Debian and Ubuntu."""


@dataclass(frozen=True)
class Check:
    """The result of one check.

    * advice: what to change; empty if all is well.
    * fatal: whether nothing works, or results are wrong.
    """

    subject: str
    finding: str
    advice: str = ""
    fatal: bool = False


def check_machine(folder: Path) -> Iterator[Check]:
    """Yield all checks; `folder` will contain the results, and the speed of its disk is measured."""
    yield Check("emdiffuse", __version__)
    yield _check_python()
    yield from _check_torch()
    size = f"{machine.available_cores()} cores, {machine.available_memory() / 2**30:.0f} GiB of memory"
    yield Check("machine", f"{size}, {platform.platform(terse=True)}")
    if machine.has_native_bfloat16():
        advice = "on it, `--precision bfloat16` is 1.1 to 1.35 times as fast, for a change of one grey level"
        yield Check("processor", "supports bfloat16", advice)
    yield from _check_disk(folder)
    yield from _check_slurm()
    yield _check_browser()
    yield from _check_extras()
    if is_installed("napari") and sys.platform == "linux":
        yield _check_qt_libraries()


def check_models(device: str = "auto") -> Iterator[Check]:
    """Yield the speed of each shipped model on a device, and how well it agrees with the CPU."""
    from emdiffuse.doctor.model_trials import MAX_GREY_DIFFERENCE, TRIALS, run_trial
    from emdiffuse.models.devices import resolve_device

    device = resolve_device(device)
    advice = "please send this output in a bug report"
    if device != "cpu":
        advice += ", and use `--device cpu`"
    for name, trial in TRIALS.items():
        try:
            differences, rate = run_trial(trial, device)
        except Exception as error:  # whatever a new device raises belongs in the report
            reason = str(error).partition("\n")[0]
            yield Check(name, f"fails on {device}: {type(error).__name__}: {reason}", advice, fatal=True)
            continue
        finding = f"{rate / 1e6:.3g} Mvoxel/s on {device}"
        is_wrong = False
        if differences is not None:
            largest = int(differences.max())
            is_wrong = largest > MAX_GREY_DIFFERENCE
            finding += f"; {(differences > 0).mean():.1%} of the voxels differ from the CPU's"
            finding += f", by up to {largest} of 255 grey levels" if largest else ""
        yield Check(name, finding, advice if is_wrong else "", fatal=is_wrong)


def format_checks(checks: list[Check]) -> str:
    """Return checks as lines of text, each followed by its advice."""
    lines = []
    for check in checks:
        mark = " >" if check.advice else "ok"
        if check.fatal:
            mark = "!!"
        lines.append(f"{mark} {check.subject:<12}{check.finding}")
        if check.advice:
            lines.append(f"{'':15}{check.advice}")
    return "\n".join(lines)


def _check_python() -> Check:
    finding = f"{platform.python_version()} ({sys.executable})"
    advice = f"the tests run with {'.'.join(map(str, TESTED_PYTHON))} only"
    return Check("Python", finding, advice if sys.version_info[:2] > TESTED_PYTHON else "")


def _check_torch() -> Iterator[Check]:
    """Check PyTorch, and the GPUs that it finds or should find."""
    try:
        import torch
    except (ImportError, OSError) as error:
        yield Check("PyTorch", f"cannot be loaded ({error})", "run pip install torch", fatal=True)
        return
    cuda = torch.version.cuda
    yield Check(
        "PyTorch", f"{torch.__version__} (CUDA {cuda})" if cuda else f"{torch.__version__} (CPU only)"
    )
    yield from _check_gpus(machine.gpu_names())
    if is_installed("torchvision"):
        try:
            require_torchvision("Registering pairs")
        except ConfigError as error:
            yield Check("torchvision", "built for another PyTorch", str(error))


def _check_gpus(driver_gpus: list[str]) -> Iterator[Check]:
    """Check the GPUs that PyTorch finds, or should find because the driver lists them."""
    import torch

    from emdiffuse.models.cuda_builds import query_first_gpu
    from emdiffuse.models.devices import explain_unusable_gpu

    if torch.backends.mps.is_available():
        yield Check("GPU", "an Apple GPU; emdiffuse was tested with simulated ones only")
        return
    if not torch.cuda.is_available():
        cuda = torch.version.cuda
        advice = ""
        if driver_gpus and (card := query_first_gpu()):
            problem = f"is built for CUDA {cuda}" if cuda else "has no CUDA support"
            advice = f"this PyTorch {problem}, and cannot use the {card}; {card.remedy(cuda)}"
        yield Check("GPU", ", ".join(driver_gpus) or "none: networks run on the CPU", advice)
        return
    for number in range(torch.cuda.device_count()):
        gpu = torch.cuda.get_device_properties(number)
        finding = (
            f"{gpu.name}, {gpu.total_memory / 2**30:.0f} GiB, compute capability {gpu.major}.{gpu.minor}"
        )
        yield Check("GPU", finding, explain_unusable_gpu(number) or "")
    try:
        yield Check("cuDNN", str(torch.backends.cudnn.version()))
    except RuntimeError as error:
        yield Check("cuDNN", str(error).partition("\n")[0], "unload CUDA modules, or unset LD_LIBRARY_PATH")


def _check_disk(folder: Path) -> Iterator[Check]:
    """Measure the disk of the results by writing a large and many small files."""
    try:
        with tempfile.TemporaryDirectory(dir=folder, prefix=".emdiffuse-doctor-") as name:
            byte_rate = _write_rate(Path(name))
            file_rate = _file_rate(Path(name))
    except OSError as error:
        reason = error.strerror or str(error)
        yield Check("disk", f"{folder} is not writable ({reason})", "choose a writable folder: --folder")
        return
    free = shutil.disk_usage(folder).free
    finding = (
        f"{folder}: {free / 1e9:.0f} GB free, writes {byte_rate / 1e6:.0f} MB and {file_rate:.0f} "
        "small files per second"
    )
    is_slow = byte_rate < MIN_BYTES_PER_SECOND or file_rate < MIN_FILES_PER_SECOND
    yield Check("disk", finding, "slow: keep the results on a faster disk" if is_slow else "")


def _write_rate(folder: Path) -> float:
    """Return the rate of writing one large file to disk, in bytes per second."""
    block = os.urandom(2**20)
    start = time.perf_counter()
    with (folder / "large").open("wb") as file:
        for _ in range(TRIAL_BYTES // len(block)):
            file.write(block)
        file.flush()
        os.fsync(file.fileno())
    return TRIAL_BYTES / (time.perf_counter() - start)


def _file_rate(folder: Path) -> float:
    """Return the rate of writing small files, in files per second."""
    start = time.perf_counter()
    for number in range(TRIAL_FILES):
        (folder / str(number)).write_bytes(b"x" * 1000)
    return TRIAL_FILES / (time.perf_counter() - start)


def _check_slurm() -> Iterator[Check]:
    """Check the cluster, if this machine belongs to one."""
    if WINDOWS:
        yield Check("workflow", "none: this machine runs the commands for single files", NO_WORKFLOW_MESSAGE)
        return
    if shutil.which("sinfo") is None:
        yield Check("SLURM", "none: the workflow runs on this machine (profiles/local)")
        return
    site = query_site()
    if not site.partitions:
        advice = "sinfo does not respond; ask your administrator, or see `systemctl status slurmctld`"
        yield Check("SLURM", "installed, but it lists no partition", advice)
        return
    chooser = Chooser(site)
    for partition in site.partitions.values():
        if not partition.is_special:
            yield _check_partition(chooser, partition)


def _check_partition(chooser: Chooser, partition: Partition) -> Check:
    """Say with which account and QOS the user may use a partition, and for how long."""
    request = chooser.complete(JobRequest(partition.name, gpus=int(partition.has_gpus)))
    verdict = chooser.trials.verdict(request)
    if chooser.refuses(request, verdict) or not chooser.site.admits(request):
        return Check("partition", f"{partition.name}: {verdict.words or 'not open to you'}")
    minutes = chooser.time_limit(request)
    parts = [f"up to {round(minutes / 60, 1):g} h" if minutes else "no time limit"]
    if partition.has_gpus:
        parts.append(f"{plural(max(sum(node.gpus.values()) for node in partition.nodes), 'GPU')} per node")
    parts += [f"{kind} {name}" for kind, name in (("account", request.account), ("QOS", request.qos)) if name]
    is_cancelled = "CANCEL" in partition.names("PreemptMode") and partition.record.get("GraceTime") == "0"
    advice = "preempted jobs are cancelled, so use it only for training" if is_cancelled else ""
    return Check("partition", f"{partition.name}: {', '.join(parts)}", advice)


def _check_browser() -> Check:
    browsers = [name for name in BROWSERS if shutil.which(name)]
    if browsers:
        return Check("browser", browsers[0])
    if sys.platform in ("darwin", "win32"):
        return Check("browser", "Edge" if WINDOWS else "Safari")
    advice = "use your own: ssh -L 9000:localhost:9000 HERE emdiffuse view VOLUME --port 9000"
    return Check("browser", "none on this machine", advice)


def _check_extras() -> Iterator[Check]:
    """Check which extras are installed."""
    for extra, modules in EXTRAS.items():
        missing = [module for module in modules if not is_installed(module)]
        finding = f"[{extra}] {'missing: ' + ', '.join(missing) if missing else 'installed'}"
        advice = f"for {EXTRA_PURPOSES[extra]}: {install_advice(extra)}" if missing else ""
        yield Check("extra", finding, advice)


def _check_qt_libraries() -> Check:
    """Check the system libraries without which napari aborts with a Qt error."""
    missing = []
    for library, package in QT_LIBRARIES.items():
        try:
            ctypes.CDLL(library)
        except OSError:
            missing.append(package)
    if not missing:
        return Check("napari", "has the system libraries that it needs")
    advice = f"on Debian or Ubuntu: sudo apt install {' '.join(missing)}"
    return Check("napari", f"cannot open windows: {len(missing)} system libraries are missing", advice)
