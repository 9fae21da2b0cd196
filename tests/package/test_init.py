# ruff: noqa: E501  (tables of cases, one a line)
"""`emdiffuse init`: its findings, proposals, questions and files, and the sheet for many datasets."""

import contextlib
import itertools
import re
import shutil
from fractions import Fraction

import numpy as np
import pytest
import simulated
import tifffile
import yaml
from helpers import write_volume
from own_models import own
from slurm_answers import answer

from emdiffuse.acquisition.discovery import InputDataset
from emdiffuse.config import Dataset, validate
from emdiffuse.config.settings import parse
from emdiffuse.config.sheet import read_sheet
from emdiffuse.config.shipped import shipped_model_for
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.models.description import read_description
from emdiffuse.project.completion import complete_config
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel
from emdiffuse.project.creation.survey import describe_dataset, with_unique_names
from emdiffuse.project.creation.write import slurm_profile
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError
from emdiffuse.training.starting_model import width_notices


@pytest.fixture(autouse=True)
def no_cluster(monkeypatch):
    """Hide a cluster running beside the tests; a test that needs one fakes it."""


@pytest.fixture(scope="module")
def raw(tmp_path_factory, specimen):
    """Data of every kind."""
    folder = tmp_path_factory.mktemp("raw")
    tifffile.imwrite(folder / "thick.tif", specimen[:25:6, :64, :64])
    tifffile.imwrite(folder / "cubes.tif", specimen[:16, :64, :64])
    tifffile.imwrite(folder / "more_cubes.tif", specimen[16:32, :64, :64])
    write_volume(folder / "sized.ome.zarr", specimen[:13:6, :64, :64], (60, 10, 10))
    tifffile.imwrite(folder / "deep.tif", np.concatenate([specimen, specimen[::-1]])[:80, :64, :64])
    tifffile.imwrite(folder / "grainy.tif", simulated.with_noise(specimen[32:48, :64, :64], 25))
    tifffile.imwrite(folder / "clean.tif", np.tile(specimen[0], (2, 1)))
    tifffile.imwrite(folder / "noisy.tif", simulated.with_noise(specimen[:1, :160, :96], 25)[0])
    for part in ("pairs/noisy", "pairs/clean", "pair", "scans", "slices", "empty"):
        (folder / part).mkdir(parents=True)
    for role in ("noisy", "clean"):
        tifffile.imwrite(folder / f"pair/{role}_0.tif", specimen[0, :64, :64])
    for z in range(3):
        tifffile.imwrite(folder / f"pairs/noisy/{z}.tif", specimen[z, :64, :64])
        tifffile.imwrite(folder / f"pairs/clean/{z}.tif", specimen[z, :64, :64])
        tifffile.imwrite(folder / f"slices/s_{z:03}.tif", specimen[6 * z, :64, :64])
        tifffile.imwrite(folder / f"scans/cell_{'abc'[z]}.tif", specimen[z, :64, : 64 + z])
    return folder


def written(folder, raw, *names, train=True, **wishes):
    """Write a workflow folder for some of the data; return its configuration as seen by the workflow."""
    initialise(folder, InitOptions(tuple(str(raw / name) for name in names), train=train, **wishes))
    with contextlib.chdir(folder):
        return complete_config(validate(yaml.safe_load((folder / "config.yaml").read_text())))


