# The variance head of the volume model; see README.md.
#   snakemake --profile profiles/local --configfile config/pretrained/uncertainty.yaml
datasets:
  medulla_1: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  medulla_2: {source: raw/medulla_training2_250.tif, voxel_size: *ten}
  hemibrain: {source: raw/hemibrain.tif, voxel_size: {z: 8, y: 8, x: 8}}
  gala: {source: raw/gala.tif, voxel_size: *ten}
  celegans: {source: raw/celegans.tif, voxel_size: *ten}
  hela: {source: raw/hela_swept.tif, voxel_size: {z: 30, y: 30, x: 30}}
  stained: {source: raw/stained.tif, voxel_size: {z: 5, y: 5, x: 5}, auto_correct: false}
  # Without tissue whose slices share almost nothing, the head takes such tissue for noise.
  medulla_sharp: {source: raw/medulla_sharp.tif, voxel_size: {z: 60, y: 60, x: 60}, auto_correct: false}
  gala_sharp: {source: raw/gala_sharp.tif, voxel_size: {z: 30, y: 30, x: 30}, auto_correct: false}
  hemibrain_sharp: {source: raw/hemibrain_sharp.tif, voxel_size: {z: 32, y: 32, x: 32}, auto_correct: false}

models:
  vemdiffuse:
    task: vemdiffuse-i
    plugins: [pretraining/plugin.py]
    datasets: [medulla_1, medulla_2, hemibrain, gala, celegans, hela, stained, medulla_sharp, gala_sharp, hemibrain_sharp]
    factor: [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    thickness: [0, 1]
    examples:
      simulated:
        {medulla_1: 18, medulla_2: 12, hemibrain: 10, gala: 10, celegans: 8, hela: 5, stained: 12, medulla_sharp: 12, gala_sharp: 14, hemibrain_sharp: 11}
    patches: {size: 64, overlap: 0, limit: 600, validation: 0.2, validation_datasets: [medulla_2]}
    augmentation: {gain: 0.3, disturbances: true, denoiser: emdiffuse-n@10}
    training: {init_from: stages/vemdiffuse, steps: 300, batch: 8, mean_share: 0.875, uncertainty_share: 1, seed: 7}
