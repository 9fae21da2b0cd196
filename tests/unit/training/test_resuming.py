"""Which saved state a training finds in its folder, and what becomes of the states of other settings."""

import numpy as np
import pytest
from helpers import snapshot
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from torch.utils.tensorboard import SummaryWriter

from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.provenance import digest, read_provenance, stage_provenance
from emdiffuse.training import checkpoints
from emdiffuse.training.provenance import record_settings, training_identity
from emdiffuse.training.resuming import (
    CURVES_FOLDER,
    copy_curves,
    copy_states,
    prepare_run_folder,
    require_resumable,
)


def made(seed=0, steps=4):
    return stage_provenance("train", "m", {"training": {"seed": seed, "steps": steps}})


def write_state(folder, provenance, identity=None, **content):
    """Write the files of a stopped training, and return them."""
    checkpoints.write(folder / "state.pt", {"identity": identity or training_identity(provenance), **content})
    record_settings(folder, provenance)
    (folder / "best.pt").write_text(f"weights of {provenance.hash}")
    return snapshot(folder)


def kept_folder(run, provenance):
    return run / "earlier" / digest(training_identity(provenance))[:12]


def names_in(folder):
    return sorted(path.name for path in folder.iterdir())


@pytest.fixture
def run(tmp_path):
    return tmp_path / "run"


def test_state_stays_in_place_if_only_its_limits_change(run, log):
    write_state(run, made(), step=3)
    prepare_run_folder(run, made(steps=9))
    assert names_in(run) == ["best.pt", "settings.json", "state.pt", "unfinished"] and not log.text
    assert read_provenance(run / "settings.json") == made(steps=9)


def test_state_of_other_settings_is_kept_aside(run, log):
    files = write_state(run, made())
    prepare_run_folder(run, made(seed=1))
    assert names_in(run) == ["earlier", "settings.json", "unfinished"]
    assert snapshot(kept_folder(run, made())) == files
    assert str(kept_folder(run, made())) in log.text


@pytest.mark.parametrize("has_marker", [True, False], ids=["0.6.0", "0.5.0"])
def test_training_that_an_earlier_release_left_stopped_is_not_begun_anew(run, has_marker):
    write_state(run, made(), **({"unused_steps": 0} if has_marker else {}))
    if has_marker:
        (run / "unfinished").touch()
    require_resumable(run, made(seed=1))  # the user has changed a setting
    write_json(run / "settings.json", {"made": made().as_json()})
    require_resumable(run, made(steps=9))
    with pytest.raises(StoreError, match=r"0\.9\.0 can finish it"):
        require_resumable(run, made(seed=1))

    (run / "unfinished").unlink(missing_ok=True)
    write_json(run.with_name("best") / "model.json", {})
    require_resumable(run, made(seed=1))


def test_kept_state_returns_with_its_settings_and_the_others_stay_kept(run):
    current = write_state(run, made(seed=2))
    other = write_state(run / "earlier/a", made(seed=1))
    wanted = write_state(run / "earlier/b", made(), step=3)
    duplicate = write_state(run / "earlier/c", made(), step=1)
    (run / "earlier/.DS_Store").touch()
    prepare_run_folder(run, made())
    assert wanted.items() <= snapshot(run).items() and not (run / "earlier/b").exists()
    assert [snapshot(run / "earlier" / name) for name in "ac"] == [other, duplicate]
    assert snapshot(kept_folder(run, made(seed=2))) == current


def test_kept_state_does_not_replace_the_current_one_of_the_same_settings(run):
    write_state(run, made(), step=5)
    write_state(run / "earlier/a", made(), step=1)
    prepare_run_folder(run, made())
    assert checkpoints.peek(run / "state.pt")["step"] == 5


def test_states_are_copied_without_any_image(run, tmp_path):
    write_state(run / "earlier/a", made(seed=1))
    checkpoints.write(run / "uncertainty/state.pt", {"identity": "mean"})
    files = write_state(run, made())
    (run / "batch.png").touch()
    copy_states(run, tmp_path / "copy")
    assert snapshot(tmp_path / "copy") == files


def test_curves_are_copied_without_the_pictures_of_the_data(tmp_path):
    for run, loss in (("old", 0.5), ("new", 9.0)):
        with SummaryWriter(tmp_path / run / CURVES_FOLDER) as board:
            board.add_scalar("loss", loss, 10)
            board.add_scalar("loss", loss / 2, 20)
            board.add_image("batch", np.zeros((1, 4, 4)))
    copy_curves(tmp_path / "old", tmp_path / "new")
    copy_curves(tmp_path / "without curves", tmp_path / "new")
    curves = EventAccumulator(str(tmp_path / "new" / CURVES_FOLDER)).Reload()
    assert [(point.step, point.value) for point in curves.Scalars("loss")] == [(10, 0.5), (20, 0.25)]
    assert not curves.Tags()["images"]
