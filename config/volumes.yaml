# A template for restoring volumes with the pretrained models. Copy it, insert your data, and run:
#   snakemake --profile profiles/local --configfile my.yaml      (or profiles/slurm)
# Each volume gets the steps that `emdiffuse enhance` would choose: it is corrected, aligned and denoised as far as it needs,
# and reconstructed to isotropic voxels. `emdiffuse schema` explains every key.
datasets:
  liver:
    source: raw/liver                  # a folder of slices, or one file: TIFF, MRC, DM4, HDF5, Zarr and others
    instrument: sbf-sem                # or fib-sem, or serial-sections
    voxel_size: {z: 60, y: 10, x: 10}  # in nanometres; omit it if the files state it
  cell:
    source: raw/cell.mrc
    instrument: fib-sem

title: My volumes
