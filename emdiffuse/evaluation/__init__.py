"""Evaluation of restored data against ground truth, in comparison with classical methods."""
