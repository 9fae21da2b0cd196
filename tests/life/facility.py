"""The life of a facility's project, whose orders come, change their groups, and go. It has one law:

delivered  After any history, each group's folder equals that of a new project with the same configuration.
           Even a failed run leaves no voxel of one group in the folder of another.
"""

import shutil
import tempfile
from pathlib import Path

import numpy as np
import simulated
import tifffile
from life.machine import files_in, read, require

GROUPS = ("abel", "meier", "rossi")
NAMES = ("control", "mutant")
COLUMNS = ("name", "source", "voxel_size", "model", "group", "export", "crop", "Order")
SNAKEMAKE = "snakemake --profile profiles/local --cores 1 --set-scatter restore=1 stitch=1"
EVENTS = {
    "order": (4, [f"{name}:{group}" for name in NAMES for group in GROUPS]),
    "announce": (2, [f"{name}:{group}" for name in NAMES for group in GROUPS]),
    "regroup": (4, [f"{name}:{group}" for name in NAMES for group in GROUPS]),
    "close": (2, NAMES),
    "crop": (3, NAMES),
    "reformat": (2, NAMES),
    "note": (1, NAMES),
    "kill": (5, range(1, 40)),
    "kill_at_receipt": (4, ("acquire", "register", "plan", "pyramid", "export_result")),
}
"""How often each event is drawn, and its arguments."""


def scan(number):
    return simulated.tissue()[4 * number : 4 * number + 12 : 4, :32, :32]


def delivered(project):
    """Return the content of each file in the folders of the groups, including hidden ones."""
    root = project / "results/exported"
    return {file.relative_to(root).as_posix(): file.read_bytes() for file in files_in(root)}


class Facility:
    """A project with a sheet of `rows`. Each public method is an event."""

    def __init__(self, machine, home):
        self.machine = machine
        self.home = home
        self.rows = {}
        self.scans = 0
        self.late = {}  # the scans whose files have not arrived, by their paths
        self.project = self._new_project()
        self.order("control", "meier")
        self.run()

    def order(self, name, group):
        """Add a row for a new scan, in place of any that has its name."""
        self.announce(name, group, runs=False)
        self._receive_files()

    def announce(self, name, group, runs=True):
        """Do so, and run the project before the file has arrived."""
        self.scans += 1
        source = f"raw/{self.scans}/{name}.tif"
        self.late[source] = self.scans
        self.rows[name] = {"name": name, "source": source, "voxel_size": "20,10,10", "model": "linear"}
        self.regroup(name, group)
        if runs:
            outcome = self.machine.call(SNAKEMAKE, self.project)
            require(outcome.code != 0, "delivered: a run succeeds without its raw file")
            files = (self.project / "results/exported" / group).glob(f"{name}-linear.*")
            require(not any(read(file).size for file in files), f"delivered: {group} has an earlier {name}")

    def regroup(self, name, group):
        self._edit(name, group=group)

    def close(self, name):
        if len(self.rows) > 1 and self.rows.pop(name, None):
            self._write_sheet(self.project)

    def crop(self, name):
        """Crop a stack, or take that back."""
        self._edit(name, crop="" if self.rows.get(name, {}).get("crop") else "x=0:24")

    def reformat(self, name):
        self._edit(name, export="" if self.rows.get(name, {}).get("export") else "mrc")

    def note(self, name):
        self._edit(name, Order=str(self.scans))

    def kill(self, changes):
        self._receive_files()
        self.machine.kill(SNAKEMAKE, self.project, changes)

    def kill_at_receipt(self, rule):
        """Leave the project as a kill does between the work of a rule's jobs and their receipts."""
        self._receive_files()
        receipts = self.project / "results/receipts" / rule
        before = {file: file.read_bytes() for file in files_in(receipts)}
        self.machine.call(f"{SNAKEMAKE} --until {rule}", self.project)
        for file in files_in(receipts):
            file.unlink()
        for file, content in before.items():
            file.write_bytes(content)

    def run(self):
        self._receive_files()
        outcome = self.machine.call(SNAKEMAKE, self.project)
        require(outcome.code == 0, f"delivered: the run fails with {outcome.errors}")

    def compare(self):
        """Run the project, and a new one with the same sheet and raw files."""
        self.run()
        new = self._new_project()
        shutil.copytree(self.project / "raw", new / "raw")
        self._write_sheet(new)
        self.machine.call(SNAKEMAKE, new)
        found, expected = delivered(self.project), delivered(new)
        wrong = [name for name in found | expected if found.get(name) != expected.get(name)]
        require(expected and not wrong, f"delivered: {wrong} differ from those of a new project")

    def _edit(self, name, **cells):
        if name in self.rows:
            self.rows[name] |= cells
            self._write_sheet(self.project)

    def _write_sheet(self, project):
        lines = [COLUMNS, *([row.get(column, "") for column in COLUMNS] for row in self.rows.values())]
        (project / "datasets.tsv").write_text("".join("\t".join(line) + "\n" for line in lines))

    def _receive_files(self):
        for source, number in self.late.items():
            (self.project / source).parent.mkdir(parents=True)
            tifffile.imwrite(self.project / source, scan(number), photometric="minisblack")
        self.late.clear()

    def _new_project(self):
        template = self.machine.folder / "facility"
        if not template.exists():
            tifffile.imwrite(self.home / "first.tif", np.tile(scan(0), (2, 1, 1)))
            self.machine.call(
                f"emdiffuse init {template} --raw first.tif --voxel-size 20,10,10 --yes", self.home
            )
            (template / "config.yaml").write_text("sheet: datasets.tsv\nexport: tiff\ncheck: false\n")
        return shutil.copytree(template, Path(tempfile.mkdtemp(dir=self.home), "project"))
