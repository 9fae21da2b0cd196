"""Give a model the later steps of another one, as the start of their training.

    python -m pretraining.later_steps experiments/r-mean/best emdiffuse-r experiments/r-start

The later steps of a reverse process are corrections to the kernels of the mean, so training the mean spoils
them, and they take hours to learn again. This fits new corrections, which lead back to the other model's
kernels as closely as their rank allows.
"""

import argparse
from pathlib import Path

import torch
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.mean import stored_kernel
from emdiffuse.core.networks.reverse import LowRankAdapter, ReverseNetwork
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.networks.weights import save_model


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("model", type=model_folder, help="The model whose mean is kept.")
    parser.add_argument("donor", type=model_folder, help="The model whose later steps are taken.")
    parser.add_argument("output", type=Path, help="The folder of the new model.")
    options = parser.parse_args()
    network = load_network(options.model)
    donor = load_network(options.donor)
    if not (isinstance(network, ReverseNetwork) and isinstance(donor, ReverseNetwork)):
        parser.error("both models need a reverse process")
    take_later_steps(network, donor)
    description = read_description(options.model).but(sources=training_sources(options.model))
    save_model(options.output, network, description)


@torch.no_grad()
def take_later_steps(network: ReverseNetwork, donor: ReverseNetwork) -> None:
    """Replace the later steps of a network; its mean does not change."""
    network.timing.load_state_dict(donor.timing.state_dict())
    for (layer, adapter), donor_layer in zip(network.adapter_of.items(), donor.adapter_of, strict=True):
        assert isinstance(adapter, LowRankAdapter)
        fit_adapter(adapter, donor.adapted_kernel(donor_layer) - stored_kernel(layer))


def fit_adapter(adapter: LowRankAdapter, correction: Tensor) -> None:
    """Set an adapter to the largest singular components of a correction."""
    rank = len(adapter.filters)
    left, values, right = torch.linalg.svd(correction.flatten(1), full_matrices=False)
    adapter.mixture.copy_(left[:, :rank].reshape_as(adapter.mixture))
    adapter.filters.copy_((values[:rank, None] * right[:rank]).reshape_as(adapter.filters))


if __name__ == "__main__":
    main()
