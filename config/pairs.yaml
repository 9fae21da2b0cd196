# A template for training a denoiser on image pairs, and restoring other scans with it. Copy it, insert your data, and run:
#   snakemake --profile profiles/local --configfile my.yaml      (or profiles/slurm)
# RAFT registers the pairs, so they need not be aligned. config/README.md shows how the folders may be laid out.
# For super-resolution, replace emdiffuse-n by emdiffuse-r everywhere. `emdiffuse schema` explains every key.
datasets:
  pairs:                               # to train on
    pairs: {folder: raw/pairs, without: [cell_3]}
    voxel_size: {z: 50, y: 4, x: 4}    # of the clean images, in nanometres; omit it if the files state it
    alignment: {equal_brightness: true}
  test_pairs:                          # a specimen that is held out, to evaluate on
    pairs: {folder: raw/pairs, only: [cell_3]}
    voxel_size: {z: 50, y: 4, x: 4}
    alignment: {equal_brightness: true}
  scans:                               # the noisy images to restore
    source: raw/scans
    images: true
    voxel_size: {z: 50, y: 4, x: 4}

models:
  mine:
    task: emdiffuse-n
    datasets: [pairs]
    patches: {size: 64}
    network: {reverse_process: true}   # so that `sharpen` and samples restore structure
    training: {init_from: emdiffuse-n, steps: 2000, learning_rate: 1.0e-3, ema: 0.99, mean_share: 0.75, uncertainty_share: 0.1}
  shipped:
    task: emdiffuse-n
    weights: emdiffuse-n

restorations:
  - {dataset: scans, model: mine}
  - {dataset: test_pairs, model: mine}
  - {dataset: test_pairs, model: shipped}  # so that the report says whether training helped

title: My denoiser
