"""Run a command, and stall for ever at the first call of a network after a part of the result is stored."""

import time
from pathlib import Path

import torch

from emdiffuse.cli import main
from emdiffuse.enhance import one_file


def stall_if_resumable(module, inputs):
    if type(module).__module__.startswith("emdiffuse"):
        chunks = (path for path in Path().glob(".*.restoring/**/c/**/0") if path.is_file())
        if any("input" not in str(chunk) for chunk in chunks):
            print("stalled", flush=True)
            time.sleep(3600)


if __name__ == "__main__":
    one_file.MAX_PIXELS_IN_MEMORY = 0  # so that even a small image is stored
    torch.nn.modules.module.register_module_forward_pre_hook(stall_if_resumable)
    main()
