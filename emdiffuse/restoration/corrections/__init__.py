"""Corrections before and after the network, for noisy, uneven, empty or masked data."""
