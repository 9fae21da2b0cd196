"""The statistics, ranges and brightness of slices."""
