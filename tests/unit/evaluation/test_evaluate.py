"""Evaluation on tiny volumes with known answers, and against whole planes measured at once."""

import csv
import json

import numpy as np
import pytest
from evaluating import Case, tissue
from helpers import raw_file, without_bm3d, write_volume
from scipy.ndimage import gaussian_filter
from skimage.metrics import peak_signal_noise_ratio, structural_similarity

from emdiffuse.evaluation import blocks
from emdiffuse.evaluation.blocks import BlockLayout
from emdiffuse.evaluation.evaluate import evaluate, measure_baselines
from emdiffuse.evaluation.methods import absent_baselines, available_baselines
from emdiffuse.evaluation.metrics import MEASURES, METRICS, Measure, Metric, psnr, ssim
from emdiffuse.evaluation.metrics.base import safe_divide
from emdiffuse.evaluation.report.verdicts import result_gains
from emdiffuse.evaluation.tables import summarise_values
from emdiffuse.imaging.resampling import enlarge, enlarge_by_back_projection
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.provenance import read_provenance, stage_provenance

WANG = {"gaussian_weights": True, "sigma": 1.5, "use_sample_covariance": False}


@pytest.fixture(scope="module")
def linear(tmp_path_factory):
    """A case that was restored by linear interpolation, and its evaluation; never written to."""
    case = Case(tmp_path_factory.mktemp("linear"), tissue((13, 24, 30)))
    case.put("restored", case.linear())
    return case, case.run()


@pytest.mark.slow
def test_perfect_restoration_gets_perfect_scores_in_both_files(tmp_path):
    result = Case(tmp_path, tissue((13, 24, 30))).run()
    psnr, ssim, *steps = (
        result["methods"]["restored"]["xy"][m] for m in ("psnr", "ssim", "step_ratio", "real_step_ratio")
    )
    assert [step["mean"] for step in steps] == [1, 1]
    assert psnr == {"mean": None, "low": None, "high": None, "identical": 9}
    assert ssim["mean"] == pytest.approx(1)
    assert result["beats"] == {"psnr": True, "ssim": True}
    assert result["voxels"] == 9 * 24 * 30
    assert result["estimator"] == "posterior mean in one network evaluation"
    with (tmp_path / "out.csv").open() as file:
        rows = list(csv.DictReader(file))
    assert len(rows) == 6 * (13 + 2 + 2 + 1)
    row = next(r for r in rows if (r["plane"], r["measure"], r["method"]) == ("xz", "ssim", "cubic"))
    assert float(row["low"]) == result["methods"]["cubic"]["xz"]["ssim"]["low"]
    assert next(r for r in rows if r["method"] == "restored")["mean"] == ""


def test_linear_restoration_scores_like_the_linear_baseline(linear):
    _, result = linear
    assert result["methods"]["restored"] == result["methods"]["linear"]
    assert result["beats"] == {"psnr": False, "ssim": False}
    assert result["gain"]["psnr"] == {"mean": 0, "low": 0, "high": 0}


def test_evaluation_is_written_with_its_names_its_planes_and_a_table(linear):
    case, result = linear
    assert json.loads((case.folder / "out.json").read_text()) == result
    assert (result["dataset"], result["model"], result["truth"]) == ("thin", "m", "truth")
    assert (result["voxels"], result["data_range"], result["reference"]) == (9 * 24 * 30, 255, "linear")

    # Every fourth slice is real, and the three slices of a gap are drawn together.
    planes = [psnr(case.linear()[z], case.truth[z], 255) if z % 4 else None for z in range(13)]
    assert result["parts"] == {"psnr": pytest.approx(planes), "groups": [z // 4 for z in range(13)]}
    rows = csv.DictReader((case.folder / "out.csv").read_text().splitlines())
    (row,) = (row for row in rows if (row["method"], row["plane"], row["measure"]) == ("cubic", "xz", "ssim"))
    assert float(row["low"]) == result["methods"]["cubic"]["xz"]["ssim"]["low"]


@pytest.mark.exhaustive
def test_fractional_factors_are_evaluated(tmp_path):
    """Factor 5/2: of the output slices 0 to 7, slices 0 and 5 are real."""
    truth = tissue((8, 16, 16))
    case = Case(tmp_path, truth)
    case.put("thin", truth[[0, 2, 5, 7]], (25, 10, 10))
    case.put("restored", truth)
    assert case.run()["voxels"] == 6 * 16 * 16


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda c: c.put("truth", c.truth[:, :-1]), "truth.ome.zarr.*15 x 16"),
        (lambda c: c.put("truth", c.truth[:-1]), "truth.ome.zarr.*8 slices"),
        (lambda c: c.put("truth", c.truth.astype(np.uint16)), "truth.ome.zarr.*uint16"),
        (lambda c: c.put("truth", c.truth, (12, 12, 12)), "truth.ome.zarr.*12 x 12 x 12"),
        (lambda c: c.put("restored", c.truth[:-2]), "restored.ome.zarr.*7 x 16 x 16"),
        (
            lambda c: c.put("restored", c.truth, training_sources=[raw_file("truth")]),
            "truth.ome.zarr.*trained",
        ),
    ],
)
def test_mismatched_truth_is_refused(tmp_path, spoil, words):
    case = Case(tmp_path, tissue((9, 16, 16)))
    spoil(case)
    with pytest.raises(DataError, match=words):
        case.run()
    assert not (tmp_path / "out.json").exists()


