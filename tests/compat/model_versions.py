"""What each numbered version of a shipped model gives, with and without an instrument.

`python tests/compat/model_versions.py` adds the versions that ``model_versions.json`` lacks, and never
changes a recorded one. Versions up to emdiffuse-n@7, emdiffuse-r@4 and vemdiffuse@5 were recorded with commit
8981ede4; where one of them was the default, the entry with an instrument is that of the default.
"""

import json
from pathlib import Path

import numpy as np

import emdiffuse
from emdiffuse.config.shipped import model_folder, version_names
from emdiffuse.models.description import model_provenance

RECORDED = Path(__file__).with_name("model_versions.json")
MODELS = ("emdiffuse-n", "emdiffuse-r", "vemdiffuse")


def cases():
    """Return each version with each instrument."""
    return [
        (version, instrument)
        for name in MODELS
        for version in version_names(name)
        for instrument in (None, "fib-sem")
    ]


def noisy_stack():
    """Return five noisy slices of slowly changing waves."""
    z, y, x = np.mgrid[:5, :48, :48]
    clean = 120 + 40 * np.sin(x / 3 + z / 5) * np.cos(y / 4) + 25 * np.sin((x + 2 * y) / 9 - z / 4)
    return (clean + np.random.default_rng(0).normal(0, 20, clean.shape)).clip(1, 255).astype(np.uint8)


def outcome(version, instrument, named=True):
    """Return the hash of the model, the decided settings, and a sample of the voxels."""
    factor = 3 if version.startswith("vemdiffuse") else 1
    options = {"instrument": instrument, "align": False} if instrument else {}
    restored = emdiffuse.restore(
        noisy_stack(), *[version] * named, voxel_size=(10 * factor, 10, 10), **options
    )
    voxels = np.asarray(restored).ravel()
    return {
        "model": model_provenance(model_folder(version)).hash,
        "sampler": restored.decision.sampler.model_dump(mode="json", exclude_defaults=True),
        "voxels": voxels[np.linspace(0, voxels.size - 1, 41, dtype=int)].tolist(),
    }


def key(version, instrument):
    return f"{version} {instrument or 'alone'}"


def record(outcome=outcome):
    recorded = json.loads(RECORDED.read_text()) if RECORDED.exists() else {}
    recorded |= {key(*case): outcome(*case) for case in cases() if key(*case) not in recorded}
    lines = [f" {json.dumps(name)}: {json.dumps(entry)}" for name, entry in sorted(recorded.items())]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record()
