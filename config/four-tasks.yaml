# All four tasks, on the files that `emdiffuse samples` writes:
#   snakemake --profile profiles/local --configfile config/four-tasks.yaml
#   * Simulated tissue is cut into thick, noisy and imperfect slices. The pretrained model makes it isotropic, and so does a
#     copy that is fine-tuned on those slices alone. That only shows how: even ten times as many steps gain nothing here.
#   * A real SEM image of a pancreatic islet is super-resolved after halving its resolution, and denoised after adding streaky
#     noise, which the pretrained denoiser does not know. It is fine-tuned on a pair that RAFT registers, and its uncertainty
#     is calibrated to intervals.
# No model has seen the ground truth against which it is evaluated. `emdiffuse schema` explains every key.
# For your own data, start from config/volumes.yaml or config/pairs.yaml.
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
  islet_pair: {pairs: samples/islet/pairs}

models:
  vemdiffuse-adapted:
    task: vemdiffuse-a
    datasets: [specimen_60nm]
    factor: 6
    thickness: 1
    patches: {overlap: 0.75, limit: 1200}
    augmentation: {disturbances: {noise: 0.05, correlation: 0.3, flicker: 0.01, contrast: 0.02, warp: 0.15}}
    training: {steps: 47, uncertainty_share: 0.15, validate_every: 40}
  emdiffuse-n-islet:
    task: emdiffuse-n
    datasets: [islet_pair]
    patches: {validation: 0.3}
    training: {steps: 100, mean_share: 1, uncertainty_share: 0.15, validate_every: 85}

# With `uncertainty`, a model predicts its own error, and the report also shows one of its diffusion samples.
restorations:
  - {dataset: specimen_60nm, model: vemdiffuse, sampler: &map {uncertainty: true}}
  - {dataset: specimen_60nm, model: vemdiffuse-adapted, sampler: *map}
  # other fields, which have ground truth, calibrate the map to intervals
  - {dataset: islet_noisy, model: emdiffuse-n-islet, sampler: *map, calibration: {dataset: islet_held_noisy, block: 32}}
  - {dataset: islet_noisy, model: emdiffuse-n}  # the report compares a trained model with the pretrained one
  - {dataset: islet_coarse, model: emdiffuse-r, sampler: *map}
  - {dataset: islet_held_noisy, model: emdiffuse-n-islet, sampler: *map}
  - {dataset: islet_held_noisy, model: emdiffuse-n}

title: Four tasks on simulated tissue and a real islet
