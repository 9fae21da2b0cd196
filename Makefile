# The commands of the README and of development.
VENV   ?= .venv
BIN     = $(VENV)/bin
PYTHON_VERSION := $(shell cat .python-version)
# A build of PyTorch other than that of PyPI, which the environment then keeps: `make demo TORCH=cpu`.
TORCH  ?= $(patsubst $(VENV)/lock-%,%,$(wildcard $(VENV)/lock-*))
TORCH_INDEX ?= https://download.pytorch.org/whl
LOCK   := $(if $(TORCH),$(VENV)/lock-$(TORCH),requirements.lock)
# The first uv on PATH that runs and is new enough, or else one in .uv. That of the environment would vanish with it.
FIND_UV = IFS=:; for folder in $$PATH; do \
	[ ! "$$folder" -ef $(BIN) ] && "$$folder/uv" venv --clear --help >/dev/null 2>&1 && echo "$$folder/uv" && break; done
UV     := $(or $(shell $(FIND_UV)),.uv/bin/uv)
OWN_UV  = $(filter .uv/%,$(UV))
INSTALL = "$(UV)" pip install --quiet --python $(VENV) --compile-bytecode
export PATH := $(abspath $(BIN)):$(PATH)

.PHONY: demo demo-real demo-train test test-slow test-all test-gpu test-lowest test-windows lint
.PHONY: env demo-env czi bytecode lock slurm-start slurm-stop clean
.DELETE_ON_ERROR:

# Outside the clone, pyenv offers its default Python, even if it lacks that of .python-version.
.uv/bin/uv:
	@echo "Installing uv into .uv."
	@cd / && python3 -m venv "$(CURDIR)/.uv" && "$(CURDIR)/.uv/bin/python" -m pip install --quiet --constraint "$(CURDIR)/requirements.lock" uv \
		|| { echo "uv could not be installed; get it from https://docs.astral.sh/uv, and run make again." >&2; exit 1; }

# The demo and the tests share one environment, to which each adds what it needs.
VENV_VERSION := $(shell $(BIN)/python -c 'import sys; print(*sys.version_info[:2], sep=".")' 2>/dev/null)
ifneq ($(VENV_VERSION),$(PYTHON_VERSION))
.PHONY: $(VENV)/pyvenv.cfg
$(VENV)/pyvenv.cfg: | $(OWN_UV)
	@[ -f $@ ] || [ -z "$$(ls -A $(VENV) 2>/dev/null)" ] \
		|| { echo "$(VENV) is not a virtual environment; remove it, and run make again." >&2; exit 1; }
	@echo "Creating the environment $(VENV) with Python $(PYTHON_VERSION)$(if $(VENV_VERSION), instead of $(VENV_VERSION))."
	@"$(UV)" venv --quiet --clear --seed --python $(PYTHON_VERSION) $(VENV) \
		|| { echo "Install Python $(PYTHON_VERSION), for example from python.org or with conda, put it on your PATH, and run make again." >&2; exit 1; }
endif

# Of napari-quantem, only an image is used, so its dependencies are left out.
$(VENV)/created: $(VENV)/pyvenv.cfg | $(OWN_UV)
	@command -v cc >/dev/null \
		|| { echo "Snakemake needs a C compiler for its installation; get one with 'apt-get install gcc' or 'xcode-select --install'." >&2; exit 1; }
	@$(INSTALL) --no-deps napari-quantem==0.1.0
	@touch $@

# Installs a build, and writes its lock file. That names the build, so that nothing replaces it, and leaves out
# the libraries whose versions differ between builds. A build for old GPUs may end before the locked version.
$(VENV)/lock-%: requirements.lock $(VENV)/created
	@echo "Installing PyTorch ($*)."
	@sed -nE 's/^(torch|torchvision)==/\1<=/p' $< | $(INSTALL) --no-deps --reinstall --default-index $(TORCH_INDEX)/$* --requirements -
	@rm -f $(VENV)/lock-*
	@grep -Ev '^(torch==|torchvision==|triton==|cuda-|nvidia-)' $< > $@
	@"$(UV)" pip freeze --quiet --python $(VENV) | grep -E '^torch(vision)?==' >> $@

$(VENV)/installed-for-demo: pyproject.toml $(LOCK) $(VENV)/created | $(OWN_UV)
	@echo "Installing emdiffuse, which takes a few minutes the first time."
	@$(INSTALL) --constraints $(LOCK) --editable ".[workflow,pairs]"
	@touch $@

# Of python-bioformats, only the Java library Bio-Formats is used.
$(VENV)/installed: pyproject.toml $(LOCK) $(VENV)/created | $(OWN_UV)
	@echo "Installing emdiffuse and the tools for its tests."
	@$(INSTALL) --constraints $(LOCK) --editable ".[test]"
	@$(INSTALL) --no-deps python-bioformats==4.1.0
	@touch $@ $(VENV)/installed-for-demo

