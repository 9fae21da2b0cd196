"""Copying raw files into a store: their sizes, checksums and provenance."""
