"""Users' own models that restore as well as the shipped ones: copies of these, with other descriptions."""

import json
import shutil
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from emdiffuse.config.shipped import model_folder

PLAIN_GAPS = {"prefers_dark_membranes": False, "helps_in_narrow_gaps": False}
VARIANTS = {
    "own-denoiser": ("emdiffuse-n", {"student": False, "keeps_texture": False}),
    "plain-filler": ("vemdiffuse", PLAIN_GAPS),
    "clean-filler": ("vemdiffuse", PLAIN_GAPS | {"corrects_slices": False, "noise": 0.216}),
}
"""The shipped model that each one copies, and the keys in which it differs."""
FOLDER = TemporaryDirectory(prefix="own-models-")


@cache
def own(name):
    """Return the folder of one of the `VARIANTS`; any other name is returned as it is."""
    if name not in VARIANTS:
        return name
    original, keys = VARIANTS[name]
    folder = shutil.copytree(model_folder(original), Path(FOLDER.name, name))
    description = json.loads((folder / "model.json").read_text())
    (folder / "model.json").write_text(json.dumps(description | keys | {"name": name}))
    return str(folder)
