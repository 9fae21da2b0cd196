"""Say before a training begins how long it will take, and what it can gain.

``python -m benchmarks pair_count`` measures the gains.
"""

from emdiffuse.config import Model
from emdiffuse.costs import rates
from emdiffuse.runtime.progress import logger

SECONDS_PER_DAY = 24 * 3600
MIN_PUBLISHED_PATCHES = 200
"""Number of separate patches below which a large network that starts from scratch learns them by heart."""
FEW_FIELDS = 4
"""Number of fields up to which a gain can rarely be distinguished from chance."""


def log_expectations(name: str, model: Model, fields: int, pixels: int) -> None:
    """Log what to expect of a model whose data have so many `fields` (or slices), and `pixels` in all."""
    training = model.training
    if model.network.architecture != "native" and not training.minutes:
        _log_published_recipe(name, model, pixels)
        return
    limit = f"{training.minutes:g} minutes" if training.minutes else f"{training.steps} steps"
    if model.volumetric:
        outlook = "on familiar tissue, expect little or no gain"
    elif fields <= FEW_FIELDS:
        outlook = "with so few fields, only a large gain can be shown, and the starting model stays otherwise"
    else:
        outlook = "expect under 1 dB, and no gain where the pretrained model already does well"
    logger.info("%s: its training will take %s; %s", name, limit, outlook)


def _log_published_recipe(name: str, model: Model, pixels: int) -> None:
    patch_pixels = model.patches.size**2
    examples = model.training.steps * model.training.batch
    core_seconds = examples * patch_pixels * rates.TRAINING_COST * rates.PUBLISHED_NETWORK_SECONDS
    logger.info(
        "%s: its %s steps will take about %.2g days on one %s, or %s days on one core",
        name,
        f"{model.training.steps:,}",
        (core_seconds / rates.GPU_SPEEDUP + model.training.steps * rates.GPU_STEP_SECONDS) / SECONDS_PER_DAY,
        rates.GPU_NAME,
        f"{core_seconds / SECONDS_PER_DAY:,.0f}",
    )
    patches = max(pixels // patch_pixels, 1)
    if patches < MIN_PUBLISHED_PATCHES and not model.training.init_from:
        logger.warning(
            "%s: these data are far too few for the published recipe, which would see each of their %d "
            "patches %s times; add more, or leave out `--recipe` to fine-tune the pretrained model",
            name,
            patches,
            f"{examples // patches:,}",
        )
