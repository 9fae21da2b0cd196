"""Batches, shell patterns, `--overwrite` and pasted advice; see `story.py` for the laws."""

import random
import re
import shlex
import tempfile
from pathlib import Path

import tifffile
from life.machine import files_in, require
from life.stacks import tissue

COMMANDS = (
    "enhance * --model linear",
    "enhance * --model linear --out restored",
    "enhance * --model linear --out restored --instrument sbf-sem --no-align",
    "enhance first first_restored.tif --instrument sbf-sem --no-align --model linear",
    "enhance first --model linear",
    "export *",
    "export first last",
    "align * --method shift",
)
"""The word ``*`` stands for all TIFFs in the folder, and ``first`` and ``last`` for one of them."""
OWN_FILES = ("{}_restored.tif", "{}_isotropic.tif", "restored/{}.tif", "{}.png", "{}.transforms.json")
"""Names that a user may have given to files, and that emdiffuse may choose too."""
FAULTS = ("none", "cut short", "wrong spacing")
COMMAND_COUNT = 4
SIDE = 48


def work_in_a_folder(machine, home, seed):
    """Type a few commands, paste their advice, and require that the user's files and other results stay."""
    dice = random.Random(seed)
    folder = Path(tempfile.mkdtemp(dir=home))
    (folder / "restored").mkdir()
    faults = {name: dice.choice(FAULTS) for name in ("scan", "tile_1", "tile_2")[: dice.randint(1, 3)]}
    for number, (name, fault) in enumerate(faults.items()):
        _save_scan(folder / f"{name}.tif", 2 * number, fault)
    sound = [name for name, fault in faults.items() if fault == "none"]
    for number, pattern in enumerate(dice.sample(OWN_FILES, 2)):
        _save_scan(folder / pattern.format(dice.choice([*faults])), 10 + number, "none")
    belongings = {file.read_bytes(): file.name for file in files_in(folder)}

    def call(command):
        outcome = machine.call(command, folder)
        require("Traceback" not in outcome.output, f"helped: `{command}` crashes: {outcome.errors}")
        for content in belongings.keys() - set(map(Path.read_bytes, files_in(folder))):
            require(False, f"kept: `{command}` destroys the user's {belongings[content]}")
        return outcome

    def sound_results():
        return {file: file.read_bytes() for name in sound for file in folder.glob(f"restored/{name}.tif")}

    for template in dice.choices(COMMANDS, k=COMMAND_COUNT):
        # The order in which a shell lists scan.tif and scan_restored.tif depends on the locale.
        names = sorted((file.name for file in folder.glob("*.tif")), reverse=dice.random() < 0.5)
        command = template.replace("*", shlex.join(names)).replace("last", names[-1])
        command = command.replace("first_", f"{Path(names[0]).stem}_").replace("first", names[0])
        outcome = call(f"emdiffuse {command} {dice.choice(['', '--overwrite'])}")
        for advice in re.findall(r"`(emdiffuse (?:enhance|export|align) (?!\.\.\.)[^`]+)`", outcome.output):
            before = sound_results()
            call(advice)
            is_unchanged = before.items() <= sound_results().items()
            require(is_unchanged, f"spared: the advice `{advice}` changes the result of a sound scan")


def _save_scan(file, first, fault):
    """Write slices that are 50 nm apart, with pixels of 10 nm."""
    values = tissue(0, SIDE)[first : first + 30 : 5, :, :SIDE]
    metadata = {"axes": "ZYX", "unit": "um", "spacing": 0.01 if fault == "wrong spacing" else 0.05}
    tifffile.imwrite(file, values, imagej=True, resolution=(100, 100), metadata=metadata)
    if fault == "cut short":
        file.write_bytes(file.read_bytes()[: 4 * SIDE * SIDE + SIDE * SIDE // 2])
