# The 3-D U-Net beside the default network: both are trained from scratch for 400 steps on one isotropic volume, and
# restore another from every 6th slice. The 3-D U-Net restores all slices of a gap together, so it serves only one factor.
# At this size, it gains 0.2 to 0.3 dB over smoothed interpolation; on a GPU, raise `channels`, `batch` and `steps`.
#   python -m pretraining.prepare DATA --volumes
#   snakemake --profile profiles/local --configfile config/unet3d.yaml
datasets:
  medulla: {source: raw/medulla_training1_250.tif, voxel_size: &ten {z: 10, y: 10, x: 10}}
  held_out: {source: raw/held_out/medulla_far.tif, voxel_size: *ten, crop: {z: [0, 43], y: [0, 128], x: [0, 128]}}
  thinned: {keep_every: {dataset: held_out, factor: 6}}

models:
  unet3d:
    <<: &gaps {task: vemdiffuse-i, datasets: [medulla], factor: 6, patches: {size: 32, overlap: 0, limit: 3000}}
    network: {architecture: unet3d, channels: 16, multipliers: [1, 2], blocks: 1}
    training: &training
      {init_from: null, steps: 400, batch: 4, mean_share: 0.75, optimizer: muon, learning_rate: 3.0e-3, warmup: 20, ema: 0.99}
  native:
    <<: *gaps
    training: *training

restorations:
  - {dataset: thinned, model: unet3d}
  - {dataset: thinned, model: native}

title: The 3-D U-Net and the default network, after 400 steps
