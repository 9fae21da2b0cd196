"""The configuration, the sheet and the profiles that `init` writes for a proposal."""

from dataclasses import replace

import pytest
import yaml

from emdiffuse.config.instruments import Instrument
from emdiffuse.project.creation import write
from emdiffuse.project.creation.entries import RestorationEntry
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError

DENOISE = ModelToTrain("denoise", "emdiffuse-n", ("pairs",), settings={"training": {"steps": 5}})
GIVEN = GivenModel("emdiffuse-n", "emdiffuse-n")


def data(name, kind="volume", **fields):
    return RawData(name, None, name, f"{name}.tif", kind, (9, 64, 64), "uint8", (40, 10, 12.5), **fields)


def text_of(proposal, entries=(), denoiser=None, sheet=False, thorough=False):
    proposal = replace(proposal, reason="a\nreason")
    return write.config_text(proposal, list(entries), denoiser, sheet, thorough)


def config(*arguments, **options):
    return yaml.safe_load(text_of(*arguments, **options))


def test_configuration_lists_training_data_tests_and_the_shipped_model():
    pairs = data("pairs", "pairs", groups=(("1",), ("2",)))
    proposal = ModelProposal(DENOISE, (data("a"),), (pairs,))
    written = config(proposal, [RestorationEntry("a", model="denoise")], GIVEN)
    assert list(written["datasets"]) == ["a", "pairs", "pairs_test"]
    assert list(written["models"]) == ["denoise", "denoiser", "shipped"]
    restorations = [(item["dataset"], item["model"]) for item in written["restorations"]]
    assert restorations == [("a", "denoise"), ("pairs_test", "denoise"), ("pairs_test", "shipped")]


def test_models_are_listed_only_if_the_user_named_one():
    named, chosen = (
        config(ModelProposal(replace(GIVEN, named=flag), (data("a"),))) for flag in (True, False)
    )
    assert list(named["models"]) == ["restorer"] and "models" not in chosen


@pytest.mark.parametrize(("model", "datasets"), [(None, ["*"]), ("restorer", ["a", "b"])])
def test_one_entry_stands_for_a_sheet_whose_rows_are_restored_alike(model, datasets):
    entries = [RestorationEntry("a"), RestorationEntry("b", model=model)]
    written = config(ModelProposal(GIVEN, (data("a"), data("b"))), entries, sheet=True)
    assert [item["dataset"] for item in written["restorations"]] == datasets and "datasets" not in written


def test_shipped_model_is_compared_only_on_test_data_that_it_can_restore():
    sharpen = ModelToTrain("sharpen", "emdiffuse-r", (), settings=DENOISE.settings)
    tests = (data("two", "pairs", scale=2), data("three", "pairs", scale=3))
    restorations = config(ModelProposal(sharpen, (), tests=tests))["restorations"]
    assert [item["dataset"] for item in restorations if item["model"] == "shipped"] == ["two"]


def test_nothing_is_written_if_one_of_the_files_exists(tmp_path):
    (tmp_path / "z.tsv").write_text("mine", encoding="utf-8")
    with pytest.raises(ConfigError, match=r"z\.tsv already exists"):
        write.write_folder(tmp_path, {"config.yaml": "", "z.tsv": ""})
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"mine"]


def test_sheet_has_the_columns_that_some_row_uses():
    described = data(
        "#a",
        has_rectangular_pixels=True,
        instrument=Instrument("sbf-sem"),
        thickness=0,
        float32=True,
        alignment="if-needed",
        opening=SourceOptions(override=True),
        further_keys={"crop": {"y": [1, 5]}, "axes": "yzx"},
    )
    plain = data("b", "images", has_voxel_size=False)
    assert write.sheet_text((described, plain)).replace("\t", "|") == (
        "name|source|z|y|x|override|images|square_pixels|instrument|slice_thickness|float32|alignment|crop|axes\n"
        "'#a|#a.tif|40|10|12.5|true||true|sbf-sem|0|true|if-needed|{y: [1, 5]}|yzx\n"
        "b|b.tif|||||true|||||||\n"
    )
    assert write.sheet_text((plain,)) == "name\tsource\tz\ty\tx\timages\nb\tb.tif\t\t\t\ttrue\n"


def test_local_profile_divides_the_cores_among_the_gpus():
    assert set(yaml.safe_load(write.local_profile(cores=6, gpus=2))["set-threads"].values()) == {3}
