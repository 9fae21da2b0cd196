"""The steps of `init`: what it asks, completes, warns of and chooses, for made-up descriptions of data."""

from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace

import pytest
import tifffile
import yaml

from emdiffuse.acquisition.pairs.purpose import PairSearch
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.reading import Reading
from emdiffuse.models import devices
from emdiffuse.project.creation import initialise as init
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, TrainingChoices
from emdiffuse.project.creation.survey import PairsKeys, RawData
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError

FILLER = GivenModel("vemdiffuse", "vemdiffuse-i")
DENOISER = GivenModel("emdiffuse-n", "emdiffuse-n")
LINEAR = GivenModel("linear", "vemdiffuse-i")
FIB = Instrument("fib-sem")
UNKNOWN = (None, None, None)
THICK = (40, 10, 10)
CUBIC = (10, 10, 10)


def data(kind="volume", size=THICK, name="a", **fields):
    return RawData(name, None, name, name, kind, (200, 256, 300), "uint8", size, **fields)


def options(**fields):
    return InitOptions(("a",), **fields)


def answering(*answers):
    """Return a function that gives these answers, and the list of the defaults that it was offered."""
    remaining = list(answers)
    defaults = []

    def ask(question, default):
        defaults.append(default)
        return remaining.pop(0)

    return ask, defaults


@pytest.fixture(autouse=True)
def _plain_machine(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(machine, "gpu_names", list)
    monkeypatch.setattr(init, "complete_cluster", lambda given, ask: given)
    caplog.set_level("INFO", "emdiffuse")


@pytest.mark.parametrize(
    "choice", [{"train": True}, {"task": "emdiffuse-n"}, {"recipe": "x"}, {"minutes": 2}]
)
def test_each_training_option_asks_for_training(choice):
    assert options(**choice).trains and not options(model=FILLER).trains


def test_training_options_become_the_choices():
    opening = SourceOptions(factor=Fraction(3))
    given = options(task="vemdiffuse-i", recipe="fine-tune", model=FILLER, minutes=7, opening=opening)
    assert init._training_choices(given) == TrainingChoices("vemdiffuse-i", "fine-tune", FILLER, True, 3, 7)
    assert init._training_choices(options(model=FILLER, opening=opening)) == TrainingChoices()
    assert replace(given, opening=SourceOptions(factor=Fraction(1))).training_factor is None


def test_task_counts_before_the_model_in_telling_whether_gaps_are_filled():
    cases = [options(), options(model=FILLER), options(model=FILLER, task="emdiffuse-n")]
    assert [case.fills_gaps for case in cases] == [None, True, False]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (
            data("images", UNKNOWN, instrument=FIB, thickness=1),
            data("images", (1, 1, 1), has_voxel_size=False),
        ),
        (data("images", (None, 4, 5)), data("images", (4, 4, 4))),
        (data("pairs", (9, 4, 5)), data("pairs", (9, 4, 5))),
        (data(size=CUBIC, thickness=1), data(size=CUBIC)),
        (data(thickness=0.5), data(thickness=0.5)),
        (data(instrument=FIB), data(instrument=FIB)),
    ],
)
def test_nothing_is_asked_about_data_that_are_described(given, expected):
    assert init._complete_metadata(given, options(), pytest.fail) == expected


def test_thickness_does_not_matter_to_a_denoiser():
    assert init._complete_metadata(data(thickness=1), options(model=DENOISER), pytest.fail) == data()


@pytest.mark.parametrize(
    ("given", "answers", "expected", "defaults"),
    [
        (data(size=(None, 4, 4)), [" I "], data("images", (4, 4, 4)), ["v"]),
        (data(size=UNKNOWN), ["v", "40,10,10", "yes"], data(thickness=1), ["v", "", "y"]),
        (data(), ["n"], data(thickness=0), ["y"]),
        (data(size=(None, 10, 10), instrument=FIB), ["z=40"], data(instrument=FIB), [""]),
    ],
)
def test_missing_facts_are_asked_for(given, answers, expected, defaults):
    ask, offered = answering(*answers)
    assert init._complete_metadata(given, options(), ask) == expected
    assert offered == defaults


def test_questions_are_repeated_until_the_answer_is_valid(caplog):
    ask, _ = answering("perhaps", "volume", "large", "10,10,10")
    assert init._complete_metadata(data(size=UNKNOWN), options(), ask) == data(size=CUBIC)
    choice, size = caplog.messages
    assert choice == "please answer v or i" and size.startswith("voxel size")


