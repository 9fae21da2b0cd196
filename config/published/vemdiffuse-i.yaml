# vEMDiffuse-i as published: missing slices, trained on an isotropic volume of similar tissue.
# Insert your own data and voxel sizes; `sampler: {steps: 8}` restores much faster.
# `emdiffuse init --task vemdiffuse-i --recipe published` writes such a file for your data, with an evaluation.
# docs/explanation/coming-from-emdiffuse.md lists what differs from the authors' code.
datasets:
  isotropic:
    source: raw/isotropic.tif
    voxel_size: {z: 8, y: 8, x: 8, unit: nanometer}
  anisotropic:
    source: raw/anisotropic.tif
    voxel_size: {z: 48, y: 8, x: 8, unit: nanometer}

models:
  published:
    task: vemdiffuse-i
    datasets: [isotropic]
    factor: 6
    recipe: published

restorations:
  - dataset: anisotropic
    model: published
    sampler: {name: ddpm, steps: 200}
    tiling: {tile: 256, halo: 32, blend: 32}
