"""Draw a diffusion sample of the plane that the report shows, beside the map of its uncertainty.

A restoration is usually the smooth mean of all plausible images. A sample is one of them, with its texture.
"""

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Tiling
from emdiffuse.evaluation.report.pictures import RestorationView
from emdiffuse.restoration.plans.plan import open_input, read_plan
from emdiffuse.runtime.errors import EmdiffuseError

SMALL_TILES = Tiling(tile=192, halo=16, blend=16)


def diffusion_sample(view: RestorationView) -> NDArray[np.float32] | None:
    """Restore the xy plane that is shown once more, with the full texture of a sample.

    Returns None unless the result is a plain mean with a predicted error.
    """
    used_sampler = view.facts.sampler
    if not used_sampler or not used_sampler.uncertainty or used_sampler.texture or used_sampler.sharpen:
        return None
    from emdiffuse.models.inference import RestorationModel  # loads PyTorch
    from emdiffuse.restoration.running.in_memory import restore_box

    try:
        plan = read_plan(view.restored.path.with_name("plan.json"))
        model = RestorationModel.load(plan.model)
        volume = open_input(plan)
        sampler = model.description.resolve(used_sampler.but(steps=None, texture=1.0))
    except EmdiffuseError:  # the model may have been deleted, or be unable to draw samples
        return None
    metadata = plan.facts.but(sampler=sampler)
    plan = plan.but(facts=metadata, tiling=SMALL_TILES)
    box = view.slices(1), *view.box[1:]
    restored, *_ = restore_box(plan, volume, model, box)
    return restored[0].astype(np.float32)
