"""The files of a workflow folder: configuration, sample sheet, Snakefile and profiles.

They are rendered from the Jinja templates in ``templates``. A cluster setting that is unknown keeps its
default, and is marked with EDIT for the user. The folder ``profiles`` of the repository holds what this
module writes for a machine with two cores and for an unknown cluster.
"""

import builtins
import csv
import io
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import jinja2
import yaml

from emdiffuse.config.sheet import EVERY_ROW
from emdiffuse.config.shipped import SHIPPED_TASKS, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.costs.work import MAX_GPU_THREADS, cores_per_gpu
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.entries import GIVEN_DENOISER_ENTRY, RestorationEntry, restoration_entry
from emdiffuse.project.creation.holding_out import held_out_names
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain
from emdiffuse.project.creation.survey import RawData, path_for_config
from emdiffuse.project.estimation.workload import MAX_OPENED_DATASETS
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.version import __version__

MAX_SHIPPED_ZOOM = 2
"""Largest ratio of the pixel sizes at which a shipped model restores pairs."""
FORMULA_PREFIXES = ("=", "+", "-", "@")
"""First characters by which spreadsheets recognise a formula."""
SNAKEMAKE_NAMES = ("attempt", "branch", "collect", "evaluate", "exists", "lookup", "threads", "wildcards")
"""Ordinary words that Snakemake defines when it evaluates a resource."""


def _render(template: str, **values: object) -> str:
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
        undefined=jinja2.StrictUndefined,
    )
    environment.filters.update(
        quoted=_yaml_string,
        flow=_yaml_line,
        resource=_resource_value,
    )
    return environment.get_template(template).render(values)


def config_text(
    proposal: ModelProposal, folder: Path, denoiser: GivenModel | None, sheet: bool, thorough: bool
) -> str:
    """Return the text of ``config.yaml`` in a `folder`.

    * denoiser: the model that ``--denoiser`` names.
    * sheet: whether the restored datasets are listed in a sample sheet instead.
    * thorough: whether the report also shows samples, and always the shipped model.
    """
    listed = () if sheet else proposal.restored
    supporting = (data for part in proposal.parts for data in (*part.training, *part.tests))
    training = [data for data in supporting if data not in proposal.restored]
    tested = [data for part in proposal.parts for data in part.tested]
    datasets = [*listed, *(_without_tests(data, data in tested) for data in training), *map(_tests, tested)]
    entries = [restoration_entry(data, proposal, denoiser) for data in proposal.restored]
    # If the user has named no model and none is trained, the workflow chooses the models itself.
    is_decided = isinstance(proposal.model, GivenModel) and not proposal.model.named
    is_checked_by_default = _fills_gaps_of_all(proposal, entries)
    if is_decided and not denoiser:
        entries = []
    # If all datasets of a sheet get the same restoration, one entry stands for all rows.
    distinct_entries = {replace(entry, dataset=EVERY_ROW) for entry in entries}
    if sheet and len(distinct_entries) == 1:
        entries = list(distinct_entries)
    return _render(
        "config.yaml.j2",
        version=__version__,
        reason="".join(filter(str.isprintable, proposal.reason[0].upper() + proposal.reason[1:])),
        sheet=sheet,
        datasets=[(data, _dataset_keys(data, folder)) for data in datasets],
        derived=[data for part in proposal.parts for data in part.derived],
        thorough=thorough,
        parts=() if is_decided else proposal.parts,
        baselines=_baselines(proposal, thorough),
        shipped_tasks=SHIPPED_TASKS,
        tasks=TASKS,
        entries=[asdict(entry) for entry in entries],
        is_checked_by_default=is_checked_by_default,
        others={GIVEN_DENOISER_ENTRY: denoiser} if denoiser else {},
        noisy=isinstance(proposal.model, ModelToTrain) and proposal.model.noisy,
    )


def _without_tests(data: RawData, is_tested: bool) -> RawData:
    if not (is_tested or data.reserved_for_testing):
        return data
    return replace(data, keys=data.keys.but(without=tuple(held_out_names(data))))


def _tests(data: RawData) -> RawData:
    return replace(data, name=f"{data.name}_test", keys=data.keys.but(only=tuple(held_out_names(data))))


def _dataset_keys(data: RawData, folder: Path) -> dict[str, Any]:
    """Return the keys of a dataset, apart from its voxel size and alignment, with paths from a `folder`."""
    source = path_for_config(data.typed_path, folder)
    if data.kind == "pairs":
        pairs = data.keys.but(folder=source).model_dump(mode="json", exclude_defaults=True)
        return {"pairs": pairs} | SourceOptions(reading=data.opening.pair_reading).dataset_keys(False)
    keys = {
        "source": source,
        "images": data.kind == "images" or None,
        "instrument": data.instrument.value if data.instrument else None,
        "slice_thickness": data.thickness,
        **data.opening.dataset_keys(data.kind == "volume"),
    }
    masks = {key: path_for_config(keys[key], folder) for key in keys.keys() & {"damage_mask", "tissue_mask"}}
    return {key: value for key, value in (keys | masks).items() if value is not None}


