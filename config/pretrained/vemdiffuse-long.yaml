# One stage of the long training run of the volume model; see README.md.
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
  stained: {source: raw/stained.tif, voxel_size: {z: 5, y: 5, x: 5}, auto_correct: false}
  cortex_nw: {source: raw/serial/nw.tif, voxel_size: &cortex {z: 30, y: 6, x: 6}, slice_thickness: 1}
  cortex_ne: {source: raw/serial/ne.tif, voxel_size: *cortex, slice_thickness: 1}
  # isotropic as measured; their voxel sizes are not documented
  gala: {source: raw/gala.tif, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, voxel_size: *ten}

models:
  vemdiffuse:
    task: vemdiffuse-i
    plugins: [pretraining/plugin.py]
    datasets: [medulla_1, medulla_2, coarse_1, coarse_2, hemibrain, gala, celegans, fibroblast, hela, islet, stained]
    factor: [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    thickness: [0, 1]
    examples:
      simulated:
        {medulla_1: 28, medulla_2: 24, coarse_1: 6, coarse_2: 5, hemibrain: 13, gala: 12, celegans: 8, fibroblast: 4, hela: 7, islet: 7, stained: 56}
    patches:  # they only validate, apart from the sections
      {size: 64, overlap: 0, limit: 600, validation: 0.16, validation_datasets: [medulla_2, stained], sections: [cortex_nw, cortex_ne]}
    augmentation: {gain: 0.3, disturbances: true, denoiser: emdiffuse-n@10}
    training:
      init_from: vemdiffuse@10  # or the stage before
      seed: 5  # another one for each stage, or it would see the same examples again
      steps: 40000
      minutes: 28
      batch: 8
      mean_share: 0.875  # one example trains the sampler
      optimizer: muon
      learning_rate: 3e-4
      warmup: 50
      weight_decay: 0.02
      ema: 0.995
      validate_every: 5000
      patience: null