@pytest.mark.parametrize(
    ("kind", "size", "resampled"),
    [
        ("volume", (40, 100, 101), None),
        ("pairs", (40, 10, 20), None),
        ("volume", (40, 100, 102), (40, 100, 102)),
        ("images", (40, 20, 10), (10, 20, 10)),
    ],
)
def test_rectangular_pixels_are_marked_for_resampling(kind, size, resampled, caplog):
    expected = data(kind, resampled or size, has_rectangular_pixels=bool(resampled))
    assert init._with_square_pixels(data(kind, size)) == expected
    message = (
        f"a: pixels are {size[1]} nm high and {size[2]} nm wide; they will be resampled to {min(size[1:])} nm"
    )
    assert caplog.messages == ([message] if resampled else [])


@pytest.mark.parametrize("spacing", [7, 14])
def test_nearly_isotropic_volume_gets_cubic_voxels(spacing, caplog):
    cubic = init._as_isotropic(data(size=(spacing, 10, 10), thickness=1))
    assert cubic == data(size=CUBIC, opening=SourceOptions(override=True))
    assert caplog.messages == [
        f"a: nearly isotropic, so its slices count as 10 nm apart instead of {spacing} nm"
    ]


@pytest.mark.parametrize(
    "given",
    [
        data(size=(15, 10, 10)),
        data(size=(6.6, 10, 10)),
        data("images", (12, 10, 10)),
        data(size=(12, 10, 11), has_rectangular_pixels=True),
    ],
)
def test_other_data_keep_their_voxels(given):
    assert init._as_isotropic(given) is given


@pytest.mark.parametrize(
    ("given", "ignoring", "using", "warning"),
    [
        ({"roles": ("x", "y")}, data("pairs"), data("pairs", roles=("x", "y")), "`--roles` has no effect"),
        ({"instrument": (FIB,)}, data("images"), data(instrument=FIB), "`--instrument` has no effect"),
        ({"images": True}, data("pairs"), data("images"), "`--images` has no effect"),
        ({"opening": SourceOptions(factor=Fraction(2))}, data("images"), data(), "`--factor` has no effect"),
        ({"thickness": (0, 1)}, data(), data(thickness=1), "`--thickness` has no effect"),
    ],
)
def test_option_is_reported_unless_some_dataset_uses_it(given, ignoring, using, warning, caplog):
    init._warn_of_ignored(options(**given), [ignoring, using])
    assert not caplog.messages
    init._warn_of_ignored(options(**given), [ignoring])
    assert [message.split(",")[0] for message in caplog.messages] == [warning]


def test_options_that_pairs_lack_are_reported(caplog):
    repairing = options(opening=SourceOptions(repair=True))
    init._warn_of_ignored(repairing, [data()])
    init._warn_of_ignored(repairing, [data(), data("pairs")])
    assert caplog.messages == ["image pairs are read without `repair`"]


def test_option_is_given_once_for_all_sources_or_once_for_each():
    found = [init._for_each_source("--x", given, "abc") for given in ((), (7,), (1, 2, 3))]
    assert found == [(None, None, None), (7, 7, 7), (1, 2, 3)]
    with pytest.raises(ConfigError, match="--x is given 2 times for 3 of --raw"):
        init._for_each_source("--x", (1, 2), "abc")


@pytest.fixture
def searches(monkeypatch):
    """Record the options of each search, which finds pairs at paths that are named so, or else a volume."""
    made = []

    def find(paths, stated):
        made.append(stated)
        return paths

    def describe(path, folder, opening):
        keys = PairsKeys(scans=("A", "B") if "scans" in path else None)
        return [data("pairs" if "pairs" in path else "volume", name=path, opening=opening, keys=keys)]

    monkeypatch.setattr(init, "find_datasets", find)
    monkeypatch.setattr(init, "describe_dataset", describe)
    monkeypatch.setattr(init, "with_unique_names", list)
    monkeypatch.setattr(init, "first_scans", lambda pairs, folder: [data("images", name="first")])
    return made


def test_each_source_is_surveyed_with_its_own_options(searches):
    sbf = Instrument("sbf-sem")
    given = InitOptions(
        ("a", ("b",)), (THICK, CUBIC), thickness=(0.5, 1), instrument=(FIB, sbf), roles=("x", "y")
    )
    assert init._inspect(Path(), given) == [
        data(name="a", instrument=FIB, thickness=0.5, opening=SourceOptions(size=THICK, canvas=True)),
        data(name="b", instrument=sbf, thickness=1, opening=SourceOptions(size=CUBIC, canvas=True)),
    ]
    search = PairSearch(("x", "y"), for_project=True, is_declared_otherwise=True, has_slices=True)
    assert [(stated.pairs, stated.canvas) for stated in searches] == [(search, True)] * 2


def test_factor_to_train_for_does_not_describe_the_data(searches):
    given = options(task="vemdiffuse-i", opening=SourceOptions(factor=Fraction(3)))
    assert init._inspect(Path(), given)[0].opening == SourceOptions()