def _fills_gaps_of_all(proposal: ModelProposal, entries: list[RestorationEntry]) -> bool:
    """Return whether all restored datasets are stacks whose gaps are filled."""
    fills_gaps = TASKS[proposal.model.task].volumetric or not any(entry.model for entry in entries)
    return fills_gaps and all(data.anisotropic for data in proposal.restored)


def _baselines(proposal: ModelProposal, always: bool) -> dict[str, tuple[str, list[str]]]:
    """Return the shipped models to compare with: by entry name, the weights and the datasets to restore.

    These datasets are the test data. With `always`, a task without test data is compared on a dataset that is
    restored anyway.
    """
    baselines: dict[str, tuple[str, list[str]]] = {}
    for part in proposal.parts:
        datasets = [name for name, scale in part.test_scales.items() if scale <= MAX_SHIPPED_ZOOM]
        if always and not part.test_scales:
            datasets = [data.name for data in part.restored[:1]]
        weights = shipped_model_for(part.model.task)
        is_shipped_itself = isinstance(part.model, GivenModel) and part.model.weights == weights
        if datasets and not is_shipped_itself:
            name = f"shipped_{part.model_name}" if baselines else "shipped"
            baselines[name] = weights, datasets
    return baselines


def _yaml_line(value: object) -> str:
    """Return a value as one line of YAML; a name is quoted only if it would be read as something else."""
    if isinstance(value, float):
        return f"{value:.15g}"
    text = yaml.safe_dump(value, default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**6)
    return text.splitlines()[0]


def _yaml_string(text: str) -> str:
    """Return any text as a quoted YAML string on one line."""
    return yaml.safe_dump(text, default_style='"', allow_unicode=True, width=10**6).strip()


def _resource_value(text: str) -> str:
    """Return a partition or an account for a profile.

    Snakemake evaluates a resource as Python and falls back on the text if a name in it is unknown. Text such
    as ``all`` or ``2024-1`` therefore needs a second pair of quotes; Snakemake adds that to plain numbers.
    """
    try:
        names = compile(text, "resource", "eval").co_names
    except SyntaxError, ValueError:
        evaluates = text.startswith("?")  # the mark of a template in a profile
    else:
        evaluates = not text.isdecimal() and (not names or names[0] in (*dir(builtins), *SNAKEMAKE_NAMES))
    if evaluates:
        return _yaml_string(repr(text))
    return _yaml_line(text) if text[:1].isalpha() and text.isprintable() else _yaml_string(text)


def sheet_text(restored: tuple[RawData, ...], folder: Path) -> str:
    """Return ``datasets.tsv`` in a `folder`."""
    rows = [_sheet_row(data, folder) for data in restored]
    keys = dict.fromkeys(key for row in rows for key in row)
    columns = [key for key in keys if key in ("z", "y", "x", "images") or any(row.get(key) for row in rows)]
    text = io.StringIO()
    writer = csv.DictWriter(text, columns, extrasaction="ignore", delimiter="\t", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def _sheet_row(data: RawData, folder: Path) -> dict[str, str]:
    """Return the cells of a dataset, with a prefix where one would be misread, as a formula for example."""
    keys = _dataset_keys(data, folder)
    source = keys.pop("source")
    sides = [f"{side:.15g}" if data.has_voxel_size or data.kind == "volume" else "" for side in data.size]
    return {
        "name": f"'{data.name}" if data.name.startswith((*FORMULA_PREFIXES, "#")) else data.name,
        "source": f"./{source}" if source.startswith((*FORMULA_PREFIXES, " ", "'")) else source,
        **dict(zip("zyx", sides, strict=True)),
        "override": "true" if data.opening.override else "",
        "images": "",
        "alignment": data.alignment or "",
        **{key: value if isinstance(value, str) else _yaml_line(value) for key, value in keys.items()},
    }


def local_profile(cores: int, gpus: int, datasets: int = 1) -> str:
    """Return the profile of this machine, with one worker per GPU, or else per core."""
    threads = cores_per_gpu(cores, gpus)
    return _render(
        "local.yaml.j2",
        cores=cores,
        gpus=gpus,
        gpu_threads=threads,
        many_datasets=datasets > MAX_OPENED_DATASETS,
    )


def slurm_profile(cluster: ClusterSettings) -> str:
    """Return the profile of a cluster."""
    threads = min(cluster.cores_per_gpu or 0, MAX_GPU_THREADS)
    return _render("slurm.yaml.j2", cluster=cluster, gpu_threads=threads)


def write_folder(folder: Path, files: dict[str, str]) -> None:
    """Write the files of a workflow folder, ``config.yaml`` last; write nothing if one of them exists."""
    for name in files:
        if (folder / name).exists():
            raise ConfigError(f"{folder / name} already exists; name another folder, or move it away")
    for name in sorted(files, key=lambda name: name == "config.yaml"):
        write_atomically(folder / name, files[name])
