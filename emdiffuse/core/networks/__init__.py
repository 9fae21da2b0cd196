"""The networks: the native (emdiffuse's own) one, the one for the mean of images, and the published U-Net."""
