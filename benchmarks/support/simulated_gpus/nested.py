"""The arguments and results of operations: nested tuples, lists and dictionaries.

PyTorch's own `pytree` handles any container, and so would take most of the time of a simulated operation.
"""

from collections.abc import Callable
from typing import Any


def tree_leaves(tree: Any) -> list[Any]:
    """Return all values that are no containers."""
    if type(tree) is dict:
        tree = list(tree.values())
    if type(tree) in (tuple, list):
        return [leaf for branch in tree for leaf in tree_leaves(branch)]
    return [tree]


def tree_map_only(kind: type, change: Callable[[Any], Any], tree: Any) -> Any:
    """Return a copy in which all values of one kind are changed."""
    if type(tree) is dict:
        return {key: tree_map_only(kind, change, branch) for key, branch in tree.items()}
    if type(tree) in (tuple, list):
        return type(tree)([tree_map_only(kind, change, branch) for branch in tree])
    return change(tree) if isinstance(tree, kind) else tree
