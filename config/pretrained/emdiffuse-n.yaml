# The denoiser, in three stages from the pretrained one; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-n.yaml
datasets:
  # In these pairs, both images are the same clean one.
  tissue: &pairs
    pairs: {folder: raw/tissue}
    voxel_size: {z: 50, y: 20, x: 20}
    alignment: {method: check, tolerance: 10, least_correlation: 0, equal_brightness: false}
  cells: {<<: *pairs, pairs: {folder: raw/cells}, voxel_size: {z: 50, y: 40, x: 40}}
  sections: &fine {<<: *pairs, pairs: {folder: raw/sections}, voxel_size: {z: 50, y: 6, x: 6}}
  organelles: {<<: *fine, pairs: {folder: raw/organelles}}
  slow_brain: &brain {<<: *pairs, pairs: {folder: raw/slow_brain}, voxel_size: {z: 50, y: 3.3, x: 3.3}}

  # These have a noisy image, and prepare.py has registered them.
  brain: {<<: *brain, pairs: {folder: raw/brain}}
  spheres: {<<: *fine, pairs: {folder: raw/spheres}}
  scans: {<<: *fine, pairs: {folder: raw/scans}}
  coarse: {<<: *pairs, pairs: {folder: raw/coarse}}
  validation: {<<: *fine, pairs: {folder: raw/validation}}

models:
  n-mean: &stage
    task: emdiffuse-n
    plugins: [pretraining/plugin.py]
    datasets: [tissue, cells, coarse, sections, organelles, slow_brain, validation, brain, spheres, scans]
    examples:
      simulated: {tissue: 20, cells: 20, coarse: 8, sections: 3, organelles: 4}
      recorded: {coarse: 6, brain: 1, spheres: 3, scans: 2}
      heavy: {slow_brain: 22, organelles: 4, sections: 4, coarse: 2, tissue: 4, cells: 12}
      teacher: emdiffuse-n@10
    # After training on patches of 64 pixels, the network smooths whole images too much.
    # This overlap gives an odd stride, so the patches meet the network's grid in every phase.
    patches: {size: 128, overlap: 0.74, limit: 3200, validation: 0.75, validation_datasets: [validation]}
    # without transposition, noise stays correlated along the scan lines
    augmentation: {gain: 0.3, inversion: 0.15, transposition: false}
    network: {reverse_process: true}
    training: &training
      init_from: emdiffuse-n@10
      steps: 1400
      batch: 5
      mean_share: 1
      loss: even
      optimizer: muon
      learning_rate: 1.2e-4
      warmup: 20
      ema: 0.99
      validate_every: 100000  # it sees only the first step, so it must not choose an early state

  n-steps:
    <<: *stage
    datasets: [slow_brain, organelles, sections, cells, tissue, validation]
    examples:
      heavy: {slow_brain: 45, organelles: 12, sections: 12, cells: 21, tissue: 10}
    augmentation: {gain: 0.3}
    training:
      <<: *training
      init_from: n-mean
      steps: 5000
      batch: 3
      mean_share: 0.01  # no example, so the mean keeps its weights
      learning_rate: 2.0e-3
      seed: 2

  emdiffuse-n:
    <<: *stage
    datasets: [cells, sections, slow_brain, brain, validation]
    examples:
      simulated: {cells: 55, sections: 18}
      recorded: {brain: 12}
      heavy: {slow_brain: 7, sections: 3, cells: 5}
    training: {init_from: n-steps, steps: 400, batch: 3, mean_share: 1, uncertainty_share: 1}
