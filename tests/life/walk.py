"""Walk at random through the life of a small project, and check the laws of `story.py` on the way.

    python tests/life/walk.py --seeds 100-299       # one line for each seed
    python tests/life/walk.py --seeds 107 --shrink  # drop every step that its violation does not need
    python tests/life/walk.py --seeds 1-30 --orders # groups and orders, with the law of `facility.py`
    python tests/life/walk.py --steps "tiff:aligned archive:2 append run" --verbose

A walk begins with the format of the export and the features of a finished project. Each further step is a
method of `Life` with its arguments. The exit code is 1 if a law is violated. This needs Linux.
"""

import argparse
import os
import random
import sys
import tempfile
from pathlib import Path

import psutil

sys.path[:0] = [str(Path(__file__).parents[1]), str(Path(__file__).parents[1] / "support")]

from forking import forked_commands
from life import facility
from life.machine import Machine, Violation
from life.namesakes import WRITERS
from life.stacks import KEYS
from life.story import COMMANDS, FILES, SUFFIXES, Life

SHORTCUTS = Path(__file__).with_name("shortcuts.py")
ORDERS = "orders"
"""The first step of a walk through `facility.py`."""
FEATURES = {"two": 0.2, "workers": 0.2, "aligned": 0.25, "trained": 0.08, "report": 0.05}
"""The share of the projects that have each."""
FORCED_RULES = ("acquire", "register", "decide", "plan", "restore", "stitch", "pyramid", "export_result")
OUR_NAMES = ("mask", "target", "positions", "origin", "fixed", "uncertainty", "lower", "c", "9")
"""Names that emdiffuse gives to groups and arrays in some store."""
EVENTS = {
    "switch": (4, [""]),
    "append": (5, [""]),
    "rescan": (2, [1, 6]),
    "displace": (1, [""]),
    "rename": (1, [""]),
    "recount": (3, [3, 99]),
    "remove": (1, [3, 6]),
    "archive": (5, [2, 6, 99]),
    "bring_back": (1, [""]),
    "key": (3, [*KEYS]),
    "retile": (3, [""]),
    "retrain": (6, [""]),
    "format": (1, [*SUFFIXES]),
    "label": (3, ["result", "export", "single"]),
    "name": (3, [f"{where}:{name}" for where in ("result", "export", "single") for name in OUR_NAMES]),
    "namesake": (1, [*WRITERS]),
    "habits": (4, range(10**6)),
    "intrude": (3, ["export", "single", "figure", "table"]),
    "edit": (2, ["export", "single"]),
    "delete_export": (1, [""]),
    "purge": (4, range(5, 100, 10)),
    "lose": (2, [*FILES]),
    "cut": (2, [*FILES]),
    "corrupt": (1, [""]),
    "copy": (1, ["all", "visible"]),
    "move": (1, [""]),
    "clean": (2, [""]),
    "kill": (3, range(1, 20)),
    "quota": (1, [5_000, 12_000, 60_000, 150_000]),
    "force": (2, ["all", *FORCED_RULES]),
    "force_only": (1, [*FORCED_RULES]),
}
"""How often each event is drawn, and its arguments."""
NEEDS = {"switch": "two", "retrain": "trained"}
"""The events that would do nothing in a project without some feature."""
INTERRUPTED_RUNS = ("kill", "quota", "force", "force_only")
SINGLE_SHARE = 0.35
"""The share of the walks in which a single command is run, and repeated after each round."""


def draw(seed, rounds=2):
    """Return the steps of a seed: in each round a few events, perhaps an interrupted run, and a whole run."""
    dice = random.Random(seed)
    features = [name for name, share in FEATURES.items() if dice.random() < share]
    steps = [":".join([dice.choice([*SUFFIXES]), *features])]
    has_single = dice.random() < SINGLE_SHARE
    if has_single:
        steps.append(f"single:{dice.choice([*COMMANDS])}:{dice.choice([*SUFFIXES])}")
    possible = [name for name in EVENTS if name not in NEEDS or NEEDS[name] in features]
    for _ in range(rounds):
        names = dice.choices(possible, [EVENTS[name][0] for name in possible], k=dice.randint(3, 5))
        names.sort(key=INTERRUPTED_RUNS.__contains__)  # these need work to interrupt
        steps += [f"{name}:{dice.choice(EVENTS[name][1])}".rstrip(":") for name in names]
        steps += [dice.choice(["repeat", "trial", "insist"]), "run"] if has_single else ["run"]
    return steps


