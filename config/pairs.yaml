# A template for training a denoiser on image pairs, and restoring other scans with it. Copy it, insert your data, and run:
#   snakemake --profile profiles/local --configfile my.yaml      (or profiles/slurm)
# RAFT registers the pairs, so they need not be aligned. docs/reference/training.md shows how the folders may be laid out.
# For super-resolution, replace emdiffuse-n by emdiffuse-r everywhere. `emdiffuse schema` explains every key.
datasets:
  pairs: {pairs: {folder: raw/pairs, without: [cell_3]}}    # to train on
  test_pairs: {pairs: {folder: raw/pairs, only: [cell_3]}}  # a specimen that is held out, to evaluate on
  scans: {source: raw/scans, images: true}                  # the noisy images to restore

models:
  mine: {task: emdiffuse-n, datasets: [pairs], training: {minutes: 20}}

restorations:
  - {dataset: scans, model: mine}
  - {dataset: test_pairs, model: mine}
  - {dataset: test_pairs, model: emdiffuse-n}  # so that the report says whether training helped

title: My denoiser
