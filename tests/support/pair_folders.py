"""Search a folder for training pairs, as `init` and `adapt` do."""

from emdiffuse.acquisition.pairs.purpose import PairSearch, find_pair_listings


def find_training_pairs(folder, roles=None):
    """Return the first listing of pairs in a folder, or None if it holds volumes or separate images."""
    return next(iter(find_pair_listings(folder, PairSearch(roles))), None)
