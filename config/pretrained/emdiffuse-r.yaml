# The super-resolution model, in three stages from the pretrained one; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-r.yaml
datasets:
  # Training simulates its own scans, so only the validation uses the coarse images of these pairs.
  brain: &pairs
    pairs: {folder: raw/scales/brain}
    voxel_size: {z: 50, y: 6.6, x: 6.6}
    alignment: {method: check, tolerance: 10, least_correlation: 0, equal_brightness: false}
  sections: &fine {<<: *pairs, pairs: {folder: raw/scales/sections}, voxel_size: {z: 50, y: 12, x: 12}}
  organelles: {<<: *fine, pairs: {folder: raw/scales/organelles}}
  neuropil: &coarse {<<: *pairs, pairs: {folder: raw/scales/neuropil}, voxel_size: {z: 50, y: 30, x: 30}}
  membranes: {<<: *coarse, pairs: {folder: raw/scales/membranes}}
  fly: {<<: *coarse, pairs: {folder: raw/scales/fly}}
  cells: {<<: *pairs, pairs: {folder: raw/scales/cells}, voxel_size: {z: 50, y: 60, x: 60}}
  textures: {<<: *coarse, pairs: {folder: raw/scales/textures}}
  validation: {<<: *fine, pairs: {folder: raw/scales/validation}}

models:
  r-mean: &stage
    task: emdiffuse-r
    plugins: [pretraining/plugin.py]
    datasets: [brain, sections, organelles, neuropil, membranes, fly, cells, textures, validation]
    examples:
      simulated: {sections: 9, organelles: 7, neuropil: 22, membranes: 14, fly: 8, cells: 14, textures: 4}
      heavy: {brain: 22, sections: 6, organelles: 10}
    patches: {size: 128, overlap: 0.73, limit: 4500, validation: 0.9, validation_datasets: [validation]}
    augmentation: {gain: 0.3, inversion: 0.1}
    network: {reverse_process: true}
    training: &training
      init_from: emdiffuse-r@7
      steps: 2800
      batch: 4
      mean_share: 1
      loss: even
      optimizer: muon
      learning_rate: 2.5e-4
      warmup: 30
      ema: 0.995
      validate_every: 400

  r-steps:
    <<: *stage
    datasets: [brain, sections, organelles, validation]
    examples:
      heavy: {brain: 45, sections: 25, organelles: 30}
    patches: &fewer {size: 128, overlap: 0.73, limit: 1000, validation: 0.9, validation_datasets: [validation]}
    training:
      <<: *training
      init_from: r-mean
      steps: 1400
      batch: 3
      mean_share: 0.01  # no example, so the mean keeps its weights
      learning_rate: 4.0e-4
      validate_every: 100000  # it sees only the first step, so it must not choose an early state
      seed: 2

  emdiffuse-r:
    <<: *stage
    examples:
      simulated: {sections: 14, organelles: 18, neuropil: 10, membranes: 12, fly: 16, cells: 12}
      heavy: {brain: 12, sections: 6}
    patches: *fewer
    training: {init_from: r-steps, steps: 500, batch: 3, mean_share: 1, uncertainty_share: 1}