def test_nan_voxels_are_refused(tmp_path):
    values = tissue((9, 16, 16), dtype=np.float32)
    case = Case(tmp_path, values)
    broken = values.copy()
    broken[2, 3, 4] = np.nan
    case.put("restored", broken)
    with pytest.raises(DataError, match=r"restored\.ome\.zarr.*finite"):
        case.run()


def test_interval_covers_the_mean_of_the_population():
    """Of 200 samples of 30 groups, about 95 % of the intervals contain the true mean, 0."""
    rng = np.random.default_rng(0)
    groups = np.repeat(np.arange(30), 3)
    hits = 0
    for _ in range(200):
        value = summarise_values(np.repeat(rng.normal(size=30), 3) + 0.1 * rng.normal(size=90), groups)
        hits += value["low"] <= 0 <= value["high"]
    assert 0.89 <= hits / 200 <= 0.99


@pytest.mark.parametrize(
    ("task", "scale"), [pytest.param("emdiffuse-n", 1, marks=pytest.mark.exhaustive), ("emdiffuse-r", 2)]
)
def test_image_tasks_have_their_own_baselines(specimen, tmp_path, monkeypatch, task, scale):
    """Each kind equals its value on whole images; the restored one is compared with its reference."""
    without_bm3d(monkeypatch)
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 48)
    truth = specimen[:2, :52, :44]
    coarse = truth.reshape(2, -1, scale, truth.shape[2] // scale, scale).mean((2, 4))
    noise = np.random.default_rng(0).normal(0, 20, coarse.shape)
    given = np.clip(np.rint(coarse + noise), 0, 255).astype(np.uint8)
    little = np.random.default_rng(1).normal(0, 2, truth.shape)
    better = np.clip(np.rint(truth + little), 0, 255).astype(np.uint8)
    paths = [
        write_volume(tmp_path / "restored", better, (5, 5, 5), task=task),
        write_volume(tmp_path / "input", given, (5, 5 * scale, 5 * scale)),
        write_volume(tmp_path / "truth", truth, (5, 5, 5)),
    ]
    result = evaluate(*paths, tmp_path / "e.json")
    by_hand = {
        "input": given,
        "gaussian": cast_to(gaussian_filter(given.astype(np.float32), (0, 1, 1)), given.dtype),
        "nearest": given.repeat(scale, 1).repeat(scale, 2),
        "cubic": cast_to(enlarge(given, scale), given.dtype),
        "back_projection": cast_to(
            np.stack([enlarge_by_back_projection(image, scale) for image in given]), given.dtype
        ),
        "restored": better,
    }
    assert list(result["methods"]) == [*available_baselines(task), "smoothed", "restored"]
    assert ("nlm" if scale == 1 else "back_projection") in result["methods"]
    for method, orientations in result["methods"].items():
        assert list(orientations) == ["xy"]
        if method not in by_hand:
            continue
        for measure, function in (("psnr", psnr), ("ssim", ssim)):
            wanted = np.mean([function(a, b, 255.0) for a, b in zip(by_hand[method], truth, strict=True)])
            assert orientations["xy"][measure]["mean"] == pytest.approx(wanted, rel=1e-5)
    fitted = []
    for image, wanted in zip(better, truth, strict=True):
        slope, offset = np.polyfit(image.ravel(), wanted.ravel(), 1)
        fitted.append(psnr(slope * image + offset, wanted, 255))
    assert result["methods"]["restored"]["xy"]["psnr_fitted"]["mean"] == pytest.approx(np.mean(fitted))
    assert result["reference"] == ("input" if scale == 1 else "cubic")
    outcomes = {gain.measure: gain.outcome for gain in result_gains(result)}
    assert outcomes.get("resolution") == ("better" if scale > 1 else None)
    assert result["beats"] == {"psnr": True, "ssim": True}

    # Two images are too few for an interval, so each tile is a group.
    tiles = result["parts"]
    assert tiles["groups"] == list(range(len(tiles["psnr"]))) and len(tiles["psnr"]) > 10
    assert tiles["psnr"] == pytest.approx([psnr(better, truth, 255)] * len(tiles["psnr"]), abs=2)


@pytest.mark.slow
def test_large_volume_is_evaluated_on_a_reported_sample(tmp_path, monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 32)
    monkeypatch.setattr(blocks, "MAX_BLOCK_DEPTH", 8)
    monkeypatch.setattr(blocks, "MAX_BLOCKS", 3)
    case = Case(tmp_path, tissue((33, 64, 64)))
    linear = case.linear()
    case.put("restored", linear)
    result = case.run()
    assert result["sample"].startswith("Measured on 3 of 16 blocks of up to 32 x 32 pixels, drawn at random")
    assert result["voxels"] == 3 * 6 * 32 * 32
    assert result["interval"] == "95 % bootstrap interval over blocks"
    values, similarities = [], []
    for block in BlockLayout(case.grid, case.truth.shape).blocks():
        z, y, x = (c + b.start for c, b in zip(block.counted, block.box, strict=True))
        assert all(at % 4 for at in z) and len(z) == 6
        for at in z:
            pair = [volume[np.ix_([at], y, x)] for volume in (case.truth, linear)]
            values.append(peak_signal_noise_ratio(*pair, data_range=255))
            whole = structural_similarity(case.truth[at], linear[at], data_range=255, full=True, **WANG)[1]
            similarities.append(
                whole[np.ix_(*(indices[(indices >= 5) & (indices < 59)] for indices in (y, x)))].mean()
            )
    actual = result["methods"]["linear"]
    assert actual["xy"]["psnr"]["mean"] == pytest.approx(np.mean(values)), "each tile is a plane of its own"
    assert actual["xy"]["ssim"]["mean"] == pytest.approx(np.mean(similarities), abs=1e-6)
    assert actual["xyz"]["fsc_resolution"]["mean"] is not None
    assert result["methods"]["restored"] == actual, "every method on the same sample"


class Brightness(Metric):
    """The brightness of a plane, as a fraction of the truth's."""

    measures = (Measure("brightness", "Brightness (truth = 1)", "relative to the mean of the truth", 2, 0),)

    def __init__(self, setting):
        super().__init__(setting)
        self.per_plane("ours", "true")

    def add(self, ours, truth, block):
        for name, piece in (("ours", ours), ("true", truth)):
            self.sums[name][block.places[0]] += [piece.plane(row).sum() for row in range(len(piece.planes))]

    def score(self):
        return {"xy": {"brightness": safe_divide(self.sums["ours"], self.sums["true"])}}


@pytest.mark.slow
def test_custom_metric_needs_only_one_class(tmp_path, monkeypatch):
    """Added to the list of metrics, it is measured over all blocks and listed for all methods."""
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 12)
    monkeypatch.setattr("emdiffuse.evaluation.evaluate.METRICS", (*METRICS, Brightness))
    monkeypatch.setitem(MEASURES, "brightness", Brightness.measures[0])
    case = Case(tmp_path, tissue((13, 24, 30)), restored=tissue((13, 24, 30)) // 2)
    case.run()
    with (tmp_path / "out.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if row["measure"] == "brightness"]
    assert [row["method"] for row in rows] == [*available_baselines("vemdiffuse-i"), "smoothed", "restored"]
    wanted = [(case.truth[z] // 2).sum() / case.truth[z].sum() for z in range(13) if z % 4]
    assert float(rows[-1]["mean"]) == pytest.approx(np.mean(wanted))


@pytest.mark.slow
def test_scores_are_independent_of_threads(tmp_path, monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 12)
    case = Case(tmp_path, tissue((13, 24, 30)))
    result = []
    for threads in ("1", "3"):
        monkeypatch.setenv("OMP_NUM_THREADS", threads)
        result.append(case.run())
    assert result[0] == result[1]


def test_absent_baselines_are_reported(tmp_path, monkeypatch, caplog):
    """BM3D is an extra; without it the evaluation states what is missing and how to install it."""
    noisy = tissue((1, 40, 40))
    paths = [
        write_volume(tmp_path / "restored", noisy, (5, 5, 5), task="emdiffuse-n"),
        write_volume(tmp_path / "input", noisy, (5, 5, 5)),
        write_volume(tmp_path / "truth", noisy, (5, 5, 5)),
    ]
    without_bm3d(monkeypatch)
    monkeypatch.setattr(logger, "propagate", True)
    with caplog.at_level("INFO", logger="emdiffuse"):
        (sentence,) = evaluate(*paths, tmp_path / "e.json")["absent"]
    assert sentence in caplog.text
    assert "pip install '.[bm3d]'" in sentence
    monkeypatch.setattr("emdiffuse.evaluation.methods.find_spec", lambda name: name)
    assert absent_baselines("emdiffuse-n") == absent_baselines("emdiffuse-r") == []


TRUTH = tissue((3, 8, 12))


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """A result, its input and its truth."""
    folder = tmp_path_factory.mktemp("stores")
    return (
        write_volume(folder / "restored", TRUTH + 1, (5, 5, 5), model="m"),
        write_volume(folder / "input", TRUTH[::2], (10, 5, 5)),
        write_volume(folder / "truth", TRUTH, (5, 5, 5)),
    )


MARK = 123.0
"""A PSNR that shows that a stored score was used, since no method reaches it."""


@pytest.fixture(scope="module")
def marked_baselines(stores, tmp_path_factory):
    """The content of a file of baselines, in which linear interpolation has the `MARK`."""
    path = tmp_path_factory.mktemp("baselines") / "b.json"
    measure_baselines(*stores[1:], "vemdiffuse-a", path)  # which shares them with vemdiffuse-i
    content = json.loads(path.read_bytes())
    content["planes"]["linear"]["xy"]["psnr"] = [None, MARK, None]
    return json.dumps(content)


def psnr_of(result, method):
    return result["methods"][method]["xy"]["psnr"]["mean"]


def test_scores_are_reused_until_the_result_changes(stores, marked_baselines, tmp_path):
    restored, *data = stores
    baselines, out = tmp_path / "b.json", tmp_path / "e.json"
    baselines.write_text(marked_baselines)
    first = evaluate(restored, *data, out, baselines)
    assert psnr_of(first, "linear") == MARK and first["ground"] == read_provenance(baselines).hash

    baselines.write_text(marked_baselines.replace(str(MARK), "0"))
    out.unlink()
    assert evaluate(restored, *data, out, baselines) == first == json.loads(out.read_text())

    # Twice the error costs 6 dB.
    worse = evaluate(write_volume(tmp_path / "r", TRUTH + 2, (5, 5, 5), model="m"), *data, out, baselines)
    assert psnr_of(first, "restored") - psnr_of(worse, "restored") == pytest.approx(20 * np.log10(2))
    assert worse["ground"] == first["ground"]


def test_stored_baselines_give_the_same_scores_and_serve_only_their_own_data(
    stores, marked_baselines, tmp_path
):
    restored, source, _ = stores
    known = tmp_path / "b.json"
    known.write_text(marked_baselines)
    stored, alone = evaluate(*stores, tmp_path / "1.json", known), evaluate(*stores, tmp_path / "2.json")
    assert stored["methods"]["cubic"] == alone["methods"]["cubic"]
    assert (stored["smoothing"], stored["made"]["hash"]) == (alone["smoothing"], alone["made"]["hash"])
    other_truth = write_volume(tmp_path / "other", TRUTH // 2, (5, 5, 5))
    with pytest.raises(DataError, match=r"b\.json.*other data"):
        evaluate(restored, source, other_truth, tmp_path / "3.json", known)
    known.write_text("torn")
    with pytest.raises(DataError, match=r"b\.json: not a file"):
        evaluate(*stores, tmp_path / "3.json", known)


@pytest.mark.parametrize(
    "change", ["measures", "lpips", "flow", pytest.param("smoothing", marks=pytest.mark.exhaustive)]
)
def test_baselines_of_the_same_data_with_other_settings_are_measured_again(
    stores, marked_baselines, tmp_path, change
):
    known = tmp_path / "b.json"
    known.write_text(marked_baselines)
    made = other = read_provenance(known)
    content = json.loads(known.read_bytes())
    if change == "lpips":
        other = stage_provenance(
            "baselines", "", made.settings, *made.inputs, stage_provenance("raw", "", {})
        )
    elif change == "smoothing":
        del content["smoothing"], content["planes"]["smoothed"]
    elif change == "flow":
        del content["planes"]["flow"]
    else:
        assert change in made.settings
        other = made = stage_provenance("baselines", "", made.settings | {change: ["other"]}, *made.inputs)
    known.write_text(json.dumps(content | {"made": other.as_json()}))
    result = evaluate(*stores, tmp_path / "e.json", known)
    assert psnr_of(result, "linear") < MARK and {"flow", "smoothed"} < result["methods"].keys()
    assert result["made"]["inputs"][1]["hash"] == made.hash, "or the workflow would repeat it for ever"


def test_damaged_baselines_are_refused_although_their_backup_is_current(stores, tmp_path):
    measure_baselines(*stores[1:], "vemdiffuse-i", tmp_path / "b.json")
    content = json.loads((tmp_path / "b.json").read_text())
    (tmp_path / "b.json").write_text(json.dumps(content | {"planes": {"linear": 1}}))
    with pytest.raises(DataError, match="not a file of baselines"):
        measure_baselines(*stores[1:], "vemdiffuse-i", tmp_path / "b.json")


@pytest.mark.parametrize("folder", ["e.json", "e.csv"])
def test_output_that_is_a_folder_is_refused_before_anything_is_written(stores, tmp_path, folder):
    (tmp_path / folder).mkdir()
    with pytest.raises(EmdiffuseError):
        evaluate(*stores, tmp_path / "e.json")
    with pytest.raises(EmdiffuseError):
        measure_baselines(*stores[1:], "vemdiffuse-i", tmp_path / folder)
    assert [path.name for path in tmp_path.iterdir()] == [folder]


def test_named_pairs_are_scored_one_by_one(tmp_path, monkeypatch):
    """The first image is restored perfectly, and the others are off by 4."""
    without_bm3d(monkeypatch)
    truth = TRUTH // 2
    errors = np.uint8([0, 4, 4])[:, None, None]
    result = evaluate(
        write_volume(tmp_path / "restored", truth + errors, (5, 5, 5), task="emdiffuse-n"),
        write_volume(tmp_path / "input", truth + 7, (5, 5, 5), kind="images"),
        write_volume(tmp_path / "truth", truth, (5, 5, 5), kind="images", alignment={"pairs": list("abc")}),
        tmp_path / "e.json",
    )
    first, second, *_ = result["images"]
    assert (first["name"], first["restored_psnr"], second["name"]) == ("a", None, "b")
    assert (second["input_psnr"], second["restored_psnr"]) == pytest.approx(20 * np.log10([255 / 7, 255 / 4]))


def test_displaced_truth_is_moved_and_the_user_is_told(specimen, tmp_path, monkeypatch, caplog):
    without_bm3d(monkeypatch)
    clean = specimen[:1, 10:58, 10:66]
    restored = write_volume(tmp_path / "restored", clean, (5, 5, 5), task="emdiffuse-n")
    write_volume(restored / "uncertainty", np.ones(clean.shape, np.float32), (5, 5, 5))
    source = write_volume(tmp_path / "input", clean, (5, 5, 5), kind="images")
    truth = write_volume(tmp_path / "truth", specimen[:1, 10:58, 13:69], (5, 5, 5))
    result = evaluate(restored, source, truth, tmp_path / "e.json")
    assert result["truth_shifts"] == [[0, -3]]
    assert result["voxels"] == result["trust"]["voxels"] == 48 * (56 - 3)
    assert result["methods"]["restored"]["xy"]["psnr"]["identical"] == 1
    assert "3.0 pixels" in result["notes"][0] and "3.0 pixels" in caplog.text


def test_thick_slices_of_16_bits_get_the_spline_and_the_range_of_their_truth(tmp_path):
    truth = tissue((4, 8, 12), dtype=np.uint16)
    case = Case(tmp_path, truth, factor=2, restored=truth + 28)
    case.put("thin", (truth[::2] + truth[1::2]) // 2, (20, 10, 10), thickness=1)
    result = case.run()
    assert "spline" in result["methods"] and result["voxels"] == truth.size
    assert psnr_of(result, "restored") == pytest.approx(40), "the error is 1 % of the range, 100 to 2900"
