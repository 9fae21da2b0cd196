"""The core method: diffusion, networks and tiles, which depend only on NumPy and PyTorch.

``examples/minimal.py`` trains a model and fills the gaps of a volume with nothing else. The rest of emdiffuse
feeds this core from files, runs it on large and difficult data, and measures the result.

Read it in this order:

1. `batch`: the input of a network, and the plain estimate (such as linear interpolation) that it improves.
2. `schedules`, `objectives` and `samplers`: diffusion, as pure functions.
3. `process` and `flow`: how our networks are trained, and how they restore.
4. `networks.native`, which is built from `networks.layers`; denoisers add `networks.mean`.
5. `uncertainty` and `networks.uncertainty`: the variance of the mean's error, and grain around the mean.
6. `reverse` and `networks.reverse`: the iterative steps from a scan to a sharpened image or a sample.
7. `slice_grid` and `tiles`: where the slices of a result lie, and how it is cut into tiles and blended.

`published` and `networks.unet` are the process and the network of Lu et al. (Nature Communications 2024), and
`networks.joint` is that network in 3-D.
`boxes`, `devices` and `errors` are small helpers.

Conventions
-----------
* Variance preserving: ``x = alpha * x0 + sigma * eps`` with ``alpha ** 2 = gamma`` and
  ``sigma ** 2 = 1 - gamma``; ``eps`` is standard normal, and images are scaled to [-1, 1].
* A *level* is given by its gamma: 0 is pure noise, 1 is data. Levels are a float64 array in the order in
  which a sampler visits them, from noise to data: gamma increases.
* A *denoiser* is ``denoise(x, gamma) -> x0_hat`` with `x` and `x0_hat` of shape (N, C, ...) and `gamma` a
  float64 tensor of shape (N,); the condition is bound in its closure.
"""
