"""Finding image pairs in folders, and reading them."""
