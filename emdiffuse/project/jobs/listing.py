"""The one list of a project's jobs: what each runs, what it needs, and what it leaves."""

from collections.abc import Callable, Iterator
from functools import cache, cached_property, partial
from pathlib import Path

from emdiffuse.config import Restoration, layout
from emdiffuse.config.shipped import retired_model_named
from emdiffuse.config.sources import parse_source
from emdiffuse.evaluation.provenance import needs_check, needs_excerpt
from emdiffuse.models.backups import MODEL_FILES, backup_folder
from emdiffuse.models.retired import retired_models_behind
from emdiffuse.project.completion import Project
from emdiffuse.project.estimation.workload import conversion_kind
from emdiffuse.project.export_names import pretrained_labels
from emdiffuse.project.jobs import findings, keys
from emdiffuse.project.jobs.job import Command, Job, Settings
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.obstacles import StoreDependencies
from emdiffuse.project.patch_settings import model_with_patch_settings
from emdiffuse.project.running.data.keeping import RawData
from emdiffuse.restoration.plans.plan import marker_file
from emdiffuse.training.provenance import UNFINISHED_MARKER, code_of
from emdiffuse.writers.export_record import planned_path, spoilt_export


def list_jobs(project: Project, run: Path, raw: RawData | None = None) -> JobList:
    """Return the jobs of a project whose `experiments` lie in the folder `run`.

    No raw file is opened until a job is judged.
    """
    raw = raw or RawData(project, run / layout.RESULTS)
    jobs = JobList(project, run, raw)
    stages = _Stages(jobs)
    listed = [job for name in project.datasets for job in stages.dataset(name)]
    listed += [job for name in project.models for job in stages.model(name)]
    listed += [job for item in project.restorations for job in stages.restoration(item)]
    if project.restorations:
        listed.append(stages.report(listed))
    jobs.update((job.id, job) for job in listed)
    return jobs


def _words(*values: object) -> Command:
    return [str(value) for value in values]


def _option(name: str, value: object) -> Command:
    return [f"--{name}={value}"] if value else []


def _shared(command: Command, *options: str) -> Callable[[str], Command]:
    """Return the command of the workers that share another one."""
    name, *arguments = command
    return lambda share: [name, *options, "--worker", share, *arguments]


