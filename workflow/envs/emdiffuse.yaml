# The dependencies of pyproject.toml, including the extras cluster and pairs (a test compares them).
# With conda: conda env create -f workflow/envs/emdiffuse.yaml && conda run -n emdiffuse pip install --no-deps -e .
name: emdiffuse
channels:
  - conda-forge
dependencies:
  - python =3.11  # as in requirements.lock; for the newest Python, some packages have no wheels
  - pip
  - pip:
      - "dask[array]>=2025.2"
      - "filelock>=3.30"
      - "imagecodecs>=2024.9"
      - "jinja2>=3.1"
      - "matplotlib>=3.9"
      - "neuroglancer>=2.40; platform_machine != 'aarch64'"
      - "numpy>=2.0"
      - "opencv-python-headless>=4.10.0.84"
      - "psutil>=6.0"
      - "pydantic>=2.12"
      - "pygments>=2.18"
      - "pywavelets>=1.8"
      - "pyyaml>=6.0"
      - "safetensors>=0.4.5"
      - "scikit-image>=0.24"
      - "scipy>=1.14"
      - "snakemake-executor-plugin-slurm>=2.8"
      - "snakemake>=9.27,<10"
      - "submitit>=1.5.2"
      - "tensorboard>=2.18"
      - "tensorstore>=0.1.72"
      - "tifffile>=2024.9"
      - "torch>=2.9"
      - "torchvision>=0.24"
      - "tqdm>=4.66"
      - "typer>=0.19"
      - "zarr>=3.1.3"
