# A native network for gaps with twice the channels of `vemdiffuse`, trained from scratch for four hours on a GPU.
# Name your own volumes: more kinds of tissue matter more than the width (see benchmarks/training.md).
# The report compares it with the pretrained model. This recipe has not been run on a GPU.
#   emdiffuse estimate config/wide.yaml
#   snakemake --profile profiles/local --configfile config/wide.yaml
datasets:
  isotropic: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  held_out: {source: raw/held_out/medulla_far.tif, voxel_size: *ten}
  thinned: {keep_every: {dataset: held_out, factor: 6}}

models:
  shipped: {task: vemdiffuse-i, weights: vemdiffuse}
  wide:
    task: vemdiffuse-i
    datasets: [isotropic]
    factor: [4, 6, 8]
    thickness: [0, 1]
    patches: {size: 64, limit: 240000}  # as `init --minutes 240` sets it
    augmentation: {gain: 0.3, disturbances: true}
    network: {channels: 64}
    training:
      init_from: null
      minutes: 240
      batch: 96
      mean_share: 0.75
      uncertainty_share: 0.1
      validate_every: 2000

restorations:
  - {dataset: thinned, model: wide}
  - {dataset: thinned, model: shipped}

title: A wider network beside the pretrained one
