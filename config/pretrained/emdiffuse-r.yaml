# The super-resolution model, from scratch; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-r.yaml
datasets:
  medulla_1: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  medulla_2: {source: raw/medulla_training2_250.tif, voxel_size: *ten}
  hemibrain: {source: raw/hemibrain.tif, voxel_size: {z: 8, y: 8, x: 8}}
  gala: {source: raw/gala.tif, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, voxel_size: *ten}
  liver: {source: raw/mouse_liver_2x256.tif, images: true, voxel_size: {z: 8, y: 8, x: 8}}
  cortex: {source: raw/cortex.tif, images: true, voxel_size: {z: 30, y: 6, x: 6}}
  axons: {source: raw/axon_sem_rat7_1024.tif, images: true, voxel_size: {z: 130, y: 130, x: 130}}
  hela: {source: raw/hela.tif, images: true, voxel_size: {z: 50, y: 20, x: 20}}
  islet: {source: raw/islet.tif, images: true, voxel_size: {z: 50, y: 5, x: 5}}

  # Pairs whose input is blurred, binned and noisy like a coarse scan. Both images come from the same slice, so they need
  # no registration.
  medulla_1_pairs:
    degrade: &coarse
      {dataset: medulla_1, every: 6, bin: 2, blur: [0, 0.7], noise: {electrons: [30, 800], gaussian: [0, 0.06], correlation: [0, 0.3]}}
    alignment: &aligned {method: check, tolerance: 10, least_correlation: 0}
  medulla_2_pairs: {degrade: {<<: *coarse, dataset: medulla_2}, alignment: *aligned}
  hemibrain_pairs: {degrade: {<<: *coarse, dataset: hemibrain, every: 2}, alignment: *aligned}
  gala_pairs: {degrade: {<<: *coarse, dataset: gala, every: 1}, alignment: *aligned}
  celegans_pairs: {degrade: {<<: *coarse, dataset: celegans, every: 1}, alignment: *aligned}
  liver_pairs: {degrade: {<<: *coarse, dataset: liver, every: 1}, alignment: *aligned}
  cortex_pairs: {degrade: {<<: *coarse, dataset: cortex, every: 1}, alignment: *aligned}
  axons_pairs: {degrade: {<<: *coarse, dataset: axons, every: 1}, alignment: *aligned}
  hela_pairs: {degrade: {<<: *coarse, dataset: hela, every: 1}, alignment: *aligned}
  islet_pairs: {degrade: {<<: *coarse, dataset: islet, every: 1}, alignment: *aligned}

models:
  emdiffuse-r:
    task: emdiffuse-r
    datasets:
      - medulla_1_pairs
      - medulla_2_pairs
      - hemibrain_pairs
      - gala_pairs
      - celegans_pairs
      - liver_pairs
      - cortex_pairs
      - axons_pairs
      - hela_pairs
      - islet_pairs
    examples:
      simulated:
        medulla_1_pairs: 11
        medulla_2_pairs: 11
        hemibrain_pairs: 8
        gala_pairs: 10
        celegans_pairs: 10
        liver_pairs: 3
        cortex_pairs: 16
        axons_pairs: 4
        hela_pairs: 8
        islet_pairs: 4
      recorded: {medulla_1_pairs: 4, medulla_2_pairs: 4, cortex_pairs: 7}
    # this overlap gives a stride of 22, so the patches meet the network's grid in every phase
    patches: {size: 64, overlap: 0.66, limit: 30000, validation_datasets: [medulla_2_pairs, cortex_pairs]}
    augmentation: {gain: 0.3, inversion: 0.1}
    network: {mean: {channels: 32, multipliers: [1, 2, 4], blocks: 2}}
    training:
      steps: 12600
      uncertainty_share: 0.05
      batch: 12
      mean_share: 0.83  # ten examples train the mean network, and two the sampler
      loss: even
      optimizer: muon
      learning_rate: 1.5e-3
      warmup: 200
      weight_decay: 0.2
      ema: 0.997
      validate_every: 500
      patience: null
