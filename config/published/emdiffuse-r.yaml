# EMDiffuse-r as published (Lu et al. 2024, doi 10.1038/s41467-024-49125-z): super-resolution (2x), from registered
# pairs of a coarse and a fine scan. Insert your own data and voxel sizes; `sampler: {steps: 8}` restores much faster.
# The network, the noise schedule, the patch size, the dropout, the blur, the learning rate and the batch (16 per GPU on
# four GPUs) are those of the authors' code (github.com/Luchixiang/EMDiffuse). With less memory, raise
# `training.accumulate`.
#
# These things differ:
# * The authors train until they stop the run, and never lower the learning rate. Here it follows a cosine over
#   a fixed number of steps, and gradients are clipped to a norm of 1.
# * The result is the moving average of the weights with the best validation score; their code samples from the weights
#   themselves.
# * Validation uses a separate region, not random patches.
# * Intensities are scaled by their measured range, not by 255, and examples take all eight flips and rotations, not
#   four.
# * PyTorch's initial weights are used instead of Kaiming's, and a GPU trains in mixed precision.
# * At most 20,000 patches are cut (`patches.limit`), and pairs are aligned by our own registration.
# * The authors start from their trained denoiser; to do so too, name it in `training.init_from`.
# * The coarse image is blurred after it is enlarged, so that the blur is half as wide as the authors'.
datasets:
  pairs:
    pairs: {folder: raw/pairs}
    voxel_size: {z: 50, y: 4, x: 4, unit: nanometer}
  scans:
    source: raw/scans.tif
    images: true
    voxel_size: {z: 50, y: 8, x: 8, unit: nanometer}

models:
  published:
    task: emdiffuse-r
    datasets: [pairs]
    patches: {size: 256, overlap: 0.125}
    augmentation: {blur: 0.5}
    network: {architecture: unet, dropout: 0.2}
    training:
      steps: 1000000
      batch: 64
      learning_rate: 5.0e-5
      ema: 0.9999
      weight_decay: 0
      validate_every: 5000
      patience: null

restorations:
  - dataset: scans
    model: published
    sampler: {name: ddpm, steps: 1000, samples: 2}
    tiling: {tile: 256, halo: 32, blend: 32}
