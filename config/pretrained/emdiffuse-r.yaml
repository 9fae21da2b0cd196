# The super-resolution model, in stages from its predecessor; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-r.yaml
datasets:
  medulla: {source: raw/medulla_training2_250.tif, images: true, voxel_size: &ten {z: 10, y: 10, x: 10}}
  sharp: {source: raw/gala_sharp.tif, images: true, voxel_size: {z: 30, y: 30, x: 30}}
  hemibrain: {source: raw/hemibrain_montages.tif, images: true, voxel_size: {z: 8, y: 8, x: 8}}
  celegans: {source: raw/celegans.tif, images: true, voxel_size: *ten}
  cortex: {source: raw/cortex.tif, images: true, voxel_size: {z: 30, y: 6, x: 6}}
  hela: {source: raw/hela.tif, images: true, voxel_size: {z: 50, y: 20, x: 20}}
  islet: {source: raw/islet.tif, images: true, voxel_size: {z: 50, y: 5, x: 5}}
  liver: {source: raw/mouse_liver_2x256.tif, images: true, voxel_size: {z: 8, y: 8, x: 8}}
  mouse_brain: {source: raw/slow_brain/clean_0.tif, images: true, voxel_size: {z: 50, y: 3.3, x: 3.3}}

  medulla_pairs:
    degrade: &coarse
      {dataset: medulla, every: 8, bin: 2, blur: [0, 0.7], noise: {electrons: [30, 800], gaussian: [0, 0.06], correlation: [0, 0.3]}}
    alignment: &aligned {method: check, tolerance: 10, least_correlation: 0}
  sharp_pairs: {degrade: {<<: *coarse, dataset: sharp, every: 4}, alignment: *aligned}
  hemibrain_pairs: {degrade: {<<: *coarse, dataset: hemibrain, every: 1}, alignment: *aligned}
  celegans_pairs: {degrade: {<<: *coarse, dataset: celegans, every: 2}, alignment: *aligned}
  cortex_pairs: {degrade: {<<: *coarse, dataset: cortex, every: 1}, alignment: *aligned}
  hela_pairs: {degrade: {<<: *coarse, dataset: hela, every: 1}, alignment: *aligned}
  islet_pairs: {degrade: {<<: *coarse, dataset: islet, every: 1}, alignment: *aligned}
  liver_pairs: {degrade: {<<: *coarse, dataset: liver, every: 1}, alignment: *aligned}
  brain_pairs: {degrade: {<<: *coarse, dataset: mouse_brain, every: 1}, alignment: *aligned}

models:
  r-mean: &stage
    task: emdiffuse-r
    datasets: [medulla_pairs, sharp_pairs, hemibrain_pairs, celegans_pairs, cortex_pairs, hela_pairs, islet_pairs, liver_pairs, brain_pairs]
    examples:
      simulated: {medulla_pairs: 14, sharp_pairs: 8, hemibrain_pairs: 7, celegans_pairs: 8, cortex_pairs: 12, hela_pairs: 6, islet_pairs: 3}
      recorded: {medulla_pairs: 3, hemibrain_pairs: 2, cortex_pairs: 3}
      heavy: {brain_pairs: 32, cortex_pairs: 9, liver_pairs: 5, islet_pairs: 5, medulla_pairs: 4, hela_pairs: 5}
      teacher: emdiffuse-r@4
    patches: {size: 128, overlap: 0.73, limit: 800, validation_datasets: [cortex_pairs]}
    augmentation: {gain: 0.3, inversion: 0.1}
    network: {reverse_process: true}
    training: &training
      init_from: emdiffuse-r@5
      steps: 320
      batch: 5
      mean_share: 1
      loss: even
      optimizer: muon
      learning_rate: 1.2e-4
      warmup: 30
      ema: 0.99
      validate_every: 100000  # it sees only the first step, so it must not choose an early state

  r-steps:
    <<: *stage
    examples:
      heavy: {brain_pairs: 40, cortex_pairs: 25, liver_pairs: 12, islet_pairs: 8, medulla_pairs: 8, hela_pairs: 7}
    training:
      <<: *training
      init_from: r-mean
      steps: 450
      batch: 3
      mean_share: 0.01  # no example, so the mean keeps its weights
      learning_rate: 8.0e-4
      seed: 2

  emdiffuse-r:
    <<: *stage
    examples:
      simulated: {medulla_pairs: 25, cortex_pairs: 16, hela_pairs: 16, liver_pairs: 12, islet_pairs: 8, brain_pairs: 8}
      heavy: {brain_pairs: 10, cortex_pairs: 5}
    training: {init_from: r-steps, steps: 100, batch: 3, mean_share: 1, uncertainty_share: 1}
