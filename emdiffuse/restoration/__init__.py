"""Restoration of a volume, with the same result for any number of workers.

`planning.planner` makes a plan, `running.worker` computes its tiles, `output.assembly` blends them into
voxels, and `output.stitch` completes the OME-Zarr volume. The `corrections` adapt these steps to real data.

The folders are layers, each of which imports only earlier ones: `plans`, `inputs`, `corrections`, `output`,
`planning` and `running`.
"""