THICK, CUBE = (60.0, 10.0, 10.0), (10.0, 10.0, 10.0)
CASES = {
    "an anisotropic volume alone": (("thick.tif",), (THICK,), "vemdiffuse-a", ["thick"], ["thick"]),
    "whose file says its size": (("sized.ome.zarr",), (), "vemdiffuse-a", ["sized"], ["sized"]),
    "numbered slices": (("slices",), (THICK,), "vemdiffuse-a", ["slices"], ["slices"]),
    "with an isotropic one": (("thick.tif", "cubes.tif"), (THICK, CUBE), "vemdiffuse-i", ["cubes"], ["thick"]),
    "two isotropic ones": (("cubes.tif", "more_cubes.tif"), (CUBE,), "vemdiffuse-i", ["cubes"], ["more_cubes_thin"]),
    "an isotropic volume alone": (("deep.tif",), (CUBE,), "vemdiffuse-i", ["deep"], ["deep_held_out_thin"]),
    "clean images": (("clean.tif",), (CUBE,), "emdiffuse-n", ["clean_pairs"], ["clean", "clean_held_out_degraded"]),
    "pairs and images": (("pairs", "scans"), (CUBE,), "emdiffuse-n", ["pairs"], ["cell_a", "cell_b", "cell_c"]),
    "pairs alone": (("pairs",), (CUBE,), "emdiffuse-n", ["pairs"], ["pairs_test"]),
    "pairs and a volume": (("pairs", "thick.tif"), (CUBE, THICK), "emdiffuse-n", ["pairs"], ["thick"]),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_init_configures_every_kind_of_data(case, raw, tmp_path):
    names, sizes, task, learned, restored = CASES[case]
    config = written(tmp_path / "run", raw, *names, sizes=sizes)
    (model,) = (model for model in config.models.values() if not model.weights)
    assert (model.task, list(model.datasets)) == (task, learned)
    trained = [item for item in config.restorations if item.model != "shipped"]
    assert [item.dataset for item in trained] == restored
    assert all(config.compares_models(item) == (not config.truth(item)) for item in trained)
    for item in trained:  # the shipped model restores the test data, and nothing else
        baselines = [config.models[other.model].weights for other in config.beside(item)]
        assert baselines == ([shipped_model_for(task)] if config.truth(item) else [])
    assert all(config.truth(item) for item in config.restorations if item not in trained)
    assert (tmp_path / "run/datasets.tsv").exists() == (
        len({*restored} - {"pairs_test", "clean_held_out_degraded"}) > 1
    )
    assert model.training.init_from


@pytest.mark.parametrize("recipe", ["fine-tune", "published"])
@pytest.mark.parametrize(
    ("task", "names", "learned"),
    [
        ("emdiffuse-n", ("pairs",), ("pairs",)),
        ("emdiffuse-r", ("clean.tif",), ("clean_pairs",)),
        ("vemdiffuse-i", ("pairs", "deep.tif", "sized.ome.zarr"), ("deep",)),
        ("vemdiffuse-a", ("deep.tif", "sized.ome.zarr"), ("sized",)),
    ],
)
def test_named_task_is_trained_and_compared_with_the_shipped_model(
    task, names, learned, recipe, raw, tmp_path
):
    sizes = tuple(THICK if name.startswith("sized") else CUBE for name in names)
    cluster = ClusterSettings(gpu_partition="gpu" if task.endswith(("-r", "-i")) else None)
    wishes = {"train": False, "task": task, "recipe": recipe, "cluster": cluster}
    config = written(tmp_path / "run", raw, *names, sizes=sizes, **wishes)
    ((name, model),) = ((name, model) for name, model in config.models.items() if model.datasets)
    assert (model.task, model.datasets) == (task, learned)
    assert (model.network.architecture == "unet") == (not model.training.init_from) == (recipe == "published")
    (baseline,) = (item for item in config.restorations if item.model == "shipped")
    ours = config.beside(baseline)
    assert {item.model for item in ours} == {name}
    assert baseline.dataset not in model.datasets
    assert bool(config.truth(baseline)) == (task != "vemdiffuse-a")  # which `check` tests
    assert len({item.sampler for item in ours}) == 2  # the mean and a sample


@pytest.mark.parametrize(
    ("task", "names", "size", "message"),
    [
        ("vemdiffuse-a", ["thick.tif"], (65, 10, 10), "whole anisotropy factor"),
        ("vemdiffuse-i", ["cubes.tif", "deep.tif"], CUBE, "16 slices are too few"),
    ],
)
def test_init_refuses_a_training_that_would_fail_later(task, names, size, message, raw, tmp_path):
    with pytest.raises(ConfigError, match=message):
        written(tmp_path / "run", raw, *names, sizes=(size,), task=task, recipe="published")


@pytest.mark.parametrize("size", [CUBE, THICK])
def test_published_denoiser_restores_the_slices_of_a_volume_alone(size, raw, tmp_path):
    config = written(tmp_path / "run", raw, "pairs", "cubes.tif", sizes=(CUBE, size), recipe="published")
    (item,) = config.restorations_of("cubes")
    assert item.model == "denoise" and not item.denoiser and not item.sampler.neighbours


def test_held_out_part_of_a_narrow_volume_leaves_room_for_patches_and_names(raw, tmp_path):
    volume = tifffile.imread(raw / "deep.tif")[:, :40]
    tifffile.imwrite(tmp_path / "liver.tif", volume)
    tifffile.imwrite(tmp_path / "liver_test.tif", volume[::6])
    names = ("liver.tif", "liver_test.tif")
    config = written(tmp_path / "run", tmp_path, *names, sizes=(CUBE, THICK), task="vemdiffuse-i")
    assert config.models["gaps"].patches.size <= 40
    assert {item.dataset for item in config.restorations} == {"liver_test", "liver_held_out_thin"}


def test_volumes_beside_pairs_train_a_model_only_if_asked(raw, tmp_path):
    files, sizes = ("pairs", "cubes.tif", "thick.tif"), (CUBE, CUBE, THICK)
    config = written(tmp_path / "asked", raw, *files, sizes=sizes)
    assert set(config.restorations_of("thick")[0].models) >= {"denoise", "gaps"}
    config = written(tmp_path / "run", raw, *files, sizes=sizes, train=False)
    assert [name for name, model in config.models.items() if model.datasets] == ["denoise"]
    assert all("denoise" in config.restorations_of(name)[0].models for name in ("cubes", "thick"))


def test_model_that_cannot_be_fine_tuned_is_used_as_it_is(raw, tmp_path, caplog):
    config = written(
        tmp_path / "run", raw, "thick.tif", sizes=(THICK,), model=GivenModel("linear", "vemdiffuse-i")
    )
    assert [model.weights for model in config.models.values()] == ["linear"]
    assert "`--train` has no effect" in caplog.text


@pytest.mark.parametrize(
    ("task", "file", "names", "trained", "scored"),
    [
        (
            "vemdiffuse-i",
            "deep.tif",
            ("a_val", "testing", "training"),
            "training",
            {"a_val_thin", "testing_thin"},
        ),
        ("emdiffuse-r", "clean.tif", ("test/a", "train/b"), "b_pairs", {"a_degraded"}),
        ("emdiffuse-n", "clean.tif", ("test/a", "train/b"), "b_pairs", {"a_degraded"}),
    ],
)
def test_volumes_and_images_named_for_testing_are_not_trained_on(
    task, file, names, trained, scored, raw, tmp_path
):
    for name in names:
        (path := tmp_path / f"data/{name}.tif").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(raw / file, path)
    paths = [f"data/{name}.tif" for name in names]
    config = written(tmp_path / "run", tmp_path, *paths, sizes=(CUBE,), task=task)
    assert [model.datasets for model in config.models.values() if model.datasets] == [(trained,)]
    assert {item.dataset for item in config.restorations if config.truth(item)} == scored


@pytest.mark.parametrize("size", [CUBE, (5.24, 4, 4)])
def test_isotropic_volume_trains_for_the_stated_factor(size, raw, tmp_path):
    opening = SourceOptions(factor=Fraction(4))
    config = written(tmp_path / "run", raw, "deep.tif", sizes=(size,), task="vemdiffuse-i", opening=opening)
    assert config.models["gaps"].factors == (4,) and config.models["gaps"].datasets == ("deep",)
    assert config.voxel_size("deep_held_out_thin") == (4 * size[1], *size[1:])


@pytest.mark.parametrize(("weights", "baselines"), [("emdiffuse-n", []), ("own-denoiser", ["shipped"])])
def test_named_model_is_scored_on_pairs(weights, baselines, raw, tmp_path):
    config = written(
        tmp_path / "run", raw, "pairs", train=False, model=GivenModel(own(weights), "emdiffuse-n")
    )
    assert [item.model for item in config.restorations] == ["restorer", *baselines]
    assert all(map(config.truth, config.restorations)) and not config.datasets["pairs"].pairs.selection
    assert not any(model.datasets for model in config.models.values())


def test_named_model_is_fine_tuned_at_its_own_width(raw, tmp_path, small_model):
    given = GivenModel(str(small_model), read_description(small_model).task)
    model = written(tmp_path / "run", raw, "thick.tif", sizes=(THICK,), model=given).models["gaps"]
    assert (model.task, model.training.init_from) == ("vemdiffuse-a", str(small_model))
    assert not list(width_notices(model, "gaps"))
    (notice,) = width_notices(model.but(network=model.network.but(channels=64)), "gaps")
    assert notice.startswith("models.gaps.network.channels has no effect")


@pytest.mark.parametrize(
    ("names", "size", "weights", "restored"),
    [
        (("thick.tif",), THICK, "vemdiffuse", ["thick"]),
        (("cubes.tif",), CUBE, "emdiffuse-n", ["cubes"]),
        (("scans",), CUBE, "emdiffuse-n", ["cell_a", "cell_b", "cell_c"]),
        (("thick.tif", "scans"), THICK, "vemdiffuse", ["thick", "cell_a", "cell_b", "cell_c"]),
    ],
)
def test_init_uses_a_shipped_model_without_training_data(names, size, weights, restored, raw, tmp_path):
    config = written(tmp_path / "run", raw, *names, sizes=(size,), train=False)
    assert config.restorations[0].model == weights
    text = (tmp_path / "run/config.yaml").read_text()
    values = yaml.safe_load(text)
    assert not {"models", "restorations"} & set(values)
    assert len(text.splitlines()) < 25
    assert [item.dataset for item in config.restorations] == restored
    assert all(item.sampler.samples == 1 for item in config.restorations)
    assert bool(config.restorations[0].denoiser) == (weights == "vemdiffuse")


@pytest.mark.parametrize(
    ("cells", "names"), [(1, ("cell_0/level_0/1", "cell_0/level_1/1")), (3, ("cell_2",))]
)
def test_init_holds_out_whole_fields_or_specimens(cells, names, specimen, tmp_path):
    for cell, level, field, role in itertools.product(range(cells), range(2), range(2), ("wf", "gt")):
        (folder := tmp_path / f"data/cell_{cell}/level_{level}").mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(folder / f"{role}_{field}.tif", specimen[field, :64, :64])
    datasets = written(tmp_path / "run", tmp_path, "data", sizes=(CUBE,)).datasets
    assert datasets["data"].pairs.without == datasets["data_test"].pairs.only == names


def test_init_also_restores_data_that_the_trained_model_cannot_use(raw, tmp_path, caplog):
    config = written(tmp_path / "run", raw, "thick.tif", "noisy.tif", sizes=(THICK,))
    assert {"thick", "noisy"} <= {restoration.dataset for restoration in config.restorations}
    assert "left out" not in caplog.text


def test_init_accepts_any_voxel_size_for_a_denoiser(raw, tmp_path):
    model = GivenModel("emdiffuse-n", "emdiffuse-n")
    assert written(
        tmp_path / "run", raw, "thick.tif", sizes=((15, 10, 10),), model=model, train=False
    ).restorations


def test_init_proposes_the_shipped_denoiser_for_noisy_images(raw, tmp_path):
    config = written(tmp_path / "run", raw, "noisy.tif", "scans", sizes=(CUBE,), train=False)
    assert [item.model for item in config.restorations] == ["emdiffuse-n"] * 4


def test_init_trains_no_denoiser_on_single_noisy_scans(raw, tmp_path):
    with pytest.raises(EmdiffuseError, match="scan some fields twice"):
        written(tmp_path / "run", raw, "noisy.tif", "scans", sizes=(CUBE,))
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("other", ["sized.ome.zarr", "pairs"])
def test_one_voxel_size_goes_only_to_the_volume_that_lacks_it(other, raw, tmp_path):
    config = written(tmp_path / "run", raw, "cubes.tif", other, sizes=((50, 5, 5),), train=False)
    assert config.voxel_size("cubes") == (50, 5, 5)
    assert config.voxel_size(other.partition(".")[0]) == (None if other == "pairs" else THICK)


def test_volumes_of_both_kinds_are_restored_without_training(raw, tmp_path):
    config = written(tmp_path / "run", raw, "thick.tif", "cubes.tif", sizes=(THICK, CUBE), train=False)
    assert [item.dataset for item in config.restorations] == ["thick", "cubes"]
    assert all(model.weights for model in config.models.values())


@pytest.mark.parametrize("sheet", [True, False])
def test_pixel_shape_and_slice_thickness_reach_the_dataset(sheet, raw, tmp_path):
    config = written(tmp_path / "run", raw, "thick.tif", sizes=((60, 12, 10),), sheet=sheet, thickness=(1,))
    dataset = config.datasets["thick"]
    assert dataset.voxel_size.nanometers == (60, 12, 10) and config.voxel_size("thick") == (60, 10, 10)
    assert dataset.slice_thickness == 1


def test_init_uses_an_existing_model(raw, tmp_path, small_model):
    given = GivenModel(str(small_model), read_description(small_model).task)
    config = written(tmp_path / "run", raw, "thick.tif", sizes=(THICK,), model=given, sheet=True, train=False)
    assert config.models["restorer"].weights == str(small_model)
    assert [item.dataset for item in config.restorations] == ["thick"]


def test_sources_inside_the_project_get_relative_paths(raw, tmp_path):
    shutil.copy(raw / "thick.tif", tmp_path / "thick.tif")
    assert written(tmp_path, tmp_path, "thick.tif", sizes=(THICK,)).datasets["thick"].source == "thick.tif"


def test_init_asks_for_unknown_values(raw, tmp_path):
    answers, asked = iter(["maybe", "v", "sixty", "0.06,0.01,0.01", "60,10,10", "perhaps", "y"]), []

    def ask(question, default):
        asked.append(question)
        return next(answers)

    initialise(tmp_path / "run", InitOptions((str(raw / "thick.tif"),)), ask)
    topics = ["separate images"] * 2 + ["voxel size"] * 3 + ["as thick as the slice spacing"] * 2
    assert all(topic in question for topic, question in zip(topics, asked, strict=True))
    assert all(question.startswith(f"{raw / 'thick.tif'}: ") for question in asked), "as it was typed"
    assert "voxel_size: {z: 60, y: 10, x: 10}" in (tmp_path / "run/config.yaml").read_text()


def test_images_are_restored_without_a_pixel_size(raw, tmp_path):
    config = written(tmp_path / "run", raw, "scans", "noisy.tif", train=False)
    assert len(config.restorations) == 4


MISTAKES = {
    "nothing there": (("nowhere.tif",), {}, "nowhere.tif: "),
    "an empty folder": (("empty",), {}, "empty"),
    "no voxel size": (("thick.tif",), {}, "thick.tif: .*`voxel_size`"),
    "sizes for others": (("thick.tif",), {"sizes": (THICK, THICK)}, "--voxel-size .*2 .*--raw"),
    "one pair": (("pair",), {"sizes": (CUBE,)}, "pair: .*--raw"),
    "small images alone": (("scans",), {"sizes": (CUBE,)}, "cell_a.tif: 64 x 64 .*--model"),
    "too thick": (("thick.tif",), {"sizes": ((250, 10, 10),)}, "thick.tif: .*25"),
    "a model for others": (("scans",), {"sizes": (CUBE,), "model": GivenModel("m", "vemdiffuse-i"), "train": False}, "--model m: .*--raw"),
    "a task for others": (("thick.tif",), {"sizes": (THICK,), "task": "vemdiffuse-i"}, "isotropic volume.*vemdiffuse-a"),
    "too few slices": (("cubes.tif",), {"sizes": (CUBE,), "task": "vemdiffuse-i"}, "cubes.tif: 16 slices.*44"),
    "no clean images": (("noisy.tif",), {"recipe": "published"}, "noisy.tif: .*scan some fields twice"),
    "a noisy volume alone": (("grainy.tif",), {"sizes": (CUBE,), "task": "emdiffuse-n"}, "grainy.tif: .*scan some fields twice"),
    "a model of another task": (("pairs",), {"task": "emdiffuse-r", "model": GivenModel("emdiffuse-n", "emdiffuse-n")}, "--model .*--task"),
}  # fmt: skip


@pytest.mark.parametrize("case", MISTAKES)
def test_init_error_writes_nothing(case, raw, tmp_path):
    names, wishes, message = MISTAKES[case]
    with pytest.raises(EmdiffuseError) as caught:
        written(tmp_path / "run", raw, *names, **wishes)
    assert re.search(message, str(caught.value)) and "\n" not in str(caught.value)
    assert not (tmp_path / "run").exists()


def test_init_overwrites_nothing(raw, tmp_path):
    (tmp_path / "config.yaml").write_text("mine")
    with pytest.raises(ConfigError, match=r"config\.yaml"):
        written(tmp_path, raw, "thick.tif", sizes=(THICK,))
    assert [path.name for path in tmp_path.iterdir()] == ["config.yaml"]
    assert (tmp_path / "config.yaml").read_text() == "mine"


def test_voxel_size_accepts_one_or_three_numbers():
    assert parse_voxel_size("60,10,10") == THICK and parse_voxel_size("10") == CUBE
    for text in ("", "1,2", "a,b,c", "0,1,1"):
        with pytest.raises(ConfigError, match="Z,Y,X"):
            parse_voxel_size(text, "--voxel-size")


NAMES = {
    "mon volume (1) #2": "mon volume (1) #2", "modèle": "modèle", "2024": "2024", "yes": "yes", "null": "null",
    "-5deg": "-5deg", "1e3": "1e3", "# a": "# a", "a, b": "a_ b", "x{z}=5%": "x_z_5", "v1.2": "v1.2",
    "liver 10:32:05": "liver 10_32_05", "Lepr<db>": "Lepr_db",
}  # fmt: skip


@pytest.mark.parametrize("sheet", [False, True])
def test_dataset_names_follow_file_names_where_valid(raw, tmp_path, sheet):
    (tmp_path / "in").mkdir()
    for name in NAMES:
        (tmp_path / f"in/{name}.tif").symlink_to(raw / "thick.tif")
    result = written(
        tmp_path / "run",
        tmp_path / "in",
        *(f"{name}.tif" for name in NAMES),
        train=not sheet,
        sheet=sheet,
        sizes=(THICK,),
    )
    assert list(result.datasets) == list(NAMES.values())
    assert [item.dataset for item in result.restorations] == list(NAMES.values())


def test_duplicate_dataset_names_are_made_unique(raw):
    described = describe_dataset(InputDataset.from_source(raw / "thick.tif"), SourceOptions())
    assert [item.name for item in with_unique_names(2 * described)] == ["thick", "thick_2"]


@pytest.mark.parametrize("paths", [["study"], ["study/control", "study/treated"]])
def test_subfolders_enter_the_names_of_datasets(paths, raw, tmp_path):
    for name in ("control/img_1", "treated/img_1", "control/img_2", "treated/img_3"):
        (path := tmp_path / f"study/{name}.tif").parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to(raw / "noisy.tif")
    config = written(tmp_path / "run", tmp_path, *paths, train=False, images=True, sheet=True)
    assert list(config.datasets) == ["control_img_1", "control_img_2", "treated_img_1", "treated_img_3"]


def test_store_is_found_in_its_folder(raw, tmp_path):
    shutil.copytree(raw / "sized.ome.zarr", tmp_path / "study/liver/block.ome.zarr")
    assert list(written(tmp_path / "run", tmp_path, "study", train=False).datasets) == ["liver_block"]


SINFO = "short*|1:00:00|(null)\nlong|7-00:00:00|(null)\nfast|infinite|gpu:a100:4(S:0-1)\nfast|infinite|gpu:h100:8\nold|30:00|gpu:2\n"


@pytest.mark.parametrize("gpu", [True, False])
def test_cluster_profile_requests_the_given_partitions(gpu, raw, tmp_path, monkeypatch):
    lines = SINFO if gpu else "short*|1:00:00|(null)\n"
    answer(monkeypatch, {"sinfo": lines})
    written(tmp_path / "run", raw, "thick.tif", sizes=(THICK,), cluster=ClusterSettings(account="lab7"))
    profile = yaml.safe_load((tmp_path / "run/profiles/slurm/profile.yaml").read_text())
    assert profile["default-resources"]["slurm_partition"] == "short"
    assert profile["default-resources"]["slurm_account"] == "lab7"
    for rule in ("train", "restore"):
        resources = profile["set-resources"][rule]
        assert (resources.get("slurm_partition"), resources.get("gpu")) == (
            ("fast", None) if gpu else (None, 0)
        )


def test_unknown_cluster_settings_stay_marked():
    assert (
        slurm_profile(ClusterSettings()).count("EDIT")
        == slurm_profile(ClusterSettings(partition="x")).count("EDIT") + 1
    )


SHEETS = {
    "missing": (None, "s.tsv: .*read"),
    "empty": ("\n", "s.tsv: .*empty"),
    "no names": ("source\na.tif\n", "s.tsv: .*'name'"),
    "spaces": ("name source\na b\n", "'name'.*line 1.*tabs"),
    "a comma of thousands": ("name\tsource\tz\na\ta.tif\t4,000\n", "line 2, column z: '4,000'"),
    "unknown column": ("name\tsource\tsize\n", "'size'"),
    "no name in a row": ("name\tsource\n\ta.tif\n", "line 2 .*name"),
    "one name twice": ("name\tsource\na\ta.tif\n\na\tb.tif\n", "line 4 .*'a'"),
    "too many cells": ("name\tsource\na\ta.tif\t8\n", "line 2: '8'"),
    "no number": ("name\tsource\tz\ty\tx\na\ta.tif\tlarge\t8\t8\n", "datasets.a.voxel_size.z"),
    "twice": ("name\tsource\nthick\ta.tif\n", "'thick'"),
}  # fmt: skip


@pytest.mark.parametrize("case", SHEETS)
def test_error_in_a_sheet_gives_one_line_error(case, tmp_path, monkeypatch):
    text, message = SHEETS[case]
    monkeypatch.chdir(tmp_path)
    if text is not None:
        (tmp_path / "s.tsv").write_text(text)
    values = {"sheet": "s.tsv", "datasets": {"thick": {"source": "a.n5"}}, "models": {}, "restorations": []}
    with pytest.raises(ConfigError) as caught:
        validate(values)
    assert re.search(message, str(caught.value)) and "\n" not in str(caught.value)


def test_sheet_equals_the_equivalent_configuration(tmp_path):
    (tmp_path / "s.tsv").write_text(
        "name\tsource\tz\ty\tx\tunit\timages\ttruth\na\ta "
        "b.tif\t0.05\t0.01\t0.01\tmicrometer\t\tc\nb\tb.tif\t1\t1\t1\t\ttrue\n"
    )
    a, b = read_sheet(tmp_path / "s.tsv").values()
    size = {"z": "0.05", "y": "0.01", "x": "0.01", "unit": "micrometer"}
    assert a == {"source": "a b.tif", "voxel_size": size, "truth": "c"}
    assert b == {"source": "b.tif", "voxel_size": {"z": "1", "y": "1", "x": "1"}, "images": "true"}


PLAIN = "name\tsource\tz\ty\tx\trepair\r\n012\tmüller.tif\t040\t10\t10\tTRUE\r\n2026-03-14\tb, c.tif\t40.5\t10\t10\t\r\n"
SAVED = {
    "plain": PLAIN.encode(),
    "Unicode Text": PLAIN.encode("utf-16"),
    "Windows-1252": PLAIN.encode("cp1252"),
    "an older Macintosh": PLAIN.replace("\r\n", "\r").encode("utf-8-sig"),
    "semicolons, and commas as decimal points": PLAIN.replace("\t", ";").replace("40.5", "40,5").encode(),
    "commas": PLAIN.replace("b, c.tif", '"b, c.tif"').replace("\t", ",").encode(),
    "empty columns and lines": PLAIN.replace("\r\n", "\t\t\r\n \t\t\r\n").encode(),
    "a title, and headings with capitals": (
        "Liver, March\t\t\r\n\t\t\r\n" + PLAIN.replace("name", "Name ").replace("z\t", "Z\t")
    ).encode(),
}


@pytest.mark.parametrize("program", SAVED)
def test_sheet_is_read_as_spreadsheets_save_it(program, tmp_path):
    (tmp_path / "s.tsv").write_bytes(SAVED[program])
    first, second = read_sheet(tmp_path / "s.tsv").items()
    assert first[0] == "012" and second[0] == "2026-03-14"
    (one, other) = (parse(Dataset, row) for _, row in (first, second))
    assert (one.source, one.voxel_size.z, one.repair) == ("müller.tif", 40, True)
    assert (other.source, other.voxel_size.z, other.repair) == ("b, c.tif", 40.5, False)
