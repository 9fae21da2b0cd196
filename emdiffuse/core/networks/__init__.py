"""The networks: the native one, the one for the mean of images, and the published U-Net."""
