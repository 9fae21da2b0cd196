# The demo: all four tasks on the files that `emdiffuse samples` writes; `make demo` runs both.
#   * Simulated tissue is cut into thick, noisy and imperfect slices. The shipped model makes it isotropic, and so does a
#     copy that is fine-tuned on those slices alone.
#   * A real SEM image of a pancreatic islet is super-resolved after halving its resolution, and denoised after adding streaky
#     noise, which the shipped denoiser does not know. It is fine-tuned on a pair that RAFT registers, and its diffusion samples
#     give calibrated intervals.
# No model was trained on the regions on which it is evaluated. `emdiffuse schema` explains every key.
# config/demo-real.yaml runs on real volumes and real noise, and config/demo-train.yaml trains from scratch.
datasets:
  specimen:
    source: samples/fib.tif
    crop: {z: [0, 60]}
    voxel_size: {z: 10, y: 10, x: 10, unit: nanometer}
  specimen_60nm:
    keep_every:
      dataset: specimen
      factor: 6
      thickness: 1
      disturbances: {noise: 0.05, correlation: 0.3, flicker: 0.03, contrast: 0.04, warp: 0.25}

  islet: &fields
    source: samples/islet/test.tif
    images: true
    voxel_size: {z: 50, y: 5, x: 5, unit: nanometer}
  islet_coarse:
    degrade: {dataset: islet, bin: 2, noise: {electrons: 200, gaussian: 0.02}}
    images: true
  islet_noisy:
    degrade: {dataset: islet, noise: &fast {gaussian: 0.12, correlation: 0.8}}  # like the pair
    images: true
  islet_held: {<<: *fields, source: samples/islet/calibration.tif}
  islet_held_noisy:
    degrade: {dataset: islet_held, noise: *fast, seed: 1}
    images: true
  islet_pair:
    pairs: {folder: samples/islet/pairs}
    voxel_size: {z: 50, y: 5, x: 5, unit: nanometer}
    alignment: {equal_brightness: true}  # a denoiser must not learn a difference in brightness between the scans

models:
  vemdiffuse: {task: vemdiffuse-i, weights: vemdiffuse}
  emdiffuse-n: {task: emdiffuse-n, weights: emdiffuse-n}
  emdiffuse-r: {task: emdiffuse-r, weights: emdiffuse-r}

  vemdiffuse-adapted:
    task: vemdiffuse-a
    datasets: [specimen_60nm]
    factor: 6
    thickness: 1
    patches: {size: 48, overlap: 0.5}
    training:
      {init_from: vemdiffuse, steps: 16, batch: 4, learning_rate: 1.0e-4, warmup: 4, ema: 0.8, mean_share: 0.75, validate_every: 16}
  emdiffuse-n-islet:
    task: emdiffuse-n
    datasets: [islet_pair]
    patches: {size: 48, validation: 0.3}
    augmentation: {transposition: false}
    training:
      {init_from: emdiffuse-n, steps: 150, batch: 4, optimizer: muon, learning_rate: 1.0e-3, warmup: 20, ema: 0.99, mean_share: 0.75, validate_every: 75}

restorations:
  - {dataset: specimen_60nm, model: vemdiffuse}
  - {dataset: specimen_60nm, model: vemdiffuse-adapted}
  # the spread of the samples is the uncertainty; other fields, which have ground truth, calibrate it to intervals
  - dataset: islet_noisy
    model: emdiffuse-n-islet
    sampler: &samples {samples: 4, steps: 4, smooth_uncertainty: true}
    tiling: &small {tile: 160, halo: 16, blend: 16}
    calibration: {dataset: islet_held_noisy, block: 32}
  - {dataset: islet_noisy, model: emdiffuse-n}  # the report compares a trained model with the shipped one
  - {dataset: islet_coarse, model: emdiffuse-r}
  - {dataset: islet_held_noisy, model: emdiffuse-n-islet, sampler: *samples, tiling: *small}
  - {dataset: islet_held_noisy, model: emdiffuse-n}

title: Four tasks on simulated tissue and a real islet
