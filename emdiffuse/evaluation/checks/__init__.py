"""Tests that need no ground truth, and show whether a model helps on the user's own data."""
