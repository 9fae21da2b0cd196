# One stage of the super-resolution model's training on the whole way from the scan to the clean image; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-r-reverse.yaml
datasets:
  medulla: {source: raw/medulla_training2_250.tif, images: true, voxel_size: &ten {z: 10, y: 10, x: 10}}
  gala: {source: raw/gala.tif, images: true, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, images: true, voxel_size: *ten}
  cortex: {source: raw/cortex.tif, images: true, voxel_size: {z: 30, y: 6, x: 6}}
  hela: {source: raw/hela.tif, images: true, voxel_size: {z: 50, y: 20, x: 20}}
  islet: {source: raw/islet.tif, images: true, voxel_size: {z: 50, y: 5, x: 5}}
  liver: {source: raw/mouse_liver_2x256.tif, images: true, voxel_size: {z: 8, y: 8, x: 8}}
  slow_brain: {source: raw/organelles/clean_brain_0.tif, images: true, voxel_size: {z: 50, y: 3.3, x: 3.3}}

  medulla_pairs:
    degrade: &coarse
      {dataset: medulla, every: 8, bin: 2, blur: [0, 0.7], noise: {electrons: [30, 800], gaussian: [0, 0.06], correlation: [0, 0.3]}}
    alignment: &aligned {method: check, tolerance: 10, least_correlation: 0}
  gala_pairs: {degrade: {<<: *coarse, dataset: gala, every: 2}, alignment: *aligned}
  celegans_pairs: {degrade: {<<: *coarse, dataset: celegans, every: 2}, alignment: *aligned}
  cortex_pairs: {degrade: {<<: *coarse, dataset: cortex, every: 1}, alignment: *aligned}
  hela_pairs: {degrade: {<<: *coarse, dataset: hela, every: 1}, alignment: *aligned}
  islet_pairs: {degrade: {<<: *coarse, dataset: islet, every: 1}, alignment: *aligned}
  liver_pairs: {degrade: {<<: *coarse, dataset: liver, every: 1}, alignment: *aligned}
  brain_pairs: {degrade: {<<: *coarse, dataset: slow_brain, every: 1}, alignment: *aligned}

models:
  emdiffuse-r:
    task: emdiffuse-r
    datasets: [medulla_pairs, gala_pairs, celegans_pairs, cortex_pairs, hela_pairs, islet_pairs, liver_pairs, brain_pairs]
    examples:
      simulated: {medulla_pairs: 22, gala_pairs: 14, celegans_pairs: 12, cortex_pairs: 18, hela_pairs: 10, islet_pairs: 4}
      recorded: {medulla_pairs: 10, cortex_pairs: 10}
      heavy: {brain_pairs: 20, cortex_pairs: 12, liver_pairs: 7, islet_pairs: 4, medulla_pairs: 4, hela_pairs: 3}
      teacher: emdiffuse-r@4
    patches: {size: 64, overlap: 0.66, limit: 12000, validation_datasets: [medulla_pairs, cortex_pairs]}
    augmentation: {gain: 0.3, inversion: 0.1}
    network: {reverse_process: true}
    training:
      init_from: pretraining/stages/emdiffuse-r
      seed: 2  # the number of the stage
      steps: 6000
      batch: 16
      mean_share: 0.62  # ten examples train the first step, and six the later ones
      loss: even
      optimizer: muon
      learning_rate: 3.0e-4
      warmup: 30
      ema: 0.998
      validate_every: 100000  # it sees only the first step, so it must not choose an early state
