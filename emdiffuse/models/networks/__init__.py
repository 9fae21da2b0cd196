"""Build, load, save and compile networks; our own architectures are in `emdiffuse.core.networks`."""