def draw_orders(seed):
    """Return the steps of a seed in the life of a facility, which ends with a comparison."""
    dice = random.Random(seed)
    weights = [weight for weight, _ in facility.EVENTS.values()]
    steps = [ORDERS]
    for name in dice.choices([*facility.EVENTS], weights, k=dice.randint(5, 7)):
        if name.startswith("kill"):  # it needs work to interrupt
            steps.append(dice.choice(["crop:control", "order:control:rossi", "order:mutant:abel"]))
        steps.append(f"{name}:{dice.choice(facility.EVENTS[name][1])}")
    return [*steps, "compare"]


def walk(machine, steps):
    """Return the steps up to the first violation, and its message, which is empty if there is none."""
    with tempfile.TemporaryDirectory(dir=machine.folder) as home:
        export, *features = steps[0].split(":")
        taken = steps[:1]
        try:
            is_facility = export == ORDERS
            life = (
                facility.Facility(machine, Path(home))
                if is_facility
                else Life(machine, Path(home), export, features)
            )
            for step in steps[1:]:
                taken.append(step)
                name, *arguments = step.split(":")
                getattr(life, name)(*(int(word) if word.isdigit() else word for word in arguments))
        except Violation as violation:
            return taken, str(violation)
    return steps, ""


def shrink(machine, steps, violation):
    """Drop one step after another, as long as the same law is violated."""
    for index in reversed(range(1, len(steps) - 1)):
        if index < len(steps) - 1:
            fewer, found = walk(machine, steps[:index] + steps[index + 1 :])
            if found.partition(":")[0] == violation.partition(":")[0]:
                steps, violation = fewer, found
    return steps, violation


def cpu_seconds():
    """Return the time of this process and of all that it has started."""
    processes = [psutil.Process(), *psutil.Process().children()]
    return sum(sum(process.cpu_times()[:4]) for process in processes)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seeds", nargs="+", default=[], help="seeds, or ranges of them")
    parser.add_argument("--orders", action="store_true", help="walk through the life of a facility instead")
    parser.add_argument("--rounds", type=int, default=2, help="whole runs in each walk")
    parser.add_argument("--steps", nargs="+", default=[], help="walks to take before the random ones")
    parser.add_argument("--shrink", action="store_true", help="shorten each walk that violates a law")
    parser.add_argument("--verbose", action="store_true", help="print what the commands print")
    parser.add_argument("--keep", type=Path, help="a folder that keeps the fresh projects for later calls")
    options = parser.parse_args()
    ranges = [list(map(int, text.split("-"))) for text in options.seeds]
    seeds = [seed for ends in ranges for seed in range(ends[0], ends[-1] + 1)]
    walks = [("given", steps.split()) for steps in options.steps]
    walks += [
        (f"seed {seed}", draw_orders(seed) if options.orders else draw(seed, options.rounds))
        for seed in seeds
    ]
    if not walks:
        parser.error("give --seeds or --steps")

    os.environ.update(OMP_NUM_THREADS="1", TESTS_LEAVE_FIGURES_BLANK="1")
    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    wrong = 0
    with tempfile.TemporaryDirectory() as folder, forked_commands(Path(folder), SHORTCUTS) as environment:
        machine = Machine((options.keep or Path(folder)).resolve(), environment, options.verbose)
        for name, steps in walks:
            start = cpu_seconds()
            steps, violation = walk(machine, steps)
            if violation and options.shrink:
                steps, violation = shrink(machine, steps, violation)
            wrong += bool(violation)
            verdict = "WRONG" if violation else "right"
            line = f"{verdict}  {name} ({cpu_seconds() - start:.0f} CPU s): {' '.join(steps)}"
            print(f"{line} | {violation}" if violation else line, flush=True)
    print(f"{wrong} of {len(walks)} walks violate a law")
    sys.exit(wrong > 0)


if __name__ == "__main__":
    main()
