"""The events in the life of a project, and the laws that must hold after each.

kept    What the user made, and every raw file, is unchanged, even after `--overwrite`, although it may have
        another name. Labels stay on their grid.
spared  A failed run takes nothing from a result or an export whose raw files are away. A single command
        replaces an output only by one that covers it, and nothing replaces one by other tissue.
true    After exit code 0, results and exports are those of a fresh project, for other programs' readers.
idle    A further run has nothing to do.
free    A deliberate change just runs, and leaves no second copy.
helped  A command that fails names a remedy, and following it leads to success.
"""

import hashlib
import re
import shutil
import subprocess
import tempfile
from operator import attrgetter
from pathlib import Path

import numpy as np
import tifffile
import yaml
from life.belongings import Belongings
from life.habits import work_in_a_folder
from life.machine import files_in, first_piece, read, require, times_in
from life.namesakes import reuse_names
from life.stacks import ALIGNABLE, DISPLACED, SMALL, Stack, interpolated, tissue

SUFFIXES = {"tiff": ".tif", "mrc": ".mrc", "hdf5": ".h5", "tiff-slices": "", "ome-zarr": ".ome.zarr"}
FILES = {
    "converted": "results/acquired/{name}.ome.zarr/0/c/0/0/0",
    "registered": "results/registered/{name}.ome.zarr/0/c/0/0/0",
    "transforms": "results/registered/{name}.transforms.json",
    "plan": "results/restored/{name}/{model}/plan.json",
    "weights": "experiments/{model}/best/model.safetensors",
    "shard": "results/restored/{name}/{model}/restored.ome.zarr/restored/0/c/1/0/0",
    "metadata": "results/restored/{name}/{model}/restored.ome.zarr/zarr.json",
    "export": None,
}
COMMANDS = {
    "enhance": "enhance {} {} --model linear --voxel-size 40,10,10",
    "export": "export {} {}",
    "align": "align {} {} --method shift --voxel-size 40,10,10",
}
TRAINED = {
    "task": "vemdiffuse-i",
    "datasets": ["isotropic"],
    "factor": 2,
    "patches": {"size": 16, "limit": 16, "axes": ["z"], "validation": 0.25},
    "network": {"channels": 8, "multipliers": [1], "blocks": 1},
    "training": {"steps": 1, "batch": 2, "warmup": 1, "validate_every": 1},
}
MAX_REMEDIES = 6
NAME = attrgetter("name")


