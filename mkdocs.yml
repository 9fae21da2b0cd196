# The documentation: `mkdocs serve` shows it, `mkdocs build --strict` builds it and fails on a broken link.
site_name: emdiffuse
site_description: Restoration of electron-microscopy images and volumes with diffusion models
docs_dir: docs
site_dir: build/site
theme:
  name: material
  font: false  # nothing is fetched from elsewhere
  features: [navigation.sections, navigation.top, content.code.copy, search.suggest]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: indigo}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo}
plugins: [search]
hooks: [docs/hooks.py]
exclude_docs: |
  *.py
validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
markdown_extensions:
  - admonition
  - attr_list
  - md_in_html
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences
nav:
  - Home: index.md
  - Install: how-to/install.md
  - Questions and problems: explanation/questions.md
  - Tutorials:
      - Fill the gaps of a volume: tutorials/first-volume.md
      - Denoise or enlarge an image: tutorials/first-image.md
      - From Python: tutorials/python.md
      - Serve the groups of a facility: tutorials/facility.md
      - Train the four models: tutorials/training.md
      - Train and restore on a cluster: tutorials/cluster.md
  - How to:
      - Judge a result: how-to/check.md
      - Changing a project: how-to/changing-a-project.md
      - Adjust a run to your cluster: how-to/slurm.md
      - Many datasets and large volumes: how-to/large-data.md
      - Choose the steps for a volume: how-to/steps.md
      - Denoise stacks and frames: how-to/noisy-volumes.md
      - Misaligned, damaged and striped data: how-to/artefacts.md
      - Plug in a network or a loss: how-to/plug-ins.md
      - View volumes: how-to/viewing.md
      - Use the workflow in your own Snakefile: how-to/snakemake.md
      - Conda and containers: how-to/containers.md
  - Explanation:
      - The method: explanation/method.md
      - The rules of the workflow: explanation/pipeline.md
      - Diffusion samples and uncertainty: explanation/uncertainty.md
      - Coming from EMDiffuse: explanation/coming-from-emdiffuse.md
  - Reference:
      - Configuration: reference/configuration.md
      - Commands: reference/commands.md
      - Formats: reference/formats.md
      - Training data and trained models: reference/training.md
      - Files and guarantees: reference/files.md
      - Python: reference/api.md
      - The pretrained models: reference/models.md
  - Benchmarks:
      - Overview: benchmarks/README.md
      - Isotropic reconstruction: benchmarks/isotropic.md
      - Denoising and super-resolution: benchmarks/denoising.md
      - Uncertainty: benchmarks/uncertainty.md
      - Training: benchmarks/training.md
      - Registration and alignment: benchmarks/alignment.md
      - Artefacts: benchmarks/artefacts.md
      - Segmentation: benchmarks/segmentation.md
      - Speed: benchmarks/speed.md
  - Development:
      - Contributing: contributing.md
      - Changelog: changelog.md
