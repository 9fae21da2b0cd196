"""A finished run, rerun after changing each key, equals a fresh run, byte for byte.

All with the real workflow, at toy size: jobs are forks of one process (`forking`).
"""

import hashlib
import json
import re

import pytest
import yaml
from every_key import (
    DATASETS,
    HASHED,
    KEYS,
    MODELS,
    RESTORATIONS,
    WHOLE,
    learning,
    reporting,
    restoring,
    targets,
    write_raw,
)
from helpers import ROOT
from small_project import snakemake

from emdiffuse.stores.facts import EMPTY_LAYER
from emdiffuse.stores.provenance import read_provenance

TIMES = {"seconds", "times", "checkpoint_minutes"}
"""Not compared. The checkpoint interval changes no weight, so a finished model keeps its old one."""
THREADED = (
    "acquire",
    "baselines",
    "check",
    "degrade",
    "displacements",
    "evaluate",
    "keep_every",
    "register",
    "train",
)
"""Rules whose jobs have several threads; four jobs at a time slow each other down with more than one."""


def test_every_key_has_an_alternative_value():
    tables = {"datasets": DATASETS, "models": MODELS, "restorations": RESTORATIONS}
    known = {f"{section}.{key}" for section, table in tables.items() for key in table} | WHOLE.keys()
    # No result depends on these; see `test_handing_over`.
    known |= {"datasets.group", "datasets.notes", "datasets.export", "datasets.part_of"}
    assert known <= set(KEYS)
    missing = [key for key in KEYS if key not in known and not key.startswith(HASHED)]
    assert not missing, "give each key a use and another value in `every_key`"


@pytest.fixture(scope="module")
def raw(tmp_path_factory, specimen):
    folder = tmp_path_factory.mktemp("raw")
    write_raw(folder, specimen)
    return folder


def new_run_folder(folder, raw):
    """Make a folder for running the workflow; all share the raw files, since a copy is another file."""
    folder.mkdir()
    for path in raw.iterdir():
        (folder / path.name).symlink_to(path)
    return folder


def run(folder, config, commands, *wanted):
    (folder / "my.yaml").write_text(yaml.safe_dump(config))
    done = snakemake(
        [
            "snakemake", "--snakefile", str(ROOT / "workflow/Snakefile"),
            "--configfile", "my.yaml", "--cores", "4", "--set-scatter", "restore=1", "stitch=1",
            "--set-threads", *(f"{rule}=1" for rule in THREADED), "--scheduler", "greedy",
            "--nolock", "--keep-going", *wanted,
        ],
        cwd=folder, env=commands,
    )  # fmt: skip
    mistakes = re.findall(r"^(?:error: |Traceback).*(?:\n.*){0,3}", done.stderr, re.MULTILINE)
    assert done.returncode == 0, "\n".join(mistakes) or done.stderr[-6000:]


def outputs(folder):
    """Return every output with its content, without times."""
    contents = {}
    for path in sorted(path for name in ("results", "experiments") for path in (folder / name).rglob("*")):
        parts = path.relative_to(folder).parts
        if path.is_file() and parts[1] not in ("benchmarks", "receipts") and "run" not in parts:
            contents["/".join(parts)] = hashlib.sha256(without_durations(path)).hexdigest()
    return contents


def without_durations(path):
    """Return the content of a file without durations."""
    if path.name in ("metrics.json", "model.json", "report.json"):
        return json.dumps(without_times(json.loads(path.read_text()))).encode()
    if path.name == "README.md":
        return re.sub(rb"checksum:\w+|\d+:\d\d", b"", path.read_bytes())
    if path.name == "report.html":
        return re.sub(rb"<td>(?:\d+(?::\d\d)+|[\d.]+ [MG]iB)</td>", b"", path.read_bytes())
    return path.read_bytes()


def without_times(values):
    if isinstance(values, dict):
        return {key: without_times(value) for key, value in values.items() if key not in TIMES}
    return [without_times(value) for value in values] if isinstance(values, list) else values


def computed_results(folder):
    """Return the hash of every store and model, and the files with computed results."""
    contents = {}
    stores = [*folder.glob("results/*/*.zarr"), *folder.glob("results/restored/*/*/restored.ome.zarr")]
    for result in [*stores, *(run.parent for run in folder.glob("experiments/*/run"))]:
        files = [path for path in result.rglob("*") if "c" in path.parts or path.name == "best.pt"]
        files = [path for path in files if EMPTY_LAYER not in path.parts]  # small; written with the metadata
        facts = sorted((str(f), f.stat().st_ino, f.stat().st_mtime_ns) for f in files if f.is_file())
        contents[result] = read_provenance(result).hash, facts
    return contents


@pytest.mark.parametrize("of", [learning, restoring, reporting])
def test_rerun_after_changing_keys_equals_a_fresh_run(of, tmp_path, raw, commands):
    updated, fresh = (new_run_folder(tmp_path / name, raw) for name in ("updated", "fresh"))
    before, after = of(after=False), of(after=True)
    wanted = [[] if of is reporting else targets(config) for config in (before, after)]
    run(updated, before, commands, *wanted[0])
    first = computed_results(updated)
    run(updated, after, commands, *wanted[1])
    second = computed_results(updated)
    run(fresh, after, commands, *wanted[1])
    expected, contents = outputs(fresh), outputs(updated)
    stale = [path for path, content in expected.items() if contents.get(path) != content]
    assert not stale, "what was kept is not what a fresh run makes"
    same = [result for result, (link, _) in second.items() if result in first and first[result][0] == link]
    assert same
    needless = [result for result in same if first[result] != second[result]]
    assert not needless, "what has the same hash was made again"
