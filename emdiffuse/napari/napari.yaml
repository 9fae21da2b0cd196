name: emdiffuse
display_name: emdiffuse
contributions:
  commands:
    - id: emdiffuse.restore
      title: Restore a layer
      python_name: emdiffuse.napari.widget:RestoreWidget
    - id: emdiffuse.read
      title: Open EM images and volumes
      python_name: emdiffuse.napari.reader:get_reader
    - id: emdiffuse.brain
      title: Open a noisy image of simulated tissue
      python_name: emdiffuse.napari.samples:image
    - id: emdiffuse.medulla
      title: Open a volume of simulated tissue
      python_name: emdiffuse.napari.samples:volume
  widgets:
    - command: emdiffuse.restore
      display_name: Restore
  readers:
    - command: emdiffuse.read
      filename_patterns: [
        "*.tif", "*.tiff", "*.btf", "*.tf8", "*.tf2", "*.png", "*.jpg", "*.jpeg", "*.jp2", "*.bmp",
        "*.webp", "*.gif", "*.pgm", "*.mrc", "*.mrcs", "*.rec", "*.st", "*.map", "*.ali", "*.preali",
        "*.ccp4", "*.dm3", "*.dm4", "*.czi", "*.am", "*.dat", "*.nrrd", "*.nhdr", "*.npy", "*.raw", "*.h5",
        "*.hdf5", "*.hdf", "*.ims", "*.emd", "*.emi", "*.ser", "*.nii", "*.zarr", "*.n5", "*.zip", "*.ozx",
        "*.gz", "*.bz2",
      ]
      accepts_directories: true
  sample_data:
    - command: emdiffuse.brain
      key: brain
      display_name: Simulated tissue, a noisy image
    - command: emdiffuse.medulla
      key: medulla
      display_name: Simulated tissue, slices far apart