class _Stages:
    """Describes the jobs of each dataset, model and restoration."""

    def __init__(self, jobs: JobList) -> None:
        self.project = project = jobs.project
        self.run = jobs.run
        self.raw = jobs.raw
        self.results = jobs.results
        self._jobs = jobs  # which are listed by the time that any of them is judged
        self.keys = keys.Keys(project)
        self._checksum = cache(findings.checksum)
        self._pretrained_labels = pretrained_labels(project)

    def dataset(self, name: str) -> Iterator[Job]:
        yield self._conversion(name)
        dataset = self.project.datasets[name]
        alignment = self.project.alignment(name)
        acquired = self._acquired(name)
        registered = self._registered(name)
        settings = ["--settings", alignment.canonical()]
        has_flow = alignment.weights != "shipped" and (alignment.method == "warp" or dataset.holds_pairs)
        aligning = partial(
            Job,
            wildcards={"dataset": name},
            files=self._files(
                name, transforms=alignment.transforms, flow=alignment.weights if has_flow else None
            ),
            needs=[self._converter(name)],
            **self.keys.of_alignment(name),
        )

        quality = layout.alignment_quality(self.results, name)
        figure = quality.with_suffix(".png")
        transforms = quality.with_name(f"{name}.transforms.json")
        instrument = _option("instrument", dataset.instrument)
        moving = _words("move-slices", acquired, registered, *settings)
        yield aligning(
            "register",
            command=_words("register", acquired, registered, quality, figure, *settings, *instrument),
            record=registered,
            outputs=[quality, figure],
            stores=[registered],
            side_files=lambda: [
                transforms,
                transforms.with_suffix(".meshes.zarr"),
                *figure.with_suffix("").glob("*.png"),
            ],
            change=partial(findings.unfinished_alignment, quality),
            damage=partial(self._repairable_loss, registered),
            parts={
                "motion": _shared([*moving, *instrument], "--measure"),
                "displacements": lambda share: [*moving, *instrument],
                "align": _shared(moving),
            },
        )
        if dataset.holds_pairs:
            images = self._registered(f"{name}/input")
            truth = self._registered(f"{name}/truth")
            yield aligning(
                "split_pairs",
                command=_words("split-pairs", acquired, images, truth, *settings),
                record=truth,
                stores=[images, truth],
                damage=partial(self._repairable_loss, images, truth),
            )

    def _conversion(self, name: str) -> Job:
        dataset = self.project.datasets[name]
        acquired = self._acquired(name)
        converting = partial(
            Job,
            wildcards={"dataset": name},
            record=acquired,
            stores=[acquired],
            damage=partial(self._repairable_loss, acquired),
            **self.keys.of_conversion(name),
        )
        if not dataset.derived:
            arguments = _words("--settings", dataset.for_conversion(), "--", name, acquired)
            return converting(
                "acquire",
                command=["acquire", *["--survey"] * self.project.has_slices(name), *arguments],
                side_files=lambda: [layout.metadata_copy(self.results, acquired.parent) / "zarr.json"],
                change=partial(self.raw.change, name),
                has_data_of=partial(self.raw.is_as_converted, name),
                is_final=partial(self.raw.is_final, name),
                parts={"convert": _shared(["acquire", *arguments])},
            )

        origin = self.project.origin(name)
        if thinning := dataset.keep_every:
            disturbances = _option(
                "disturbances", thinning.disturbances and thinning.disturbances.canonical()
            )
            command = _words("keep-every", "--thickness", thinning.thickness, *disturbances)
            command += _words("--", self._acquired(origin), thinning.factor, name, acquired)
        else:
            assert dataset.degrade is not None
            command = [
                "degrade",
                "--settings",
                dataset.degrade.canonical(),
                *["--images"] * bool(dataset.images),
            ]
            command += _words("--", self._acquired(origin), name, acquired)
        return converting(
            conversion_kind(dataset),
            command=command,
            needs=[self._converter(origin)],
            parts={"convert": _shared(command)},
        )

    def model(self, name: str) -> Iterator[Job]:
        model = self.project.models[name]
        folder = layout.model(self.run, name)
        description = folder / "model.json"
        files = [folder / "model.safetensors", description]
        all_files = [parent / file for parent in (folder, backup_folder(folder)) for file in MODEL_FILES]
        if weights := model.weights:
            yield Job(
                "import_weights",
                {"model": name},
                _words("import-weights", "--task", model.task, "--out", folder, "--", weights),
                record=description,
                stores=files,
                side_files=lambda: all_files,
                files=self._files(None, weights=weights),
                damage=partial(findings.lost_weights, folder),
                is_outdated=partial(findings.is_superseded_copy, folder, weights),
                **self.keys.of_import(name),
            )
            return

        patches = self._patches(name)
        yield patches
        start = model.training.init_from
        entry = start if start in self.project.models else None
        starts = [self._maker(entry)] if entry else []
        # A stopped training continues from a version that is named by its number, too.
        is_pinned = entry and retired_model_named(self.project.models[entry].weights)
        settings = self.project.model_to_train(name, self.run).canonical()
        yield Job(
            "train",
            {"model": name},
            _words("train", "--settings", settings, "--", patches.record, name, folder.parent),
            record=description,
            outputs=[*files, folder / "metrics.json"],
            side_files=lambda: [
                *all_files,
                folder / "README.md",
                layout.training_run(self.run, name) / UNFINISHED_MARKER,
            ],
            limits=keys.TRAINING_LIMITS,
            files=self._files(None, init_from=None if entry else start, plugins=code_of(model)),
            needs=[patches.id, *starts],
            renews=[patches.id, *([] if is_pinned else starts)],
            damage=partial(findings.unfinished_training, folder),
            **self.keys.of_training(name),
        )

    def _patches(self, name: str) -> Job:
        model = model_with_patch_settings(self.project, name, self.run)
        store = layout.patches(self.results, name) / "zarr.json"
        sections = self.project.sections_to_learn(name)
        if model.patches.sections is None and layout.model(self.run, name).exists():
            # A dataset that is added later does not repeat the training.
            sections = [dataset for dataset in sections if self._registered(dataset).exists()]
        masks = {dataset: self.project.tissue_mask(dataset) for dataset in (*model.datasets, *sections)}
        hashed_masks = [self._files(dataset, tissue_mask=masks[dataset]) for dataset in model.datasets]

        command = _words("patches", *map(self._registered, model.datasets), "--out", store)
        command += ["--settings", model.canonical(keys.patch_keys(model))]
        command += [f"--tissue-mask={dataset}={mask}" for dataset, mask in masks.items() if mask]
        command += [f"--sections={dataset}={self._registered(dataset)}" for dataset in sections]
        return Job(
            "patches",
            {"model": name},
            command,
            record=store,
            stores=[store],
            files=lambda: {
                f"{dataset}.tissue_mask": files()["tissue_mask"]
                for dataset, files in zip(model.datasets, hashed_masks, strict=True)
            },
            needs=[f"register/{dataset}" for dataset in model.datasets],
            reads=[f"register/{dataset}" for dataset in sections],
            damage=partial(self._repairable_loss, store),
            is_outdated=partial(findings.has_other_patches, store, model),
            **self.keys.of_patches(name, model),
        )

    def restoration(self, item: Restoration) -> Iterator[Job]:
        project = self.project
        names = (self.results, item.dataset, item.label)
        of_item = partial(Job, wildcards={"dataset": item.dataset, "model": item.label})
        source, source_job = self._source(item)
        request = project.request_of(item) if project.is_decided(item) else None
        entries = request.models if request else filter(None, (item.model, item.denoiser))
        models = [self._maker(name) for name in entries]
        inputs = [source_job, *models]

        decision = layout.decision(*names)
        decided = [f"decide/{item.key}"] if request else []
        if request:
            yield of_item(
                "decide",
                command=_words("decide", "--settings", request.canonical(), "--", source, self.run, decision),
                record=decision,
                outputs=[decision],
                needs=inputs,
                renews=models,
                change=partial(findings.withdrawn_overruling, decision, request),
                is_outdated=partial(findings.is_earlier_decision, decision),
                **self.keys.of_decision(item),
            )

        model = layout.model(self.run, item.model) / "model.json"
        options = ["--settings", item.canonical(), *_option("decision", request and decision)]
        options += _option("denoiser", item.denoiser and layout.model(self.run, item.denoiser) / "model.json")
        restored = self._restored(item)
        checked = [f"check/{item.key}"] if needs_check(project, item, self.results) else []

        plan = layout.plan(*names)
        mask = project.restoration_mask(item)
        calibration = _option("calibration", item.calibration and layout.calibration(*names))
        yield of_item(
            "plan",
            command=_words(
                "plan", source, model, plan, *options, *_option("tissue-mask", mask), *calibration
            ),
            record=plan,
            outputs=[plan],
            side_files=lambda: [plan.with_suffix(".tissue.npz")],
            files=self._files(item.dataset, tissue_mask=mask),
            needs=[*inputs, *decided, *([f"calibrate/{item.key}"] if calibration else [])],
            renews=[*models, *decided, *checked],
            damage=partial(findings.unusable_plan, plan),
            is_outdated=partial(findings.is_earlier_plan, plan),
            **self.keys.of_plan(item),
        )

        def worker(rule: str, share: str) -> Command:
            return _words(rule, plan, "--worker", share, "--done", marker_file(plan.parent, rule, share))

        yield of_item(
            "pyramid",
            command=_words("pyramid", plan),
            record=restored,
            outputs=[restored],
            side_files=lambda: [layout.comparison(restored.parent)],
            needs=[f"plan/{item.key}"],
            reads=inputs,
            renews=[f"plan/{item.key}"],
            damage=partial(findings.unfinished_result, restored.parent),
            parts={rule: partial(worker, rule) for rule in ("restore", "stitch")},
            has_share=partial(findings.has_share, plan),
        )

        if project.export_format(item.dataset):
            yield self._export(item)
        if checked:
            check = layout.check(*names)
            mask = project.tissue_mask(item.dataset)
            options += [
                *_option("tissue-mask", mask),
                f"--particles={project.datasets[item.dataset].particles}",
            ]
            yield of_item(
                "check",
                command=_words("check-dataset", source, model, check, *options),
                record=check,
                outputs=[check],
                side_files=lambda: [check.with_suffix(".png")],
                files=self._files(item.dataset, tissue_mask=mask),
                needs=[*inputs, *decided],
                renews=models,
                is_outdated=lambda: bool(retired_models_behind(restored.parent)),
                optional_after="" if project.check else f"plan/{item.key}",
                **self.keys.of_check(item),
            )
        if project.truth(item) is not None:
            yield from self._scoring(item)
        if other := project.calibrated_on(item):
            yield self._calibration(item, other)

    def _export(self, item: Restoration) -> Job:
        project = self.project
        dataset = project.datasets[item.dataset]
        format = project.export_format(item.dataset)
        marker = layout.export_marker(self.results, item.dataset, item.label)
        command = _words("export-result", self._restored(item), planned_path(project, self.results, item))
        command += _words("--format", format, "--done", marker)
        command += ["--settings", dataset.but(group=None, notes={}).canonical()]
        if label := self._pretrained_labels.get(item.label):
            renamed = planned_path(project, self.results, item.but(name=label))
            command.append(f"--if-pretrained={marker.with_suffix('') / renamed.name}")
        if not project.has_slices(item.dataset) and not dataset.aligned_by:
            command.append("--images")
        # A first group completes the export of an earlier release.
        settings: Settings = {"export": format, **({"group": True} if dataset.group else {})}
        return Job(
            "export_result",
            {"dataset": item.dataset, "model": item.label},
            command,
            record=marker,
            outputs=[marker],
            side_files=partial(findings.exported_files, marker),
            settings=settings,
            asked=settings,
            needs=[f"pyramid/{item.key}"],
            reads=[self._source(item)[1]] if dataset.holds_pairs else [],
            damage=partial(spoilt_export, marker, layout.delivery_folder(self.results, dataset.group)),
        )

    def _scoring(self, item: Restoration) -> Iterator[Job]:
        project = self.project
        source, source_job = self._source(item)
        truth, truth_job = self._store(project.truth_store(item))
        lpips = _option("lpips", project.lpips)

        scores = layout.baselines(self.results, item.dataset, project.baselines(item))
        baselines = Job(
            "baselines",
            {"dataset": item.dataset, "baselines": project.baselines(item)},
            _words("baselines", source, truth, scores, "--task", project.baselines_task(item), *lpips),
            record=scores,
            outputs=[scores],
            files=self._files(None, lpips=project.lpips),
            needs=[source_job, truth_job],
        )
        yield baselines

        out = layout.evaluation(self.results, item.dataset, item.label)
        settings = {"truth": project.baselines(item)}
        yield Job(
            "evaluate",
            {"dataset": item.dataset, "model": item.label},
            _words("evaluate", self._restored(item), source, truth, out, "--baselines", scores, *lpips),
            record=out,
            outputs=[out, out.with_suffix(".csv")],
            settings=settings,
            asked=settings,
            needs=[f"pyramid/{item.key}", baselines.id],
            reads=[source_job, truth_job],
        )

    def _calibration(self, item: Restoration, other: Restoration) -> Job:
        assert item.calibration is not None
        images, images_job = self._store(self.project.input_store(other))
        truth, truth_job = self._store(self.project.truth_store(other))
        out = layout.calibration(self.results, item.dataset, item.label)
        command = _words("calibrate", self._restored(other), images, truth, out)
        command += ["--settings", item.calibration.canonical(), *["--second-scan"] * bool(other.second_scan)]
        return Job(
            "calibrate",
            {"dataset": item.dataset, "model": item.label},
            command,
            record=out,
            outputs=[out],
            needs=[f"pyramid/{other.key}", images_job, truth_job],
            **self.keys.of_calibration(item, other),
        )

    def report(self, jobs: list[Job]) -> Job:
        project = self.project
        report = layout.report(self.results)
        numbers = report.with_suffix(".json")
        exports = [job.id for job in jobs if job.rule == "export_result"]
        # An excerpt stands in for the stores that were deleted.
        shown = [item for item in project.restorations if not needs_excerpt(project, item, self.results)]
        datasets = [item.dataset for item in project.restorations]
        datasets += [name for model in project.models.values() for name in model.datasets]
        trained = {f"train/{name}" for item in project.restorations for name in item.models}
        return Job(
            "report",
            {},
            _words(
                "report", self.results, self.run / "experiments", report, "--settings", project.canonical()
            ),
            record=numbers,
            outputs=[report, report.with_suffix(".csv"), numbers],
            side_files=partial(findings.cards, project, self.results),
            needs=[
                job.id for job in jobs if job.rule in ("pyramid", "evaluate", "check") or job.id in trained
            ],
            reads=[self._store(name)[1] for item in shown for name in project.shown_stores(item)],
            follows=[*(f"register/{name}" for name in dict.fromkeys(datasets)), *exports],
            change=lambda: findings.other_files_left_out(numbers, self.raw.left_out),
            damage=partial(findings.lost_card, project, self.results),
            **self.keys.of_report(),
        )

    def _files(self, dataset: str | None, **files: object) -> Callable[[], dict[str, str | None]]:
        """Return the `Job.files` for some paths, which may have been archived with the data of a dataset."""

        def checksum(kind: str, file: object) -> str | None:
            is_gone = dataset and file and not parse_source(str(file)).exists
            if is_gone and self.raw[self.project.origin(str(dataset))].loss:
                return None
            return self._checksum(kind, file) if file else ""

        return lambda: {kind: checksum(kind, file) for kind, file in files.items()}

    def _repairable_loss(self, *records: Path) -> str | None:
        """Return which file an intermediate store has lost, if that store can be made again."""
        for store in (record.parent for record in records):
            lost = findings.lost_file(store)
            if lost and not self._remaking.obstacle(store):
                return lost
        return None

    @cached_property
    def _remaking(self) -> StoreDependencies:
        # Shards are not decoded, as this check is part of every run and no deletion depends on it.
        return StoreDependencies(self._jobs, decode=False)

    def _converter(self, name: str) -> str:
        return f"{conversion_kind(self.project.datasets[name])}/{name}"

    def _maker(self, model: str) -> str:
        return f"import_weights/{model}" if self.project.models[model].weights else f"train/{model}"

    def _acquired(self, name: str) -> Path:
        return layout.acquired_store(self.results, name) / "zarr.json"

    def _registered(self, name: str) -> Path:
        return layout.registered_store(self.results, name) / "zarr.json"

    def _restored(self, item: Restoration) -> Path:
        return layout.restored_store(self.results, item.dataset, item.label) / "zarr.json"

    def _store(self, name: str) -> tuple[Path, str]:
        """Return a registered store, or a half of held-out pairs such as ``NAME/input``, and its job."""
        dataset, _, half = name.partition("/")
        return self._registered(name), f"split_pairs/{dataset}" if half else f"register/{dataset}"

    def _source(self, item: Restoration) -> tuple[Path, str]:
        """Return the input of a restoration, which may be the result of another one, and its job."""
        if item.real_slices is None:
            return self._store(self.project.input_store(item))
        store = layout.restored_store(self.results, item.dataset, item.real_slices)
        return store / "zarr.json", f"pyramid/{item.dataset}/{item.real_slices}"
