"""The configuration, the sheet and the profiles that `init` writes for a proposal."""

import csv
from dataclasses import replace
from pathlib import Path

import pytest
import tifffile
import yaml
from helpers import ROOT
from slurm_answers import answer
from snakemake.profiles import ProfileConfigFileParser
from snakemake.resources import Resources

from emdiffuse.config import read_config
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.reading import Reading
from emdiffuse.project.creation import write
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain
from emdiffuse.project.creation.survey import RawData
from emdiffuse.project.creation.write import local_profile, slurm_profile
from emdiffuse.runtime.errors import ConfigError

DENOISE = ModelToTrain("denoise", "emdiffuse-n", ("pairs",), settings={"training": {"steps": 5}})
GIVEN = GivenModel("emdiffuse-n", "emdiffuse-n")


def data(name, kind="volume", **fields):
    return RawData(f"{name}.tif", None, name, kind, (9, 64, 64), "uint8", (40, 10, 12.5), **fields)


def text_of(proposal, denoiser=None, sheet=False, thorough=False):
    proposal = replace(proposal, reason="a\nreason")
    return write.config_text(proposal, Path(), denoiser, sheet, thorough)


def config(*arguments, **options):
    return yaml.safe_load(text_of(*arguments, **options))


def test_configuration_lists_training_data_tests_and_the_shipped_model():
    pairs = data("pairs", "pairs", groups=(("1",), ("2",)))
    proposal = ModelProposal(DENOISE, (data("a"),), (pairs,))
    written = config(proposal, GIVEN)
    assert list(written["datasets"]) == ["a", "pairs", "pairs_test"]
    assert list(written["models"]) == ["denoise", "denoiser", "shipped"]
    restorations = [(item["dataset"], item.get("model")) for item in written["restorations"]]
    assert restorations == [("a", None), ("pairs_test", "denoise"), ("pairs_test", "shipped")]


@pytest.mark.parametrize(("kind", "keys"), [("volume", ["datasets"]), ("images", ["datasets", "check"])])
def test_plain_specimen_needs_no_entry_but_its_own(kind, keys):
    proposal = ModelProposal(replace(GIVEN, named=False), (data("a", kind),))
    assert list(config(proposal)) == keys


def test_models_are_listed_only_if_the_user_named_one():
    named, chosen = (
        config(ModelProposal(replace(GIVEN, named=flag), (data("a"),))) for flag in (True, False)
    )
    assert list(named["models"]) == ["restorer"] and "models" not in chosen


@pytest.mark.parametrize(("kind", "datasets"), [("volume", ["*"]), ("images", ["a", "b"])])
def test_one_entry_stands_for_a_sheet_whose_rows_are_restored_alike(kind, datasets):
    written = config(ModelProposal(DENOISE, (data("a"), data("b", kind))), sheet=True)
    assert [item["dataset"] for item in written["restorations"]] == datasets and "datasets" not in written


def test_shipped_model_is_compared_only_on_test_data_that_it_can_restore():
    sharpen = ModelToTrain("sharpen", "emdiffuse-r", (), settings=DENOISE.settings)
    tests = (data("two", "pairs", scale=2), data("three", "pairs", scale=3))
    restorations = config(ModelProposal(sharpen, (), tests=tests))["restorations"]
    assert [item["dataset"] for item in restorations if item["model"] == "shipped"] == ["two"]


@pytest.mark.parametrize(
    ("model", "thorough", "compared"), [(DENOISE, True, ["a"]), (DENOISE, False, []), (GIVEN, True, [])]
)
def test_without_test_data_the_first_dataset_is_compared_on_request(model, thorough, compared):
    proposal = ModelProposal(model, (data("a"), data("b")))
    written = config(proposal, thorough=thorough)
    assert [item["dataset"] for item in written["restorations"] if item.get("model") == "shipped"] == compared
    assert ("shipped" in written["models"]) == bool(compared)
    assert "lpips" not in written, "its weights would be downloaded unasked"


def test_nothing_is_written_if_one_of_the_files_exists(tmp_path):
    (tmp_path / "z.tsv").write_text("mine", encoding="utf-8")
    with pytest.raises(ConfigError, match=r"z\.tsv already exists"):
        write.write_folder(tmp_path, {"config.yaml": "", "z.tsv": ""})
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"mine"]


def test_sheet_has_the_columns_that_some_row_uses():
    described = data(
        "#a",
        instrument=Instrument("sbf-sem"),
        thickness=0,
        alignment="if-needed",
        opening=SourceOptions(
            override=True, reading=Reading(crop={"y": [1, 5]}, axes="yzx", square_pixels=True)
        ),
    )
    plain = data("b", "images", has_voxel_size=False)
    assert write.sheet_text((described, plain), Path()).replace("\t", "|") == (
        "name|source|z|y|x|override|images|alignment|instrument|slice_thickness|axes|crop|square_pixels\n"
        "'#a|#a.tif|40|10|12.5|true||if-needed|sbf-sem|0|yzx|{y: [1, 5]}|true\n"
        "b|b.tif|||||true||||||\n"
    )
    assert write.sheet_text((plain,), Path()) == "name\tsource\tz\ty\tx\timages\nb\tb.tif\t\t\t\ttrue\n"


