"""CAREamics as a baseline. It runs in an environment of its own, because it needs another PyTorch."""

import os
import subprocess
from typing import Literal

import numpy as np

from benchmarks.support.data import Images, temporary_folder

Method = Literal["n2v", "structn2v", "care"]

SCRIPT = """
import sys, time, numpy as np, torch
from pytorch_lightning import seed_everything
from pytorch_lightning.callbacks import Callback
from careamics import config
from careamics.careamist import CAREamist
method, seconds, seed = sys.argv[1:]
torch.set_num_threads(1)
seed_everything(int(seed))
class Limit(Callback):
    def on_train_batch_end(self, trainer, *_):
        if time.process_time() - start > float(seconds):
            trainer.should_stop = True
            trainer.limit_val_batches = 0
data = {name: images.astype(np.float32) for name, images in np.load("data.npz").items()}
settings = dict(data_type="array", axes="SYX", patch_size=[64, 64], batch_size=8, num_epochs=1000)
if method == "structn2v":
    settings |= dict(struct_n2v_axes="horizontal", struct_n2v_span=3)
if method == "care":
    settings |= dict(augmentations=["x_flip", "y_flip"])  # scan noise has a direction
    settings |= dict(early_stopping_params={})  # or it gives up after three epochs without a gain
    method = "advanced_care"
settings = getattr(config, f"create_{method}_config")(experiment_name="benchmark", **settings)
engine = CAREamist(settings, work_dir=".", callbacks=[Limit()], enable_progress_bar=False)
start = time.process_time()
engine.train(train_data=data["noisy"], train_data_target=data.get("clean"))
assert time.process_time() - start >= float(seconds), "the training ended before its time"
sides = data["test"].shape[1:]
padded = np.pad(data["test"], [(0, 0), *((0, -side % 16) for side in sides)], mode="symmetric")
made, _ = engine.predict(padded, data_type="array", axes="SYX")
made = np.concatenate([np.asarray(image).reshape(-1, *padded.shape[1:]) for image in made])
np.save("made.npy", made[:, : sides[0], : sides[1]])
"""


def by_careamics(python: str, method: Method, seconds: float, seed: int = 0, **data: Images) -> Images:
    """Train for a CPU time on the images `noisy`, for CARE also on `clean`, and restore those of `test`."""
    with temporary_folder() as folder:
        np.savez(folder / "data.npz", allow_pickle=False, **data)
        (folder / "run.py").write_text(SCRIPT, encoding="utf-8")
        environment = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
        command = [python, "run.py", method, str(seconds), str(seed)]
        subprocess.run(command, cwd=folder, env=environment, check=True, capture_output=True)
        return np.asarray(np.load(folder / "made.npy"))
