# EMDiffuse-n as published: denoising, from pairs of a fast and a slow scan.
# Insert your own data and voxel sizes; `sampler: {steps: 8}` restores much faster.
# `emdiffuse init --task emdiffuse-n --recipe published` writes such a file for your data, with an evaluation.
# docs/explanation/coming-from-emdiffuse.md lists what differs from the authors' code.
datasets:
  pairs:
    pairs: {folder: raw/pairs}
    voxel_size: {z: 50, y: 4, x: 4, unit: nanometer}
  scans:
    source: raw/scans.tif
    images: true
    voxel_size: {z: 50, y: 4, x: 4, unit: nanometer}

models:
  published:
    task: emdiffuse-n
    datasets: [pairs]
    recipe: published

restorations:
  - dataset: scans
    model: published
    sampler: {name: ddpm, steps: 1000, samples: 2}
    tiling: {tile: 256, halo: 32, blend: 32}
