# The volume model, from scratch; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/vemdiffuse.yaml
datasets:
  medulla_1: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  medulla_2: {source: raw/medulla_training2_250.tif, voxel_size: *ten}
  hemibrain: {source: raw/hemibrain.tif, voxel_size: {z: 8, y: 8, x: 8}}
  fibroblast: {source: raw/fibroblast.tif, voxel_size: {z: 5, y: 5, x: 5}}
  # isotropic as measured; their voxel sizes are not documented
  gala: {source: raw/gala.tif, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, voxel_size: *ten}

models:
  vemdiffuse:
    task: vemdiffuse-i
    plugins: [pretraining/plugin.py]
    datasets: [medulla_1, medulla_2, hemibrain, gala, celegans, fibroblast]
    factor: [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    thickness: [0, 1]
    examples:
      simulated: {medulla_1: 32, medulla_2: 26, hemibrain: 14, gala: 14, celegans: 9, fibroblast: 5}
    # the patches only validate, and set the scale of the network's output
    patches: {size: 64, overlap: 0, limit: 1500, validation: 0.2, validation_datasets: [medulla_2]}
    network: {multipliers: [1, 2], detail_channels: 32}
    augmentation: {gain: 0.3, disturbances: true}
    training:
      steps: 10500
      uncertainty_share: 0.05
      batch: 8
      mean_share: 0.875  # one example trains the sampler
      optimizer: muon
      learning_rate: 1.5e-3
      warmup: 200
      weight_decay: 0.05
      ema: 0.997
      validate_every: 500
      patience: null
