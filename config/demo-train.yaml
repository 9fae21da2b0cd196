# All four tasks trained from scratch, on a small scale (`make demo-train`), on the files that `emdiffuse samples` writes:
# simulated tissue, thinned to every 6th slice and restored by a model trained on an isotropic volume (gap6) and by one
# trained on the thinned volume itself (lateral6); a real islet with added noise, denoised by a model trained on the simulated
# tissue and fine-tuned on one pair (denoise); and slices of the simulated tissue at half the resolution, super-resolved (sharpen).
# `emdiffuse schema` explains every key.
datasets:
  specimen_train:
    source: samples/fib_other.tif
    voxel_size: {z: 10, y: 10, x: 10, unit: nanometer}
  specimen_test:
    source: samples/fib.tif
    voxel_size: {z: 10, y: 10, x: 10, unit: nanometer}
  specimen_test_60nm:
    keep_every: {dataset: specimen_test, factor: 6}

  islet_pairs:
    pairs: {folder: samples/islet/pairs}
    voxel_size: {z: 50, y: 5, x: 5, unit: nanometer}
  islet_test_clean:
    source: samples/islet/test.tif
    images: true
    voxel_size: {z: 50, y: 5, x: 5, unit: nanometer}
  islet_test_noisy:
    degrade: {dataset: islet_test_clean, noise: {gaussian: 0.12, correlation: 0.8}}
    images: true
  islet_held_clean:
    source: samples/islet/calibration.tif
    images: true
    voxel_size: {z: 50, y: 5, x: 5, unit: nanometer}
  islet_held_noisy:
    degrade: {dataset: islet_held_clean, noise: {gaussian: 0.12, correlation: 0.8}, seed: 1}
    images: true

  # pairs of slices with synthetic noise and clean slices; and of noisy slices at half the resolution and clean slices
  specimen_noisy:
    degrade: {dataset: specimen_train, every: 2, noise: {electrons: 20, gaussian: 0.1}}
  specimen_coarse:
    degrade: {dataset: specimen_train, every: 2, bin: 2, noise: {electrons: 80, gaussian: 0.03}}
  specimen_test_coarse:
    degrade: {dataset: specimen_test, bin: 2, noise: {electrons: 80, gaussian: 0.03}}
    images: true

models:
  gap6:
    task: vemdiffuse-i
    datasets: [specimen_train]
    factor: 6
    patches: {size: 64, overlap: 0.5}
    training: &training
      {init_from: null, steps: 1200, minutes: 4, batch: 8, ema: 0.99, warmup: 50, mean_share: 0.75, validate_every: 200}

  lateral6:
    task: vemdiffuse-a
    datasets: [specimen_test_60nm]
    factor: 6
    patches: {size: 64, overlap: 0.75}
    training: {<<: *training, minutes: 1.25}

  denoise_specimen:
    task: emdiffuse-n
    datasets: [specimen_noisy]
    patches: {size: 64, overlap: 0.5}
    training: {<<: *training, minutes: 1.25}

  denoise:
    task: emdiffuse-n
    datasets: [islet_pairs]
    patches: {size: 64, overlap: 0.75}
    training: {<<: *training, minutes: 1.25, init_from: denoise_specimen}

  sharpen:
    task: emdiffuse-r
    datasets: [specimen_coarse]
    patches: {size: 64, overlap: 0.5}
    training: {<<: *training, minutes: 1.25}

  # the report compares each trained model with the pretrained model of its task
  vemdiffuse: {task: vemdiffuse-i, weights: vemdiffuse}
  emdiffuse-n: {task: emdiffuse-n, weights: emdiffuse-n}
  emdiffuse-r: {task: emdiffuse-r, weights: emdiffuse-r}

restorations:
  - dataset: specimen_test_60nm
    model: gap6
    sampler: {even: true}
    # the posterior mean in one network evaluation; {samples: 8} adds the uncertainty, {texture: 1} gives one sharp sample
    tiling: {tile: 128, halo: 16, blend: 16, block: [2, 2, 1]}
  - dataset: specimen_test_60nm
    model: lateral6
    sampler: {even: true}
    tiling: {tile: 128, halo: 16, blend: 16, block: [2, 2, 1]}
  # samples, whose spread gives intervals; islet_held_noisy, which has ground truth, calibrates their width
  - dataset: islet_test_noisy
    truth: islet_test_clean
    model: denoise
    sampler: &samples {samples: 8}
    tiling: {tile: 128, halo: 16, blend: 16, block: [1, 2, 2]}
    calibration: {dataset: islet_held_noisy, block: 32}
  - dataset: specimen_test_coarse
    model: sharpen
    tiling: {tile: 128, halo: 16, blend: 16, block: [4, 2, 2]}
  - dataset: islet_held_noisy
    truth: islet_held_clean
    model: denoise
    sampler: *samples
    tiling: {tile: 128, halo: 16, blend: 16, block: [1, 2, 2]}
  - {dataset: specimen_test_60nm, model: vemdiffuse}
  - {dataset: islet_test_noisy, truth: islet_test_clean, model: emdiffuse-n}
  - {dataset: specimen_test_coarse, model: emdiffuse-r}

title: Four tasks trained from scratch, on simulated tissue and a real islet
