"""A network that prefers dark membranes is shown bright ones inverted, and the result keeps them bright."""

import numpy as np
import pytest
import simulated
import tifffile
from helpers import write_volume
from own_models import own

import emdiffuse
from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.imaging.polarity import BRIGHT_MEMBRANE_THRESHOLD, membrane_darkness
from emdiffuse.restoration.planning.planner import make_plan

SECTIONS = simulated.tissue()[:36].reshape(12, 3, 184, 184).mean(1)


def darkness(image):
    return membrane_darkness(image, np.ones(image.shape, bool))


def restore(slices, model="vemdiffuse", **options):
    return emdiffuse.restore(slices.astype(np.float32), model, factor=3, **options)


def test_inverting_the_contrast_negates_the_score():
    assert darkness(SECTIONS[0]) > 0.1
    assert darkness(255 - SECTIONS[0]) == pytest.approx(-darkness(SECTIONS[0]))


def test_plan_counts_the_slices_with_bright_membranes(tmp_path):
    dataset = write_volume(tmp_path / "a.ome.zarr", np.uint8(255 - SECTIONS[8:, :64, :64]), (30, 10, 10))
    settings = Restoration(dataset="a", model="m")
    plan = make_plan(dataset, model_folder("vemdiffuse"), settings, tmp_path / "out/plan.json")
    assert plan.facts.shown_inverted == 4 and plan.inverts(0)


def test_noise_edges_and_blank_images_do_not_count_as_bright():
    noise = np.random.default_rng(0).normal(size=(256, 256))
    edge = 50.0 * (np.arange(256) > 100) + noise
    for image in (noise, edge, -edge, np.zeros((64, 64)), np.eye(5)):
        assert darkness(image) > BRIGHT_MEMBRANE_THRESHOLD


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"thickness": 1}, {"uncertainty": True}])
def test_bright_membranes_give_the_negative_of_dark_ones(options):
    slices = SECTIONS[8:, :64, :64]
    dark, bright = restore(slices, **options), restore(255 - slices, **options)
    assert np.std(255 - np.asarray(bright) - dark) < 0.1
    if "uncertainty" in options:
        assert np.std(np.asarray(bright.uncertainty) - dark.uncertainty) < 0.1


def test_pale_clefts_between_dark_membranes_do_not_count_as_bright(real_data):
    slices = tifffile.imread(real_data / "more/hippocampus_5nm_80x160.tif", key=range(0, 40, 8))
    restored = restore(slices, odd_slices="keep")
    assert restored.volume.around(0, len(restored))[0].inverted == 0


@pytest.mark.slow
def test_other_models_see_the_contrast_as_it_is():
    slices = SECTIONS[8:, :64, :64]
    dark, bright = (np.asarray(restore(each, own("plain-filler"))) for each in (slices, 255 - slices))
    assert np.std(255 - bright - dark) > 0.5


@pytest.mark.slow
def test_each_part_of_a_stack_is_judged_by_itself_and_lazy_slices_equal_written_ones(tmp_path, caplog):
    slices = SECTIONS[8 + np.abs(np.arange(16) % 6 - 3), :64, :64]
    slices[8:] = 255 - slices[8:]
    restored = restore(slices, odd_slices="keep")
    plan = restored.volume.around(0, len(restored))[0]
    assert not any(map(plan.inverts, range(6))) and all(map(plan.inverts, range(10, 16)))
    with caplog.at_level("INFO", "emdiffuse"):
        restored.save(tmp_path / "out.ome.zarr")
    inverted = sum(map(plan.inverts, range(16)))
    assert f"membranes are bright in {inverted} of 16 slices" in caplog.text
    written = emdiffuse.open(tmp_path / "out.ome.zarr")
    for z in (1, 19, 22, 25, 44):
        np.testing.assert_array_equal(restore(slices, odd_slices="keep")[z], written[z])
