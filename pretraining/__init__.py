"""The programs that train the shipped models; see ``config/pretrained/README.md``.

Importing this package registers the code behind the keys `examples` and `augmentation.denoiser`.
"""

from emdiffuse.config.registry import PRETRAINING
from pretraining.examples.cubes import write_cubes
from pretraining.examples.denoised import denoise_some_gaps
from pretraining.examples.mixture import draw_examples

PRETRAINING.register("examples")(draw_examples)
PRETRAINING.register("examples.simulated")(write_cubes)
PRETRAINING.register("augmentation.denoiser")(denoise_some_gaps)
