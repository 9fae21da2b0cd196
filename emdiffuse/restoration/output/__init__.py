"""The output: blending tiles into voxels, and completing and verifying the restored volume."""
