"""The structure of the project: imports in one direction only."""

import ast
import functools
import graphlib
import json
import re
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from compat.keys import RECORDED, always_written

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "emdiffuse"


INTERFACES = {"cli", "enhance", "viewing", "napari", "project", "doctor"}
STAGES = ["acquisition", "registration", "patches", "training", "restoration", "evaluation"]
FOUNDATIONS = {
    "models",
    "readers",
    "writers",
    "stores",
    "imaging",
    "decision",
    "costs",
    "config",
    "runtime",
    "core",
}
FOLDER_LAYERS = {
    "evaluation": ["metrics", "checks", "report"],
    "models": ["networks", "neighbours"],
    "project.running": ["data", "status", "cluster"],
    "registration": ["stacks", "pairs"],
    "restoration": ["plans", "inputs", "corrections", "output", "planning", "running"],
    "runtime": ["files", "slurm"],
}
"""The folders of a package, from the lowest to the highest."""


@functools.cache
def import_statements(path):
    """Return the imports of a file, also those inside functions."""
    nodes = ast.walk(ast.parse(path.read_text(encoding="utf-8")))
    return [node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]


def imported_modules(path):
    """Yield the names of the package's modules that a file imports, without the leading `emdiffuse.`."""
    for node in import_statements(path):
        names = []
        if isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{alias.name}" for alias in node.names]
        elif isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        yield from (name.removeprefix("emdiffuse.") for name in names if name.startswith("emdiffuse."))


def imported_libraries(path):
    """Yield the top-level names of all that a file imports."""
    for node in import_statements(path):
        if isinstance(node, ast.ImportFrom):
            yield (node.module or "").split(".")[0]
        elif isinstance(node, ast.Import):
            yield from (alias.name.split(".")[0] for alias in node.names)


def imports_of(package):
    """Return the modules of other packages that a package imports."""
    modules = {name for path in (PACKAGE / package).rglob("*.py") for name in imported_modules(path)}
    return {name for name in modules if name.split(".")[0] != package}


def packages_of(modules):
    return {name.split(".")[0] for name in modules} - {"version", "__version__"}


def test_every_package_belongs_to_a_layer():
    packages = {path.parent.name for path in PACKAGE.glob("*/__init__.py")}
    assert packages == INTERFACES | set(STAGES) | FOUNDATIONS


@pytest.mark.slow
def test_no_layer_imports_a_higher_one():
    for package in FOUNDATIONS:
        assert packages_of(imports_of(package)) <= FOUNDATIONS, package
    for package in STAGES:
        assert packages_of(imports_of(package)) <= FOUNDATIONS | set(STAGES), package


def test_no_stage_imports_a_later_one():
    for index, stage in enumerate(STAGES):
        modules = imports_of(stage)
        if stage == "training":
            modules = {
                name for name in modules if not name.startswith(("evaluation.metrics.", "restoration."))
            }
        assert not packages_of(modules) & set(STAGES[index + 1 :]), stage


@pytest.mark.parametrize("package", FOLDER_LAYERS)
def test_no_folder_imports_a_higher_one(package):
    root, folders = PACKAGE.joinpath(*package.split(".")), FOLDER_LAYERS[package]
    assert {path.parent.name for path in root.glob("*/__init__.py")} == set(folders)
    for index, folder in enumerate(folders):
        higher = tuple(f"{package}.{name}." for name in folders[index + 1 :])
        for path in (root / folder).rglob("*.py"):
            assert not [name for name in imported_modules(path) if f"{name}.".startswith(higher)], path


def test_imaging_imports_only_runtime_and_the_core():
    assert packages_of(imports_of("imaging")) <= {"runtime", "core"}


def test_core_imports_only_numpy_pytorch_and_itself():
    assert not imports_of("core")
    libraries = {name for path in (PACKAGE / "core").rglob("*.py") for name in imported_libraries(path)}
    assert libraries - sys.stdlib_module_names == {"emdiffuse", "numpy", "torch"}


@pytest.mark.slow
def test_packages_have_no_import_cycle():
    graph = {package: packages_of(imports_of(package)) for package in [*INTERFACES, *STAGES, *FOUNDATIONS]}
    assert len(list(graphlib.TopologicalSorter(graph).static_order())) >= len(graph)  # or CycleError


@pytest.mark.slow
def test_modules_have_no_import_cycle():
    """Imports inside functions count too."""
    names = (path.relative_to(PACKAGE).with_suffix("") for path in PACKAGE.rglob("*.py"))
    files = {".".join(name.parts).removesuffix(".__init__"): PACKAGE / f"{name}.py" for name in names}

    def module_of(name):
        return name if name in files else name.rpartition(".")[0]

    graph = {module: set(map(module_of, imported_modules(file))) for module, file in files.items()}
    assert len(list(graphlib.TopologicalSorter(graph).static_order())) >= len(graph)  # or CycleError


def test_snakemake_is_only_read_and_only_in_one_module():
    """Other modules may pass its `workflow` on, but only one looks into it."""
    uses = re.compile(
        r"\b_?workflow\.(?!current_basedir|rst)[a-z_]+|(?:from|import) snakemake\.(?!io|logging|utils)"
    )
    files = [
        *(PACKAGE / "project").rglob("*.py"),
        *ROOT.glob("workflow/rules/*"),
        ROOT / "workflow/Snakefile",
    ]
    assert {path.name for path in files if uses.search(path.read_text())} == {"invocation.py"}
    tree = ast.parse((PACKAGE / "project/running/invocation.py").read_text())
    attributes = [node for node in ast.walk(tree) if isinstance(node, ast.Attribute)]
    of_others = [node for node in attributes if ast.unparse(node.value) != "self"]
    assert not [node.attr for node in of_others if node.attr[0] == "_" or isinstance(node.ctx, ast.Store)]


@pytest.mark.slow
def test_every_dependency_is_imported_by_the_package():
    """An extra may only serve Snakemake, like pygments."""
    used = {name for path in PACKAGE.rglob("*.py") for name in imported_libraries(path)}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    needed = {re.match(r"[\w.-]+", entry)[0] for entry in project["dependencies"]}
    owned = {module: {name.lower() for name in owners} for module, owners in packages_distributions().items()}
    assert needed == {name for name in needed if any(name in owned.get(module, ()) for module in used)}


def calls_of(method):
    """Yield the file and the node of each call of a method, in the package and in the programs beside it."""
    for folder in ("emdiffuse", "pretraining", "benchmarks"):
        for path in (ROOT / folder).rglob("*.py"):
            text = path.read_text(encoding="utf-8")
            if f".{method}(" not in text:
                continue
            for node in ast.walk(ast.parse(text)):
                if isinstance(node, ast.Call) and getattr(node.func, "attr", None) == method:
                    yield path, node


def test_sections_are_only_copied_with_a_check():
    """`model_copy` accepts misspelt keys and any value; use `Section.but` instead."""
    assert {path for path, _ in calls_of("model_copy")} == {PACKAGE / "config/settings.py"}


def test_new_keys_do_not_change_hashes():
    """Hashing a new key at its default would invalidate every existing result."""
    known = json.loads(RECORDED.read_text())
    now = always_written()
    for section, keys in known.items():
        added = sorted(set(now.get(section, ())) - set(keys))
        assert not added, f"{section}: declare {', '.join(added)} with `added_field`"
        gone = sorted(set(keys) - set(now.get(section, ())))
        assert not gone, f"{section}: {', '.join(gone)} must go on being written, or every hash changes"