@pytest.mark.parametrize(
    ("raw", "given", "declared"),
    [
        (("pairs",), {"images": True}, [True]),
        (("pairs", "b"), {"images": True}, [False, False]),
        (("pairs", "pairs2"), {}, [False, False]),
        (("pairs", "pairs2"), {"images": True}, [False, False, True, True]),
        (("pairs", "pairs2"), {"model": FILLER}, [False, False, True, True]),
    ],
)
def test_shared_option_applies_to_every_path_only_if_all_hold_pairs(searches, raw, given, declared):
    init._inspect(Path(), InitOptions(raw, **given))
    assert [stated.pairs.is_declared_otherwise for stated in searches] == declared
    assert {stated.pairs.for_project for stated in searches} == {"model" not in given}
    has_slices = [is_declared and "model" in given for is_declared in declared]
    assert [stated.pairs.has_slices for stated in searches] == has_slices


def test_first_scans_are_restored_if_there_is_nothing_else(searches):
    found = [
        init._inspect(Path(), InitOptions(raw)) for raw in (("pairs of scans",), ("pairs of scans", "b"))
    ]
    assert [[each.name for each in datasets[1:]] for datasets in found] == [["first"], ["b"]]


@pytest.mark.parametrize(
    ("given", "opening", "thickness", "expected"),
    [
        ({}, {}, None, (None, False, None)),
        ({"images": True}, {}, None, ("images", True, None)),
        ({"images": True, "sheet": True}, {}, None, ("images", True, "each")),
        ({"model": FILLER}, {}, None, ("volume", True, None)),
        ({}, {"size": THICK}, None, ("volume", False, None)),
    ],
)
def test_options_say_what_kind_of_data_to_look_for(given, opening, thickness, expected):
    stated = init._stated_properties(options(**given), SourceOptions(**opening), None, thickness)
    assert (stated.kind, stated.explicit, stated.results) == expected


def test_options_of_reading_reach_the_search():
    opening = SourceOptions(Reading(channel=1), repair=True)
    stated = init._stated_properties(options(), opening, None, None)
    assert (stated.reading, stated.repair) == (opening.reading, True)
    assert init._stated_properties(options(), SourceOptions(factor=Fraction(3)), None, None).kind == "volume"


def test_model_that_cannot_be_fine_tuned_is_used_unchanged_unless_more_was_asked(monkeypatch, caplog):
    def choose(datasets, given, device):
        if given.train:
            raise ConfigError("too small")
        return "unchanged"

    monkeypatch.setattr(init, "_choose_models", choose)
    tuning = options(train=True, model=FILLER)
    assert init._feasible_proposal([], tuning, "cpu") == (options(model=FILLER), "unchanged")
    assert caplog.messages == [
        "`--train` has no effect, because this model cannot be fine-tuned here (too small)"
    ]
    for change in ({"model": None}, {"task": "vemdiffuse-i"}, {"recipe": "fine-tune"}, {"minutes": 1}):
        with pytest.raises(ConfigError, match="too small"):
            init._feasible_proposal([], replace(tuning, **change), "cpu")


def test_other_tasks_are_named_unless_the_user_chose_one(monkeypatch, caplog):
    monkeypatch.setattr(init, "with_recipe", lambda proposal, wish, device: proposal)
    for given in (options(train=True), options(task="vemdiffuse-a"), options(), options(model=LINEAR)):
        init._choose_models([data()], given, "cpu")
    assert caplog.messages == [
        "a model learns from the xy planes of the volumes themselves",
        "with `--task`, these data can also train emdiffuse-n or emdiffuse-r",
        "a model learns from the xy planes of the volumes themselves",
        "the data are restored by the pretrained models",
        "the data are interpolated linearly",
    ]


def test_single_field_needs_something_to_restore(monkeypatch):
    monkeypatch.setattr(init, "with_recipe", lambda proposal, wish, device: proposal)
    field = data("pairs")
    with pytest.raises(ConfigError, match=r"^a: a single field to learn from, and nothing to restore"):
        init._choose_models([field], options(), "cpu")
    other = data("pairs", name="b", scale=2, groups=(("1",), ("2",)))
    assert len(init._choose_models([field, other], options(), "cpu").parts) == 2


@pytest.mark.parametrize("key", ["partition", "gpu_partition", "account", None])
def test_any_setting_of_a_cluster_needs_its_extra(key, monkeypatch):
    required = []
    monkeypatch.setattr(init, "require_extra", lambda extra, purpose: required.append(extra))
    init._require_extras(ClusterSettings(**{key: "x"} if key else {}))
    assert required == (["cluster", "workflow"] if key else ["workflow"])


