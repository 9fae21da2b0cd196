# The variance heads of the shipped models and the residual samplers of those for images; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/uncertainty.yaml
datasets:
  # Pairs of two fast scans are left out, because the noise of their targets would count as error.
  cells: &pairs
    pairs: {folder: raw/cells}
    voxel_size: {z: 50, y: 40, x: 40}
    alignment: &aligned {method: check, tolerance: 10, least_correlation: 0}
  brain: {<<: *pairs, pairs: {folder: raw/brain}, voxel_size: {z: 50, y: 3.3, x: 3.3}}
  sections: {<<: *pairs, pairs: {folder: raw/sections}, voxel_size: {z: 50, y: 6, x: 6}}
  validation: {<<: *pairs, pairs: {folder: raw/validation}, voxel_size: {z: 50, y: 6, x: 6}}

  cortex: {source: raw/cortex.tif, images: true, voxel_size: {z: 30, y: 6, x: 6}}
  axons: {source: raw/axon_sem_rat7_1024.tif, images: true, voxel_size: {z: 130, y: 130, x: 130}}
  hela: {source: raw/hela.tif, images: true, voxel_size: {z: 50, y: 20, x: 20}}
  islet: {source: raw/islet.tif, images: true, voxel_size: {z: 50, y: 5, x: 5}}
  # smooth tissue, without which the head expects fine grain everywhere
  liver: {source: raw/mouse_liver_2x256.tif, images: true, voxel_size: {z: 50, y: 8, x: 8}}
  fibroblast: {source: raw/fibroblast.tif, images: true, voxel_size: {z: 5, y: 5, x: 5}}
  neuropil: {source: raw/medulla_1_coarse.tif, images: true, voxel_size: {z: 20, y: 20, x: 20}}
  cortex_pairs:
    degrade: &coarse
      {dataset: cortex, every: 2, bin: 2, blur: [0, 0.7], noise: {electrons: [30, 800], gaussian: [0, 0.06], correlation: [0, 0.3]}}
    alignment: *aligned
  axons_pairs: {degrade: {<<: *coarse, dataset: axons, every: 1}, alignment: *aligned}
  hela_pairs: {degrade: {<<: *coarse, dataset: hela, every: 1}, alignment: *aligned}
  islet_pairs: {degrade: {<<: *coarse, dataset: islet, every: 1}, alignment: *aligned}
  liver_pairs: {degrade: {<<: *coarse, dataset: liver, every: 1}, alignment: *aligned}
  fibroblast_pairs: {degrade: {<<: *coarse, dataset: fibroblast, every: 3}, alignment: *aligned}
  neuropil_pairs: {degrade: {<<: *coarse, dataset: neuropil, every: 8}, alignment: *aligned}

  medulla_1: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  medulla_2: {source: raw/medulla_training2_250.tif, voxel_size: *ten}
  hemibrain: {source: raw/hemibrain.tif, voxel_size: {z: 8, y: 8, x: 8}}
  gala: {source: raw/gala.tif, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, voxel_size: *ten}
  hela_swept: {source: raw/hela_swept.tif, voxel_size: {z: 30, y: 30, x: 30}}
  # Without tissue whose slices share almost nothing, the head takes such tissue for noise.
  medulla_sharp: {source: raw/medulla_sharp.tif, voxel_size: {z: 60, y: 60, x: 60}, auto_correct: false}
  gala_sharp: {source: raw/gala_sharp.tif, voxel_size: {z: 30, y: 30, x: 30}, auto_correct: false}
  hemibrain_sharp: {source: raw/hemibrain_sharp.tif, voxel_size: {z: 32, y: 32, x: 32}, auto_correct: false}

models:
  emdiffuse-n:
    task: emdiffuse-n
    datasets: [cells, sections, brain, validation]
    examples: {simulated: {cells: 65, sections: 20}, recorded: {brain: 10}}
    patches: {size: 64, overlap: 0.3, limit: 2500, validation: 0.75, validation_datasets: [validation]}
    augmentation: {gain: 0.3, inversion: 0.5, transposition: false}
    training: &training {init_from: stages/fine-tissue, steps: 800, batch: 5, mean_share: 1, uncertainty_share: 1}
  emdiffuse-r:
    task: emdiffuse-r
    datasets: [cortex_pairs, axons_pairs, hela_pairs, islet_pairs, liver_pairs, fibroblast_pairs, neuropil_pairs]
    examples:
      simulated:
        {cortex_pairs: 16, axons_pairs: 7, hela_pairs: 14, islet_pairs: 8, liver_pairs: 8, fibroblast_pairs: 7, neuropil_pairs: 25}
      recorded: {cortex_pairs: 4, hela_pairs: 4, neuropil_pairs: 10}
    # all tissues validate, and so set the scale of the map: cortex alone would make it too high for smooth ones
    patches: {size: 64, overlap: 0.3, limit: 2000}
    augmentation: {gain: 0.3, inversion: 0.1}
    training: {<<: *training, init_from: emdiffuse-r@4, steps: 1600, seed: 1}
  vemdiffuse:
    task: vemdiffuse-i
    datasets: [medulla_1, medulla_2, hemibrain, gala, celegans, hela_swept, medulla_sharp, gala_sharp, hemibrain_sharp]
    factor: [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    thickness: [0, 1]
    examples:
      simulated:
        {medulla_1: 18, medulla_2: 12, hemibrain: 10, gala: 10, celegans: 8, hela_swept: 5, medulla_sharp: 12, gala_sharp: 14, hemibrain_sharp: 11}
    patches: {size: 64, overlap: 0, limit: 1500, validation: 0.2, validation_datasets: [medulla_2]}
    augmentation: {gain: 0.3, disturbances: true, denoiser: emdiffuse-n@7}
    training: {<<: *training, init_from: stages/coarse-grain, steps: 900, batch: 8, mean_share: 0.875, seed: 4}
