# The demo, on the files that `emdiffuse samples` writes; `make demo` runs both.
# For your own data, start from config/volumes.yaml or config/pairs.yaml.
title: Diffusion models on a simulated stack and a real islet
decide: true
export: tiff

datasets:
  # A volume needs only its files and its instrument. Three slices of this one have to be aligned, and one is out of
  # focus, which the report shows.
  block: {source: samples/block, instrument: sbf-sem, voxel_size: {z: 40, y: 10, x: 10}}

  # The rest is optional. The block was cut from this isotropic volume, against which its result is scored.
  block_truth: {source: samples/fib_other.tif, odd_slices: keep}

  # This detector leaves streaky noise, which the pretrained denoiser does not know. RAFT registers one pair of a fast and a
  # slow scan to train on. Other fields of the islet get the same noise, or half the resolution, to test on.
  islet_pair:
    pairs: {folder: samples/islet/pairs}
    voxel_size: {z: 50, y: 5, x: 5}
    alignment: {equal_brightness: true}  # a denoiser must not learn a difference in brightness between the scans
  islet: {source: samples/islet/test.tif, images: true}
  islet_noisy:
    degrade: {dataset: islet, noise: {gaussian: 0.12, correlation: 0.8}}
    images: true
  islet_coarse:
    degrade: {dataset: islet, bin: 2, noise: {electrons: 80, gaussian: 0.03}}
    images: true

models:
  streak_denoiser:
    task: emdiffuse-n
    datasets: [islet_pair]
    patches: {size: 48, validation: 0.3}
    augmentation: {transposition: false}  # the streaks run along the rows
    network: {reverse_process: true}
    training:
      init_from: emdiffuse-n
      steps: 100
      batch: 4
      optimizer: muon
      learning_rate: 1.0e-3
      warmup: 20
      ema: 0.99
      mean_share: 0.75  # the rest of each batch trains with the diffusion loss
      uncertainty_share: 0.1
      validate_every: 100

restorations:
  # Two workers restore the volume, as many would on a cluster.
  - {dataset: block, truth: block_truth}
  # The report says whether the training helped, and shows a diffusion sample beside the mean.
  - {dataset: islet_noisy, model: streak_denoiser, sampler: {uncertainty: true}}
  - {dataset: islet_noisy, model: emdiffuse-n}
  - {dataset: islet_coarse, model: emdiffuse-r}
