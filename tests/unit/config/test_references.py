# ruff: noqa: E501  (a table of mistakes, one a line)
"""Entries of a configuration that do not fit together, each beside a similar one that does."""

import pytest
import yaml

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.runtime.errors import ConfigError

BASE = yaml.safe_load("""
datasets:
  train: {source: a.tif, crop: {z: [0, 10]}, voxel_size: 4}
  test: {source: a.tif, crop: {z: [10, 20]}, voxel_size: 4}
  thin: {keep_every: {dataset: test, factor: 3}}
  thick: {source: b.tif, voxel_size: [24, 4, 4]}
  images: {source: c, images: true}
  degraded: {degrade: {dataset: train}}
  pairs: {pairs: {folder: p}, voxel_size: 4}
  same_pairs: {pairs: {folder: p}, voxel_size: 4}
  other_pairs: {pairs: {folder: q}, voxel_size: 4}
  scans: {pairs: {folder: s, scans: [a, b]}, voxel_size: 4}
models:
  gaps: {task: vemdiffuse-i, datasets: [train], factor: 3, training: {init_from: null}}
  denoiser: {task: emdiffuse-n, datasets: [pairs], training: {init_from: null}}
  given: {task: emdiffuse-n, weights: w}
""")
GAPS = "models: {m: {task: vemdiffuse-i, factor: 3, datasets: [train], %s}}"
DENOISER = "models: {m: {task: emdiffuse-n, %s}}"
RESTORE = "restorations: [{dataset: %s}]"
UNCERTAIN = "thick, model: m, sampler: {uncertainty: true}"


def configuration(text):
    keys = yaml.safe_load(f"{{{text}}}")
    return parse(Config, keys | {section: BASE[section] | keys.get(section, {}) for section in BASE})


@pytest.mark.parametrize(
    ("template", "valid", "invalid", "message"),
    [
        ("models: {m: {task: emdiffuse-r, datasets: [%s]}}", "pairs", "train", "from image pairs, not 'train'"),
        (GAPS % "training: {init_from: gaps}, patches: {sections: [%s]}", "thick", "pairs", "remove 'pairs'"),
        (GAPS % "training: {init_from: gaps}, patches: {sections: [%s]}", "thick", "x", "there is no 'x'"),
        (GAPS % "training: {init_from: %s}, patches: {sections: [thick]}", "gaps", "null", "`training.init_from`"),
        (GAPS % "training: {init_from: gaps}, network: {%s}", "blocks: 3", "channels: 8", "different network"),
        (GAPS % "training: {init_from: %s}", "given", "denoiser", "different network"),
        ("models: {m: {task: emdiffuse-n, datasets: [pairs], training: {init_from: a}}, a: {task: emdiffuse-n, datasets: [pairs], training: {init_from: b}}, b: {task: emdiffuse-n, datasets: [pairs], training: {init_from: %s}}}", "given", "a", "models.m.*'a' would start from itself"),
        (RESTORE, "thick", "x", "0.dataset: there is no 'x'"),
        (RESTORE, "thick, denoiser: emdiffuse-n@2", "thick, denoiser: x", "0.denoiser: there is no 'x'"),
        (RESTORE, "thin, model: linear", "thin", "key is needed, as 'thin' is not a `source`"),
        (RESTORE % "thick, model: gaps, truth: %s", "test", "x", "0.truth: there is no 'x'"),
        (RESTORE % "%s, model: gaps, truth: test", "thick", "degraded", "contains image pairs"),
        (RESTORE % "%s, model: gaps", "thick", "images", "not the images of"),
        (RESTORE % "%s, model: given", "pairs", "scans", "own clean images"),
        (RESTORE % "pairs, model: given%s", "", ", second_scan: images", "own clean images"),
        (RESTORE % "%s, model: denoiser", "other_pairs", "same_pairs", "trained on the pairs"),
        (RESTORE % "thick, model: gaps, denoiser: %s", "given", "gaps", "not an emdiffuse-n model"),
        (RESTORE % "thick, model: gaps, sampler: {uncertainty: true, samples: %s}", 2, 1, "'gaps' needs"),
        (f"{GAPS % 'training: {init_from: null, %s}'}, {RESTORE % UNCERTAIN}", "uncertainty_share: 0.1", "", "'m' needs"),
        (f"{GAPS % 'training: {init_from: gaps}'}, {RESTORE % (UNCERTAIN + ', denoiser: %s')}", "given", "denoiser", "'denoiser' needs"),
        (GAPS % "plugins: [a.py], network: {architecture: mine}" + ", " + RESTORE % "thick, model: m, sampler: {samples: %s}", 1, 2, "plug-in network"),
        (DENOISER % "datasets: [images]" + ", " + RESTORE % "%s, model: m, second_scan: %s", ("images", "thick"), ("thick", "images"), "trained on 'images'"),
        ("datasets: {d: {source: d, voxel_size: 4, %s}}, " + RESTORE % "d, model: gaps", "without: 1", "", "factor z/y is 1"),
        ("datasets: {d: {source: d, voxel_size: 4, %s}}, " + RESTORE % "d, model: gaps", "positions: [0, 9]", "", "factor z/y is 1"),
        ("datasets: {test: {source: ./a.tif, crop: {z: [%s, 20]}}}, " + RESTORE % "thin, model: gaps", 10, 9, "trained on 'test'"),
        ("export: %s, datasets: {thick-gaps: {source: d}}, restorations: [{dataset: thick-gaps}, {dataset: thick, model: gaps}]", "null", "tiff", "two results"),
    ],
)  # fmt: skip
def test_entries_must_fit_together(template, valid, invalid, message):
    configuration(template % valid)
    with pytest.raises(ConfigError, match=message):
        configuration(template % invalid)
