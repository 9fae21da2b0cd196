# The demo, on the files that `emdiffuse samples` writes; `make demo` runs both.
# For your own data, start from config/volumes.yaml or config/pairs.yaml.
title: Diffusion models on a simulated stack and a real islet
export: tiff

datasets:
  # A volume needs only its files and its instrument. Three slices of this one have to be aligned, and one is out of
  # focus, which the report shows.
  block: {source: samples/block, instrument: sbf-sem, voxel_size: {z: 40, y: 10, x: 10}}

  # The rest is optional. The block was cut from this isotropic volume, against which its result is scored.
  block_truth: {source: samples/fib_other.tif, odd_slices: keep}

  # This detector leaves streaky noise, which the pretrained denoiser does not know. RAFT registers one pair of a fast and a
  # slow scan to train on. Other fields of the islet get the same noise, or half the resolution, to test on.
  islet_pair: {pairs: samples/islet/pairs}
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
    patches: {validation: 0.3}
    training: {steps: 100}

restorations:
  # Two workers restore the volume, as many would on a cluster.
  - {dataset: block, truth: block_truth}
  # The report says whether the training helped, and shows a diffusion sample beside the mean.
  - {dataset: islet_noisy, model: streak_denoiser, sampler: {uncertainty: true}}
  - {dataset: islet_noisy, model: emdiffuse-n}
  - {dataset: islet_coarse, model: emdiffuse-r}
