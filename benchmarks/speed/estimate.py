"""The figures of `emdiffuse estimate` beside those of a run of the same configuration.

    python -m benchmarks estimate config.yaml --workers 2

Start it in a folder without results, on an otherwise idle machine: it runs the workflow there.
"""

import resource
import subprocess
from contextlib import suppress
from pathlib import Path

from benchmarks.support.tables import Table
from benchmarks.support.timing import timed

SNAKEFILE = Path(__file__).parents[2] / "workflow" / "Snakefile"


def disk_use() -> int:
    """Return the bytes of the run's files, counting hard links once."""
    sizes = {}
    with suppress(FileNotFoundError):  # jobs rename and delete files meanwhile
        for path in (path for folder in ("results", "experiments") for path in Path(folder).rglob("*")):
            status = path.stat()
            sizes[status.st_ino] = status.st_size
    return sum(sizes.values())


def main(config: Path, *, workers: int = 2) -> None:
    from emdiffuse.config import read_config
    from emdiffuse.costs.speed import measure_speed
    from emdiffuse.project.estimation.estimate import Estimate

    stages = Estimate(read_config(config), speed=measure_speed("cpu"), workers=workers).stages().values()
    command = [
        "snakemake",
        "--snakefile",
        str(SNAKEFILE),
        "--configfile",
        str(config),
        "--cores",
        str(workers),
    ]
    command += ["--set-scatter", f"restore={workers}", f"stitch={workers}"]
    peak = 0
    with timed() as elapsed, subprocess.Popen(command) as run:
        while run.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                run.wait(1)
            peak = max(peak, disk_use())
    if run.returncode:
        raise SystemExit("the workflow failed")
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    table = Table("", "estimated", "measured", "ratio")
    for name, estimated, measured in (
        ("CPU time (s)", sum(stage.cpu for stage in stages), usage.ru_utime + usage.ru_stime),
        ("wall time (s)", sum(stage.wall for stage in stages), elapsed.wall),
        ("peak disk (MB)", sum(stage.bytes for stage in stages) / 1e6, peak / 1e6),
    ):
        table.row(name, round(estimated), round(measured), estimated / measured)