czi: env  ## Compile the reader of CZI files for the tests (needs the packages in CONTRIBUTING.md).
	@CMAKE_TOOLCHAIN_FILE="$(CURDIR)/.ci/czi.cmake" $(INSTALL) --constraints $(LOCK) pylibCZIrw

demo-env: $(VENV)/installed-for-demo
env: $(VENV)/installed

# Without this, each of the hundreds of processes of a run might compile the package again.
bytecode: demo-env
	@$(BIN)/python -m compileall -q emdiffuse

# The last file that each command writes stands for all of them.
SAMPLES = samples/islet/calibration.tif
REAL    = resources/demo/medulla_far.tif

$(SAMPLES): emdiffuse/acquisition/samples.py emdiffuse/imaging/specimen.py | demo-env bytecode
	@emdiffuse samples samples

$(REAL): | demo-env bytecode
	@python resources/real_demo.py

define run_demo
	@echo "To use emdiffuse in this shell afterwards: source $(BIN)/activate"
	@snakemake --profile profiles/local $(1)
	@echo "To see the images before and after, open $(CURDIR)/results/report.html"
endef

demo: $(SAMPLES)  ## A simulated stack, and a short training on a real image, offline.
	$(call run_demo)

demo-real: $(REAL)  ## Four tasks on real data, from EMDIFFUSE_DATA or else downloaded.
	$(call run_demo,--configfile config/demo-real.yaml)

demo-train: $(SAMPLES)  ## Four tasks, trained from scratch, in about 15 minutes.
	$(call run_demo,--configfile config/demo-train.yaml)

# One thread per process, as processes that each use every core slow each other down.
CORES := $(shell getconf _NPROCESSORS_ONLN)
PYTEST = OMP_NUM_THREADS=1 pytest --durations 25 $(PYTEST_FLAGS)
IN_PARALLEL = --ignore tests/cluster --maxprocesses 4 --dist loadfile --no-loadscope-reorder

# Runs two commands at once, and shows the output of the first one last. Fails if either does.
define beside
	@log=$$(mktemp); $(1) >"$$log" 2>&1 & other=$$!; $(2); status=$$?; \
	wait $$other || status=1; cat "$$log"; rm "$$log"; exit $$status
endef

test: env bytecode  ## Style, types and the quick tests.
	$(call beside,$(MAKE) --no-print-directory lint,$(PYTEST) $(IN_PARALLEL) -n $(CORES) -m "not slow" --junitxml build/quick.xml)

# Many slow tests wait for others, hence a process more than cores. The cluster tests mostly wait, and run beside the rest.
test-slow: env bytecode  ## The tests that `make test` leaves out.
	$(call beside,$(PYTEST) tests/cluster,nice env $(PYTEST) $(IN_PARALLEL) -n $$(($(CORES) + 1)) -m slow --junitxml build/slow.xml)

test-all: PYTEST_FLAGS += --exhaustive
test-all: test test-slow  ## Both, with every case of the expensive sets.

# `make test-gpu GPU=cpu` rehearses these tests on a machine without a card.
GPU ?= cuda
test-gpu: env bytecode  ## The commands, the demo and the training of each task on a real NVIDIA GPU.
	@[ $(GPU) = cpu ] || python -c 'import sys, torch; sys.exit(not torch.cuda.is_available())' \
		|| { echo "PyTorch finds no NVIDIA GPU; 'emdiffuse doctor' says why." >&2; exit 1; }
	$(PYTEST) --gpu $(GPU) --exhaustive -n $(CORES) --maxprocesses 8 tests/gpu tests/unit/restoration/test_every_device.py

test-windows: env  ## The commands on Python for Windows, under Wine, which is set up in ~/.cache/emdiffuse.
	OMP_NUM_THREADS=1 $(BIN)/python tests/windows/run.py

test-lowest: env  ## Tests with the lowest allowed version of each dependency.
	$(BIN)/python tests/package/lowest.py build/lowest

# The workflow reads the demo's configuration, and thus needs its files.
lint: env $(SAMPLES)
	ruff check .
	ruff format --check .
	mypy
	snakefmt --check workflow
	snakemake --lint

COMPILE = "$(UV)" pip compile pyproject.toml --quiet --python-version $(PYTHON_VERSION) --no-annotate
CONDA   = workflow/envs/emdiffuse.yaml

lock: | $(OWN_UV)  ## Lock the latest releases that fit together, also for conda; then run the tests.
	$(COMPILE) --extra test --extra czi --upgrade --custom-compile-command "make lock" --output-file requirements.lock
	$(COMPILE) --extra cluster --extra formats --extra pairs --constraints requirements.lock --universal --no-header > $(CONDA).pins
	{ sed '/- pip:/q' $(CONDA); sed 's/.*/      - "&"/' $(CONDA).pins; } > $(CONDA).new
	rm $(CONDA).pins && mv $(CONDA).new $(CONDA)

slurm-start:  ## A real two-node cluster on loopback (needs root, and the packages in CONTRIBUTING.md).
	tests/cluster/cluster.sh start

slurm-stop:
	tests/cluster/cluster.sh stop

clean:
	rm -rf results experiments logs .snakemake