def test_paths_of_a_source_and_its_mask_lead_there_from_the_project():
    Path("a.tif").touch()
    Path("mask.tif").touch()
    sheet = write.sheet_text((data("a", opening=SourceOptions(tissue_mask="mask.tif")),), Path("run"))
    (row,) = csv.DictReader(sheet.splitlines(), delimiter="\t")
    assert (row["source"], row["tissue_mask"]) == ("../a.tif", "../mask.tif")


def test_local_profile_divides_the_cores_among_the_gpus():
    assert set(yaml.safe_load(write.local_profile(cores=6, gpus=2))["set-threads"].values()) == {3}


DENOISER = GivenModel("emdiffuse-n", "emdiffuse-n")


@pytest.mark.parametrize(
    "text", ["012345", "1e3", "0x10", "all", "no", "2024-1", "a: b #c", "l\\1", "?x", "🔬"]
)
def test_snakemake_reads_an_account_as_it_was_typed(text, tmp_path):
    (tmp_path / "profile.yaml").write_text(slurm_profile(ClusterSettings(account=text)), encoding="utf-8")
    with (tmp_path / "profile.yaml").open(encoding="utf-8") as file:
        options = ProfileConfigFileParser().parse(file)["default-resources"]
    account = Resources.parse(options, allow_expressions=True)["slurm_account"]
    context = {"input": [], "attempt": 1, "threads": 1, "rulename": "", "async_run": None}
    assert account.evaluate(None, **context).value == text


@pytest.mark.parametrize("sheet", [False, True])
@pytest.mark.parametrize("name", ["=1+1", '"a" b', "it's", "🔬 cell", "-5deg", "@home", " a", "a\tb"])
def test_file_names_survive_init(name, sheet, specimen, tmp_path):
    tifffile.imwrite(f"{name}.tif", specimen[0, :32, :32])
    initialise(tmp_path, InitOptions((f"{name}.tif",), model=DENOISER, sheet=sheet))
    (dataset,) = read_config(tmp_path / "config.yaml").datasets.values()
    assert (tmp_path / dataset.source).samefile(f"{name}.tif")
    if sheet:
        with (tmp_path / "datasets.tsv").open(encoding="utf-8") as file:
            assert not any(
                cell.startswith(tuple("=+-@")) for row in csv.reader(file, delimiter="\t") for cell in row
            )


@pytest.mark.parametrize(("step", "datasets"), [(1, 1), (15, 4)])
def test_numbered_images_of_different_fields_become_a_sheet(step, datasets, specimen, tmp_path):
    (tmp_path / "scans").mkdir()
    for number in range(4):
        corner = slice(number % 2 * 96, number % 2 * 96 + 96) if step > 1 else slice(96)
        tifffile.imwrite(f"scans/scan_{number}.tif", specimen[number * step % len(specimen), corner, :96])
    initialise(tmp_path, InitOptions(("scans",), ((4, 4, 4),), model=DENOISER))
    assert len(read_config(tmp_path / "config.yaml").datasets) == datasets


def test_profiles_of_the_repository_are_those_that_init_writes():
    assert (ROOT / "profiles/local/profile.yaml").read_text() == local_profile(2, 0)
    assert (ROOT / "profiles/slurm/profile.yaml").read_text() == slurm_profile(ClusterSettings())


SINFO = """CLUSTER: hpc
cpu*|4:00:00|gpumem:no_consume:80G|64
gpu|1-00:00:00|gpu:a100:4(S:0,1),gpumem:40G|{cores}
gpu|1-00:00:00|gpu:2|48+
"""


@pytest.mark.parametrize(("cores", "threads"), [(16, 4), (128, 8), (2, 1)])
def test_gpu_jobs_get_their_share_of_the_cores(cores, threads, specimen, tmp_path, monkeypatch):
    answer(monkeypatch, {"sinfo": SINFO.format(cores=cores)})
    tifffile.imwrite("scan.tif", specimen[0, :64, :64])
    initialise(tmp_path, InitOptions(("scan.tif",), ((4, 4, 4),), model=DENOISER))
    profile = yaml.safe_load((tmp_path / "profiles/slurm/profile.yaml").read_text())
    assert profile["set-threads"] == {"train": threads, "restore": threads}


def test_only_a_long_sheet_pays_for_fewer_timers_with_a_slower_exit():
    rates = [yaml.safe_load(local_profile(2, 0, rows)).get("max-jobs-per-timespan") for rows in (5, 500)]
    assert [bool(rate) for rate in rates] == [False, True]