def test_thin_slices_are_mentioned_only_where_they_are_assumed(caplog):
    known = (data(size=CUBIC), data(thickness=0), data(instrument=FIB))
    init._log_thickness_hint(Path("p"), ModelProposal(FILLER, known), False)
    init._log_thickness_hint(Path("p"), ModelProposal(DENOISER, (data(),)), False)
    for sheet in (False, True):
        init._log_thickness_hint(Path("p"), ModelProposal(FILLER, (*known, data(name="b"))), sheet)
    start = "b: thin slices are assumed, as in FIB-SEM. For SBF-SEM or serial sections, "
    assert caplog.messages == [
        f"{start}set 'instrument' to sbf-sem or serial-sections in p/config.yaml",
        f"{start}add a column 'instrument' with sbf-sem or serial-sections to p/datasets.tsv",
    ]


@pytest.mark.parametrize(("steps", "is_unused"), [((None, None), True), (("denoise", None), False)])
def test_denoiser_that_no_step_uses_is_reported(steps, is_unused, monkeypatch, caplog):
    def decision(project, step):
        return SimpleNamespace(lines=["one", "two"], step=lambda kind: step)

    monkeypatch.setattr(init, "surveyed_decision", decision)
    proposal = ModelProposal(FILLER, (data(), data(name="b")))
    init._log_steps(SimpleNamespace(restorations=(*steps, "a test")), proposal, options(denoiser=DENOISER))
    assert caplog.messages[:2] == ["a: the steps are\n  one\n  two", "b: the steps are\n  one\n  two"]
    assert caplog.messages[2:] == ["`--denoiser` has no effect, because no step denoises"] * is_unused


@pytest.mark.parametrize(("listed", "usable"), [(0, 0), (1, 0), (3, 2)])
def test_only_gpus_that_pytorch_can_use_are_counted(listed, usable, monkeypatch, caplog):
    monkeypatch.setattr(machine, "gpu_names", lambda: ["P4000"] * listed)
    monkeypatch.setattr(devices, "usable_gpus", lambda: range(usable))
    assert init._gpu_count() == usable
    assert ("PyTorch cannot use the P4000" in caplog.text) == (listed == 1)


def test_training_device_is_that_of_the_cluster_if_there_is_one(monkeypatch):
    monkeypatch.setattr(machine, "has_native_bfloat16", lambda: True)
    cases = [((), 0), ((), 1), (("cpu",), 0), (("cpu", "gpu"), 0)]
    found = [init._training_device(ClusterSettings(*partitions), gpus) for partitions, gpus in cases]
    assert found == ["cpu with bfloat16", "gpu", "cpu", "gpu"]


@pytest.fixture
def initialise(monkeypatch):
    """Return a function that writes a project for made-up data, without opening them."""
    monkeypatch.setattr(init, "checked_volume", lambda volume, folder: volume)
    monkeypatch.setattr(init, "_log_steps", lambda *_: None)

    def write(datasets, **given):
        for each in datasets:
            tifffile.imwrite(each.source, [[0, 1], [2, 3]])
        monkeypatch.setattr(init, "_inspect", lambda folder, given: datasets)
        return init.initialise(Path(), options(**given))

    return write


def test_init_reports_its_data_and_what_it_leaves_out(initialise, caplog):
    initialise([data(name="a.tif"), data(size=CUBIC, name="b.tif")], model=LINEAR)
    assert [message.split(",")[0] for message in caplog.messages] == [
        "a.tif: a volume of 200 slices of 256 x 300 pixels",
        "b.tif: a volume of 200 slices of 256 x 300 pixels",
        "the data are interpolated linearly",
        "b.tif: left out",
        "a.tif: thin slices are assumed",
    ]
    assert list(yaml.safe_load(Path("config.yaml").read_bytes())["datasets"]) == ["a.tif"]


def test_invalid_project_is_removed_again(initialise, caplog):
    with pytest.raises(EmdiffuseError):
        initialise([data(name="a.tif", further_keys={"colour": "red"})], model=LINEAR, roles=("x", "y"))
    assert [path.name for path in Path().rglob("*") if path.is_file()] == ["a.tif"]
    assert "`--roles` has no effect" in caplog.text


def test_factor_to_train_for_is_limited_and_nearly_isotropic_volumes_serve(initialise, monkeypatch):
    def show_sizes(datasets, given, device):
        raise LookupError([each.size for each in datasets])

    def train(factor, *sizes):
        volumes = [data(size=size, name="a.tif") for size in sizes]
        initialise(volumes, task="vemdiffuse-i", opening=SourceOptions(factor=Fraction(factor)))

    monkeypatch.setattr(init, "_feasible_proposal", show_sizes)
    with pytest.raises(ConfigError, match="at most 12"):
        train(13, CUBIC)
    with pytest.raises(LookupError, match=r"^\[\(10, 10, 10\)\]"):
        train(12, (12, 10, 10))
    with pytest.raises(LookupError, match=r"^\[\(12, 10, 10\), "):
        train(12, (12, 10, 10), CUBIC)
