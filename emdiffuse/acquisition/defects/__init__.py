"""Finding and repairing odd slices, damage and stripes."""
