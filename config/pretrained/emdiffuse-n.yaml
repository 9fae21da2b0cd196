# The denoiser, from scratch; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-n.yaml
datasets:
  # prepare.py has registered the pairs. In the first three, both images are the same clean one.
  tissue: &pairs
    pairs: {folder: raw/tissue}
    voxel_size: {z: 50, y: 20, x: 20}
    alignment: {method: check, tolerance: 10, least_correlation: 0}
  cells: {<<: *pairs, pairs: {folder: raw/cells}, voxel_size: {z: 50, y: 40, x: 40}}
  sections: &fine {<<: *pairs, pairs: {folder: raw/sections}, voxel_size: {z: 50, y: 6, x: 6}}
  brain: {<<: *pairs, pairs: {folder: raw/brain}, voxel_size: {z: 50, y: 3.3, x: 3.3}}
  spheres: {<<: *pairs, pairs: {folder: raw/spheres}, voxel_size: {z: 50, y: 6.7, x: 6.7}}
  scans: {<<: *fine, pairs: {folder: raw/scans}}
  transplanted: {<<: *pairs, pairs: {folder: raw/transplanted}}
  validation: {<<: *fine, pairs: {folder: raw/validation}}

models:
  emdiffuse-n:
    task: emdiffuse-n
    datasets: [tissue, cells, sections, brain, spheres, scans, transplanted, validation]
    examples:
      simulated: {tissue: 27, cells: 29, sections: 12}
      recorded: {brain: 3, spheres: 16, scans: 8, transplanted: 5}
    # this overlap gives an odd stride, so the patches meet the network's grid in every phase
    patches: {size: 64, overlap: 0.7, limit: 40000, validation: 0.75, validation_datasets: [validation]}
    # without transposition, noise stays correlated along the scan lines
    augmentation: {gain: 0.3, inversion: 0.5, transposition: false}
    network: {mean: {channels: 32, multipliers: [1, 2, 4], blocks: 2}}
    training:
      steps: 8400
      uncertainty_share: 0.05
      batch: 16
      mean_share: 0.94  # fifteen examples train the mean network, and one the sampler
      loss: even
      optimizer: muon
      learning_rate: 1.5e-3
      warmup: 200
      weight_decay: 0.2
      ema: 0.997
      validate_every: 500
      patience: null
