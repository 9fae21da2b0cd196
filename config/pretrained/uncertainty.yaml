# The variance heads and residual samplers of both image models, around their shipped means; see README.md.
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

models:
  emdiffuse-n:
    task: emdiffuse-n
    datasets: [cells, sections, brain, validation]
    examples: {simulated: {cells: 65, sections: 20}, recorded: {brain: 10}}
    patches: {size: 64, overlap: 0.3, limit: 2500, validation: 0.75, validation_datasets: [validation]}
    augmentation: {gain: 0.3, inversion: 0.5, transposition: false}
    training: &training {init_from: emdiffuse-n@6, steps: 800, batch: 5, mean_share: 1, uncertainty_share: 1}
  emdiffuse-r:
    task: emdiffuse-r
    datasets: [cortex_pairs, axons_pairs, hela_pairs, islet_pairs, liver_pairs, fibroblast_pairs, neuropil_pairs]
    examples:
      simulated:
        {cortex_pairs: 20, axons_pairs: 8, hela_pairs: 17, islet_pairs: 10, liver_pairs: 8, fibroblast_pairs: 7, neuropil_pairs: 15}
      recorded: {cortex_pairs: 6, hela_pairs: 5, neuropil_pairs: 4}
    patches: {size: 64, overlap: 0.3, limit: 2000, validation_datasets: [cortex_pairs, hela_pairs]}
    augmentation: {gain: 0.3, inversion: 0.1}
    training: {<<: *training, init_from: emdiffuse-r@3, steps: 1400}
