"""Random weights for networks, since the zeros of a new one would hide a fault."""

import torch


def randomised(module):
    for parameter in module.parameters():
        torch.nn.init.normal_(parameter, std=0.15)
    return module.eval()
