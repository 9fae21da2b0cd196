"""The plan of a restoration: its grids, tiles, memory and provenance, and the stores that it fills."""