class Life:
    """A project in a folder `home`, and what its user knows about it. Each public method is an event.

    Its `features` may be "two" datasets, several "workers", an "aligned" stack, and a "trained" model.
    Events happen to the first of the `stacks`.
    """

    def __init__(self, machine, home, export, features):
        self.machine = machine
        self.home = home
        self.project = home / "project"
        self.export = "tiff"
        self.features = set(features)
        model = "own" if "trained" in features else "linear"
        self.stacks = [Stack("a", 0, model, ALIGNABLE if "aligned" in features else SMALL)]
        if "two" in features:
            self.stacks.append(Stack("b", 1, "linear"))
        if "aligned" in features:
            self.stack.keys.add("alignment")
            self.stack.displace()
        self.training_seed = 0
        self.belongings = Belongings(home)
        self.labelled = {}  # the shape of each result at the time when it got labels
        self.is_harmed = False  # whether anything has happened that excuses a failed run
        self.command = None  # the latest single command, with its stack and its output
        self.covered = {}  # the raw slices that each output of a single command shows
        subprocess.run(["cp", "-a", self._fresh(), self.project], check=True)  # with its hard links
        self.format(export)

    @property
    def stack(self):
        return self.stacks[0]

    # Raw data and settings

    def switch(self):
        """Turn to the other dataset."""
        self.stacks.reverse()

    def append(self):
        for z in range(len(self.stack.slices), len(self.stack.slices) + 2):
            self.stack.slices.append(self.stack.scan(z))
            self._save(z)

    def rescan(self, z):
        noisy = np.random.default_rng(z).normal(self.stack.slices[z], 3)
        self.stack.slices[z] = np.clip(noisy, 1, 255).astype(np.uint8)
        self._save(z)

    def displace(self):
        self.stack.displace()
        self._save(DISPLACED)

    def rename(self):
        """Give all raw files other names, between two runs that know their content."""
        if self.is_harmed or self.stack.away:
            return
        self.repeat()
        self.run()
        files = [self.stack.file(self.project, z) for z in self.stack.present]
        self.stack.prefix += "slice_"
        for z, file in enumerate(files):
            file.rename(self.stack.file(self.project, z))
        self.repeat()
        self.run()

    def recount(self, count):
        """Archive the raw files, let the microscope count from 0 again, and undo that after a run."""
        stack = self.stack
        if stack.away or not stack.explains(read(self.project / stack.result)):
            return
        folder = stack.file(self.project, 0).parent
        outputs = [self.project / stack.result, self._exported(stack)]
        if self.command and self.command[1] is stack:
            outputs.append(self.command[2])
        before = {output: read(output) for output in outputs}
        shutil.rmtree(folder)
        folder.mkdir()
        for z in range(min(count, len(stack.slices))):
            tifffile.imwrite(stack.file(self.project, z), stack.deeper(z))
        self.machine.call(self._snakemake(), self.project)
        if len(outputs) > 2:
            self.machine.call(self._single_command(), self.project)
        for output, voxels in before.items():
            others = [*output.parent.glob("*"), *self.project.glob("results/withdrawn/*")]
            is_kept = any(np.array_equal(read(other), voxels) for other in others)
            require(is_kept or not voxels.size, f"spared: {output.name} was replaced by other tissue")
        stack.save(self.project, stack.present)
        stack.converted.clear()
        self.is_harmed = True
        self._require_kept()

    def remove(self, z):
        if z in self.stack.converted - self.stack.away:
            self.stack.file(self.project, z).unlink()
            self.stack.away.add(z)

    def archive(self, count):
        for z in range(count):
            self.remove(z)

    def bring_back(self):
        for stack in self.stacks:
            stack.save(self.project, stack.away)
            stack.away.clear()

    def key(self, name):
        """Set a key of the dataset, or take it back."""
        self.stack.keys ^= {name}
        self.format(self.export)

    def retile(self):
        """Change a key of the restoration alone, or take that back."""
        self.stack.restoration_keys = {} if self.stack.restoration_keys else {"tiling": {"tile": 128}}
        self.format(self.export)

    def retrain(self):
        self.training_seed += 1
        self.format(self.export)

    def format(self, export):
        self.export = export
        (self.project / "config.yaml").write_text(self._config(export), encoding="utf-8")

    # The user's own work

    def label(self, where):
        output = self._output(where)
        if where == "result" and read(output).size:
            self.labelled[self.stack.result] = read(output).shape
        self.belongings.label(output)

    def name(self, where, name):
        self.belongings.add_array(self._output(where), str(name))

    def edit(self, where):
        self.belongings.edit(self._output(where))

    def intrude(self, where):
        """Save a file of the user's under the name of an output."""
        names = {"figure": f"registered/{self.stack.name}.quality.png", "table": "report.csv"}
        file = self.project / "results" / names[where] if where in names else self._output(where)
        if file.suffix not in ("", ".zarr") and file.parent.is_dir() and file.parent != self.home:
            self.belongings.write(file)

    def delete_export(self):
        self.belongings.take_away(self._exported(self.stack))

    # File systems

    def purge(self, percent):
        """Delete the oldest of the files that runs wrote, as a scratch file system does."""
        self.is_harmed = True
        files = files_in(self.project / "results", self.project / "experiments")
        files.sort(key=lambda file: file.stat().st_mtime_ns)
        for file in files[: len(files) * percent // 100]:
            self.belongings.take_away(file)

    def lose(self, name):
        if file := self._harmed_file(name):
            self.belongings.take_away(file)

    def cut(self, name):
        """Leave half of a file, as an interrupted copy does."""
        if file := self._harmed_file(name):
            content = file.read_bytes()
            self.belongings.take_away(file)
            file.write_bytes(content[: len(content) // 2])

    def corrupt(self):
        """Change a byte of the converted slices, which shows only when they are decoded."""
        if (file := self._harmed_file("converted")) and (content := bytearray(file.read_bytes())):
            content[100] ^= 1
            file.write_bytes(content)

    def copy(self, what):
        """Go on in a copy without times or hard links: that of `cp -r old new`, or of `cp -r old/* new`."""
        old, self.project = self.project, Path(tempfile.mkdtemp(dir=self.home))
        for file in files_in(old):  # in a fixed order, on which later purges depend
            name = file.relative_to(old)
            if what == "all" or not name.parts[0].startswith("."):
                (self.project / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, self.project / name)
        shutil.rmtree(old)
        self.command = None  # whose input has moved

    def move(self):
        self.project = self.project.rename(Path(tempfile.mkdtemp(dir=self.home), "moved project"))
        self.command = None

    # The workflow

    def clean(self):
        outcome = self.machine.call("emdiffuse clean --yes", self.project)
        require("Traceback" not in outcome.output, f"helped: `clean` crashes: {outcome.errors}")
        self._require_kept()

    def kill(self, changes):
        self.machine.kill(self._snakemake(), self.project, changes)
        self._require_kept()

    def quota(self, size):
        self._attempt(self._snakemake(), size)

    def force(self, rule):
        self._attempt(self._snakemake("--forceall" if rule == "all" else f"--forcerun {rule}"))

    def force_only(self, rule):
        """Force a rule, and stop after it."""
        self.machine.call(self._snakemake(f"--forcerun {rule} --until {rule}"), self.project)
        self._require_kept()

    def run(self):
        """Run the project, and follow its advice until it succeeds."""
        is_deliberate = not (self.is_harmed or self.belongings or any(stack.away for stack in self.stacks))
        copies = self._earlier_outputs()
        errors = []
        for _ in range(MAX_REMEDIES):
            outcome = self._attempt(self._snakemake())
            if outcome.code == 0:
                break
            require(not is_deliberate, f"free: nothing was lost or added, but {outcome.errors}")
            require(outcome.errors != errors, f"helped: the remedy changes nothing in {errors}")
            errors = outcome.errors
            followed = [self._follow(error) for error in errors]
            require(any(followed), f"helped: there is no remedy to follow in {errors}")
        require(outcome.code == 0, f"helped: the remedies do not end {outcome.errors}")
        require(not is_deliberate or self._earlier_outputs() == copies, "free: an output was set aside")
        for stack in self.stacks:
            stack.converted = set(range(len(stack.slices)))
        if "Nothing to be done" not in outcome.output:
            self._require_idle()

    # Single commands

    def single(self, name, export):
        self.command = (
            name,
            self.stack,
            self.home / "single" / f"{name}-{self.stack.name}{SUFFIXES[export]}",
        )
        self.insist()

    def insist(self):
        self._run_single("--overwrite")

    def habits(self, seed):
        work_in_a_folder(self.machine, self.home, seed)

    def namesake(self, command):
        reuse_names(self.machine, self.home, command)

    def repeat(self):
        self._run_single()

    def trial(self):
        """Repeat the command on its first three slices."""
        self._run_single("--crop z=0:3")

    def _run_single(self, option=""):
        if self.command is None:
            return
        name, stack, output = self.command
        command = f"{self._single_command()} {option}"
        before = read(output)
        copies = self._earlier_outputs()
        for _ in range(MAX_REMEDIES):
            outcome = self.machine.call(command, self.project)
            self._require_kept()
            if outcome.code == 0:
                break
            require(np.array_equal(read(output), before), f"spared: {output.name} changed: {outcome.errors}")
            if stack.away and "--overwrite" not in outcome.output:
                self.bring_back()
            elif re.search("`--overwrite`|not written by", outcome.output) and "--overwrite" not in command:
                require(self.belongings, f"free: nothing was added, but {outcome.errors}")
                command += " --overwrite"
            else:
                require(False, f"helped: there is no remedy to follow in {outcome.errors}")
        require(outcome.code == 0, f"helped: the remedies do not end {outcome.errors}")

        zs = stack.present[:3] if "--crop" in option else stack.present
        expected = interpolated(np.stack(stack.slices)[zs], zs, 4 if name == "enhance" else 1)
        voxels = read(output)
        require(voxels.shape == expected.shape, f"true: {output.name} has the shape {voxels.shape}")
        require(stack.is_displaced or np.abs(voxels - expected).max() < 0.51, f"true: {output.name} is wrong")
        if "--overwrite" not in command and not self.covered[output] <= set(zs):
            is_kept = any(np.array_equal(read(other), before) for other in output.parent.iterdir())
            require(is_kept, f"spared: {output.name} was replaced by one of fewer slices")
        elif not (self.is_harmed or stack.away or (self.belongings and "--overwrite" in command)):
            require(self._earlier_outputs() == copies, f"free: {output.name} was set aside")
        self.covered[output] = set(zs)

    def _single_command(self):
        name, stack, output = self.command
        return f"emdiffuse {COMMANDS[name].format(f'raw/{stack.name}', output)}"

    # Laws and remedies

    def _attempt(self, command, max_file_bytes=None):
        at_stake = {stack: self._readable_voxels(stack) for stack in self.stacks if stack.away}
        outcome = self.machine.call(command, self.project, max_file_bytes)
        self._require_kept()
        if outcome.code == 0:
            self._require_true()
        elif not max_file_bytes:
            for stack, before in at_stake.items():
                has_kept = np.greater_equal(self._readable_voxels(stack), before).all()
                require(
                    has_kept or self._is_true(stack), f"spared: {stack.name} lost voxels: {outcome.errors}"
                )
        return outcome

    def _readable_voxels(self, stack):
        folders = (self.project / "results" / name for name in ("exported", "withdrawn"))
        exports = [path for folder in folders for path in folder.glob(f"{stack.name}-*")]
        counts = [np.count_nonzero(read(path)) for path in (self.project / stack.result, *exports)]
        return counts[0], max(counts[1:], default=0)

    def _follow(self, error):
        """Do what an error says, as it says it, and return whether there was anything to do."""
        subject = self.project / error.partition(": ")[0]
        if re.search(r"bring (\w+ )?back|no image|there is no 'raw", error):
            was_away = any(stack.away for stack in self.stacks)
            self.bring_back()
            return was_away
        if command := re.search(r"`(emdiffuse verify [^`]*)`", error):
            outcome = self.machine.call(command[1], self.project)
            require(outcome.code == 0, f"helped: `{command[1]}` fails with {outcome.errors}")
        elif option := re.search(r"--forcerun [\w./-]+", error):
            self._attempt(self._snakemake(option[0]))
        elif re.search(r"(move|delete) it", error) and (subject.exists() or subject.parent.is_file()):
            self.belongings.take_away(subject)
        else:
            return "start again" in error
        return True

    def _require_kept(self):
        self.belongings.require_kept(self.project / "results", self.home / "single")
        for stack in self.stacks:
            for z in stack.present:
                is_same = np.array_equal(tifffile.imread(stack.file(self.project, z)), stack.slices[z])
                require(is_same, f"kept: raw slice {z} of {stack.name} has changed")

    def _require_true(self):
        for stack in self.stacks:
            result = read(self.project / stack.result)
            require(self._is_true(stack), f"true: exit code 0, but {stack.name} {result.shape} is wrong")
            export = self._exported(stack)
            is_exported = self.belongings.is_edited(export) or np.array_equal(read(export), result)
            require(is_exported, f"true: exit code 0, but {export.name} is not the result")
            if files_in(self.project / stack.result / "restored/labels"):
                depth, *sides = self.labelled[stack.result]
                fits = list(result.shape[1:]) == sides and len(result) >= depth
                require(fits, f"kept: labels of {(depth, *sides)} lie on a volume of {result.shape}")

    def _is_true(self, stack):
        """Compare a result with that of a fresh project; a formula usually saves the time for that."""
        result = read(self.project / stack.result)
        if not result.size:
            return False
        if stack.explains(result):
            return True
        self.machine.note(f"{stack.name} is compared with a fresh project")
        return np.array_equal(result, read(self._fresh() / stack.result))

    def _require_idle(self):
        before = times_in(self.project / "results")
        outcome = self.machine.call(self._snakemake(), self.project)
        changed = {Path(file).name for file, _ in before ^ times_in(self.project / "results")}
        written = sorted(name for name in changed if name[0] != ".")
        require(outcome.code == 0, f"idle: a further run fails with {outcome.errors}")
        require(not written, f"idle: a further run writes {written[:5]}")

    # Files

    def _fresh(self):
        """Return a project that was run once on the present inputs. Walks share these projects."""
        slices = [image for stack in sorted(self.stacks, key=NAME) for image in stack.slices]
        content = b"".join(image.tobytes() for image in slices) + self._config(None).encode()
        name = hashlib.sha256(content).hexdigest()[:12]
        project = self.machine.folder / name
        if not project.exists():
            new = Path(tempfile.mkdtemp(dir=self.home))
            for stack in self.stacks:
                stack.save(new, range(len(stack.slices)))
            tifffile.imwrite(new / "raw/isotropic.tif", tissue(2, SMALL.side)[:32, :, : SMALL.side])
            self.machine.call(f"emdiffuse init {new / 'run'} --raw raw/a --voxel-size 40,10,10 --yes", new)
            (new / "raw").rename(new / "run/raw")
            (new / "run/config.yaml").write_text(self._config("tiff"), encoding="utf-8")
            outcome = self.machine.call(self._snakemake(workers=1), new / "run")
            require(outcome.code == 0, f"true: a fresh project fails with {outcome.errors}")
            (new / "run").rename(project)
        return project

    def _snakemake(self, options="", workers=None):
        workers = workers or (2 if "workers" in self.features else 1)
        scatter = " ".join(f"{rule}={workers}" for rule in ("convert", "align", "restore", "stitch"))
        until = "" if "report" in self.features else "--until export_result"
        return (
            f"snakemake --profile profiles/local --cores {workers} --set-scatter {scatter} {until} {options}"
        )

    def _config(self, export):
        stacks = sorted(self.stacks, key=NAME)
        config = {
            "datasets": {stack.name: stack.dataset for stack in stacks},
            "restorations": [stack.restoration for stack in stacks],
            "export": export,
        }
        if "trained" in self.features:
            size = {"z": 10, "y": 10, "x": 10}
            config["datasets"]["isotropic"] = {"source": "raw/isotropic.tif", "voxel_size": size}
            config["models"] = {
                "own": TRAINED | {"training": TRAINED["training"] | {"seed": self.training_seed}},
                "vemdiffuse": {"task": "vemdiffuse-i", "weights": "linear"},  # a quick model to fall back on
            }
        return yaml.safe_dump(config)

    def _save(self, z):
        self.stack.converted.discard(z)
        self.stack.away.discard(z)
        self.stack.save(self.project, [z])

    def _exported(self, stack):
        named, fallback = (
            self.project / f"results/exported/{stack.name}-{label}{SUFFIXES[self.export]}"
            for label in (stack.model, "pretrained")
        )
        return fallback if stack.model == "own" and fallback.exists() else named  # if it lost its training

    def _earlier_outputs(self):
        return sorted([*self.project.glob("results/**/*-earlier-*"), *self.home.glob("single/*-earlier-*")])

    def _output(self, where):
        if where == "single":
            return self.command[2] if self.command else self.home / "nothing.tif"
        return self.project / self.stack.result if where == "result" else self._exported(self.stack)

    def _harmed_file(self, name):
        self.is_harmed = True
        if name == "export":
            return first_piece(self._exported(self.stack))
        file = self.project / FILES[name].format(name=self.stack.name, model=self.stack.model)
        return file if file.exists() else None
