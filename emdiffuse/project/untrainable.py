"""Let the pretrained denoiser take the place of one that would have to learn from single noisy scans."""

from pathlib import Path

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.decision.decision import SHIPPED_DENOISER


def without_untrainable_models(config: Config, run: Path) -> Config:
    """Return a configuration without such models, unless their training has begun in the folder `run`.

    Their restorations name the pretrained model instead, so that no file claims another one.
    """
    starting_models = {model.training.init_from for model in config.models.values()}
    needed = starting_models | {SHIPPED_DENOISER.name}
    untrainable = {
        name
        for name in config.models.keys() - needed
        if config.learns_from_single_scans(name) and not layout.model(run, name).parent.exists()
    }
    if not untrainable:
        return config
    replaced = [_with_pretrained(item, untrainable) for item in config.restorations]
    unique = {item.key: item for item in replaced}
    unique |= {item.key: item for item in config.restorations if untrainable.isdisjoint(item.models)}
    models = {name: model for name, model in config.models.items() if name not in untrainable}
    return config.but(models=models, restorations=tuple(unique.values()))


def _with_pretrained(item: Restoration, untrainable: set[str]) -> Restoration:
    keys = [key for key in ("model", "denoiser") if getattr(item, key) in untrainable]
    return item.but(**dict.fromkeys(keys, SHIPPED_DENOISER.name))
