# One stage of the long training run that made `vemdiffuse@5`; README.md lists the keys of each stage.
#   snakemake --profile profiles/local --configfile config/pretrained/vemdiffuse-long.yaml
datasets:
  medulla_1: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  medulla_2: {source: raw/medulla_training2_250.tif, voxel_size: *ten}
  coarse_1: {source: raw/medulla_1_coarse.tif, voxel_size: &twenty {z: 20, y: 20, x: 20}}
  coarse_2: {source: raw/medulla_2_coarse.tif, voxel_size: *twenty}
  hemibrain: {source: raw/hemibrain.tif, voxel_size: {z: 8, y: 8, x: 8}}
  fibroblast: {source: raw/fibroblast.tif, voxel_size: {z: 5, y: 5, x: 5}}
  hela: {source: raw/hela_swept.tif, voxel_size: {z: 30, y: 30, x: 30}}
  islet: {source: raw/islet_swept.tif, voxel_size: *ten}
  # isotropic as measured; their voxel sizes are not documented
  gala: {source: raw/gala.tif, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, voxel_size: *ten}

models:
  vemdiffuse:
    task: vemdiffuse-i
    datasets: [medulla_1, medulla_2, coarse_1, coarse_2, hemibrain, gala, celegans, fibroblast, hela, islet]
    factor: [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    thickness: [0, 1]
    examples:
      simulated: {medulla_1: 28, medulla_2: 24, coarse_1: 6, coarse_2: 5, hemibrain: 13, gala: 12, celegans: 8, fibroblast: 4, hela: 7, islet: 7}
    # the patches only validate
    patches: {size: 64, overlap: 0, limit: 1500, validation: 0.2, validation_datasets: [medulla_2]}
    augmentation: {gain: 0.3, disturbances: true, denoiser: emdiffuse-n@7}
    training:
      init_from: vemdiffuse@4  # or the stage before
      seed: 2  # another one for each stage, or it would see the same examples again
      steps: 40000
      minutes: 107
      uncertainty_share: 0.04
      batch: 8
      mean_share: 0.875  # one example trains the sampler
      optimizer: muon
      learning_rate: 5e-4
      warmup: 100
      weight_decay: 0.04
      ema: 0.999
      validate_every: 5000
      patience: null
