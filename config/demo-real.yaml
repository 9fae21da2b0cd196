# All four tasks on real data (`make demo-real`, see resources/README.md). No model has seen the ground truth against which
# it is evaluated.
#   * A FIB-SEM volume of the Drosophila medulla is thinned to every 6th slice. The pretrained model restores it, and so does a
#     copy that is fine-tuned on the thinned volume itself.
#   * Slices of the same volume are denoised after adding noise, and super-resolved after halving their resolution.
#   * A fast scan of mouse brain is denoised with diffusion samples, which give an uncertainty map and calibrated intervals,
#     and by a copy of the denoiser that is fine-tuned on one real pair.
# `emdiffuse schema` explains every key.
datasets:
  medulla:
    source: resources/demo/medulla_far.tif
    voxel_size: {z: 10, y: 10, x: 10, unit: nanometer}
  medulla_60nm:
    keep_every: {dataset: medulla, factor: 6}
  medulla_noisy:
    degrade: {dataset: medulla, noise: {electrons: 40, gaussian: 0.06}}
    images: true
  medulla_coarse:
    degrade: {dataset: medulla, bin: 2, noise: {electrons: 80, gaussian: 0.03}}
    images: true

  brain_pair:
    pairs: resources/demo/brain
    voxel_size: {z: 50, y: 3.3, x: 3.3, unit: nanometer}
  brain_noisy: &fields
    source: resources/demo/brain_fields/test_noisy.tif
    images: true
    voxel_size: {z: 50, y: 3.3, x: 3.3, unit: nanometer}
  brain_clean: {<<: *fields, source: resources/demo/brain_fields/test_clean.tif}
  brain_held_noisy: {<<: *fields, source: resources/demo/brain_fields/held_noisy.tif}
  brain_held_clean: {<<: *fields, source: resources/demo/brain_fields/held_clean.tif}

models:
  vemdiffuse-tuned: {task: vemdiffuse-a, datasets: [medulla_60nm], factor: 6, patches: {limit: 1500}, training: {steps: 150}}
  emdiffuse-n-tuned: {task: emdiffuse-n, datasets: [brain_pair], training: {steps: 150}}

restorations:
  # `even` gives measured and generated slices the same texture; without it, rows of dots show along z
  - {dataset: medulla_60nm, model: vemdiffuse, sampler: {even: true}}
  - {dataset: medulla_60nm, model: vemdiffuse-tuned, sampler: {even: true}}
  - {dataset: medulla_noisy, model: emdiffuse-n}
  - {dataset: medulla_coarse, model: emdiffuse-r}
  # the spread of the samples is the uncertainty; other fields, which have ground truth, calibrate it to intervals
  - dataset: brain_noisy
    truth: brain_clean
    model: emdiffuse-n
    sampler: &samples {samples: 4, smooth_uncertainty: true}
    tiling: &small {tile: 160, halo: 16, blend: 16}
    calibration: {dataset: brain_held_noisy, block: 32}
  - {dataset: brain_noisy, truth: brain_clean, model: emdiffuse-n-tuned}
  - {dataset: brain_held_noisy, truth: brain_held_clean, model: emdiffuse-n, sampler: *samples, tiling: *small}

title: Four tasks on real fly medulla and mouse brain
