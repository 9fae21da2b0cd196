"""Re-export `find_images`, which other programs import from here."""

from emdiffuse.readers.ome_images import StoredImage, find_images

__all__ = ["StoredImage", "find_images"]
