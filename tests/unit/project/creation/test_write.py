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
    assert written["title"] == "a and pairs"
    assert text_of(proposal).splitlines()[0].endswith("). Areason.")


def test_models_are_listed_only_if_the_user_named_one():
    named, chosen = (
        config(ModelProposal(replace(GIVEN, named=flag), (data("a"),))) for flag in (True, False)
    )
    assert list(named["models"]) == ["restorer"] and "models" not in chosen


@pytest.mark.parametrize(("count", "title"), [(2, "a and b and test"), (3, "4 datasets")])
def test_title_names_up_to_three_datasets(count, title):
    restored = tuple(data(name) for name in "abc"[:count])
    assert config(ModelProposal(GIVEN, restored, tests=(restored[0], data("test"))))["title"] == title


@pytest.mark.parametrize(("model", "datasets"), [(None, ["*"]), ("restorer", ["a", "b"])])
def test_one_entry_stands_for_a_sheet_whose_rows_are_restored_alike(model, datasets):
    entries = [RestorationEntry("a"), RestorationEntry("b", model=model)]
    written = config(ModelProposal(GIVEN, (data("a"), data("b"))), entries, sheet=True)
    assert [item["dataset"] for item in written["restorations"]] == datasets and "datasets" not in written


@pytest.mark.parametrize("noisy", [False, True])
def test_uncertainty_is_suggested_only_for_a_model_that_saw_clean_images(noisy):
    proposal = ModelProposal(replace(DENOISE, noisy=noisy), (data("a"),))
    assert ("uncertainty: true" in text_of(proposal, [RestorationEntry("a")])) != noisy


@pytest.mark.parametrize("module", [None, "installed"])
def test_thorough_report_measures_lpips_if_it_can(module, monkeypatch):
    monkeypatch.setattr(write, "find_spec", lambda name: module)
    assert ("lpips" in config(ModelProposal(DENOISE, (data("a"),)), thorough=True)) == bool(module)


def test_shipped_models_are_compared_on_test_data_that_they_can_restore():
    sharpen = ModelToTrain("sharpen", "emdiffuse-r", ())
    zoomed = ModelProposal(sharpen, (), tests=(data("two", scale=2), data("three", scale=3)))
    proposal = ModelProposal(DENOISE, (data("a"), data("b")), other_proposals=(zoomed,))
    assert write._baselines(proposal, always=False) == {"shipped": ("emdiffuse-r", ["two"])}
    assert write._baselines(proposal, always=True) == {
        "shipped": ("emdiffuse-n", ["a"]),
        "shipped_sharpen": ("emdiffuse-r", ["two"]),
    }
    for weights, count in (("emdiffuse-n", 0), ("own", 1)):
        assert (
            len(write._baselines(ModelProposal(replace(GIVEN, weights=weights), (data("a"),)), True)) == count
        )


def test_values_stay_on_one_line_in_their_order_and_script():
    words = "é " * 99 + "end"
    assert write._yaml_line({"z": [1, 2], "a": words}) == f"{{z: [1, 2], a: {words}}}"
    assert write._yaml_string(words) == f'"{words}"'


@pytest.mark.parametrize(
    ("text", "written"),
    [("gpu", "gpu"), ("a-b", "a-b"), ("12", '"12"'), ("_x", '"_x"'), ("all", "\"'all'\"")],
)
def test_resource_is_quoted_only_as_far_as_necessary(text, written):
    assert write._resource_value(text) == written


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


def test_configuration_is_written_last_and_no_file_is_replaced(tmp_path, monkeypatch):
    written = []
    monkeypatch.setattr(write, "write_atomically", lambda path, text: written.append(path.name))
    files = {"config.yaml": "", "z.tsv": ""}
    write.write_folder(tmp_path, files)
    (tmp_path / "z.tsv").touch()
    with pytest.raises(ConfigError, match=r"z\.tsv already exists"):
        write.write_folder(tmp_path, files)
    assert written == ["z.tsv", "config.yaml"]


def test_local_profile_divides_the_cores_among_the_gpus():
    assert set(yaml.safe_load(write.local_profile(cores=6, gpus=2))["set-threads"].values()) == {3}
