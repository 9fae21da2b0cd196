"""The raw data of a project, and which stores can be made again from them."""
