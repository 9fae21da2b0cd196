# emdiffuse with the whole pipeline, in the versions of requirements.lock.
#   docker build --tag emdiffuse .                                  for CPUs
#   docker build --tag emdiffuse:cuda --build-arg VARIANT=cuda .    for NVIDIA GPUs
#   docker run --rm --volume "$PWD:/data" emdiffuse enhance scan.tif clean.tif
ARG PYTHON=3.14-slim-trixie
FROM python:${PYTHON}

ARG VARIANT=cpu

SHELL ["/bin/bash", "-euo", "pipefail", "-c"]
WORKDIR /opt/emdiffuse

# Torch first, since it changes least: its own index has CPU builds, PyPI those with CUDA.
# That index may lack the pinned versions of other packages, so they come from PyPI in the next step.
COPY requirements.lock ./
RUN case "${VARIANT}" in \
      cpu) origin=(--no-deps --index-url https://download.pytorch.org/whl/cpu) ;; \
      cuda) origin=() ;; \
      *) echo "VARIANT is cpu or cuda, not ${VARIANT}" >&2; exit 1 ;; \
    esac; \
    pip install --no-cache-dir --constraint requirements.lock "${origin[@]}" torch torchvision

COPY pyproject.toml setup.py README.md LICENSE MANIFEST.in ./
COPY emdiffuse emdiffuse
COPY workflow workflow
COPY profiles profiles
# Snakemake needs immutables, which has no wheel for this Python.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install --yes --no-install-recommends gcc libc6-dev \
 && pip install --no-cache-dir --constraint requirements.lock ".[cluster,formats]" \
 && apt-get purge --yes --auto-remove gcc libc6-dev \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 1000 --create-home microscopist

USER 1000
WORKDIR /data
ENTRYPOINT ["emdiffuse"]
CMD ["--help"]
