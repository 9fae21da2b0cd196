# One stage of the denoiser's training on the whole way from the scan to the clean image; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/emdiffuse-n-reverse.yaml
datasets:
  # prepare.py has registered the pairs. In the first four, both images are the same clean one.
  tissue: &pairs
    pairs: {folder: raw/tissue}
    voxel_size: {z: 50, y: 20, x: 20}
    alignment: {method: check, tolerance: 10, least_correlation: 0}
  cells: {<<: *pairs, pairs: {folder: raw/cells}, voxel_size: {z: 50, y: 40, x: 40}}
  sections: &fine {<<: *pairs, pairs: {folder: raw/sections}, voxel_size: {z: 50, y: 6, x: 6}}
  organelles: {<<: *fine, pairs: {folder: raw/organelles}}
  brain: {<<: *pairs, pairs: {folder: raw/brain}, voxel_size: {z: 50, y: 3.3, x: 3.3}}
  spheres: {<<: *pairs, pairs: {folder: raw/spheres}, voxel_size: {z: 50, y: 6.7, x: 6.7}}
  scans: {<<: *fine, pairs: {folder: raw/scans}}
  transplanted: {<<: *pairs, pairs: {folder: raw/transplanted}}
  validation: {<<: *fine, pairs: {folder: raw/validation}}

models:
  emdiffuse-n:
    task: emdiffuse-n
    datasets: [tissue, cells, sections, organelles, brain, spheres, scans, transplanted, validation]
    examples:
      simulated: {tissue: 30, cells: 27, sections: 12}
      recorded: {brain: 4, spheres: 14, scans: 8, transplanted: 5}
      heavy: {organelles: 17, brain: 9, sections: 12, tissue: 7, cells: 5}
      teacher: emdiffuse-n@8
    patches: {size: 64, overlap: 0.7, limit: 24000, validation: 0.75, validation_datasets: [validation]}
    augmentation: {gain: 0.3, inversion: 0.15, transposition: false}
    network: {reverse_process: true}
    training:
      init_from: pretraining/stages/emdiffuse-n
      seed: 2  # the number of the stage
      steps: 6000
      batch: 16
      mean_share: 0.56  # nine examples train the first step, and seven the later ones
      loss: even
      optimizer: muon
      learning_rate: 4.0e-4
      warmup: 30
      ema: 0.998
      validate_every: 100000  # it sees only the first step, so it must not choose an early state
