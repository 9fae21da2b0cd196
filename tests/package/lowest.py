"""Run tests with the lowest versions that pyproject.toml allows, those of PyTorch included.

    python tests/package/lowest.py FOLDER [arguments of pytest]

The versions are installed into a new environment in FOLDER. The test tools come from the running environment.
"""

import os
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

from locking import ROOT, asked

EXTRAS = ("cluster", "formats", "bioimageio", "lpips")
SUBJECTS = (
    "cli",
    "readers",
    "enhance/test_enhance.py",
    "evaluation/metrics/test_perceptual.py",
    "models/test_sharing.py",
    "stores/test_volume.py",
    "training/test_run.py",
)


def install(folder: Path) -> None:
    venv.create(folder, symlinks=True)
    options = ["--quiet", "--upgrade", "--python", folder, "--resolution", "lowest-direct"]
    wanted = map(str, asked(EXTRAS).values())
    subprocess.run([sys.executable, "-m", "uv", "pip", "install", *options, *wanted], check=True)
    (site,) = folder.glob("lib/python*/site-packages")
    (site / "fallback.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    folder = Path(sys.argv[1]).absolute()
    install(folder)
    tests = sys.argv[2:] or [f"tests/unit/{subject}" for subject in SUBJECTS]
    environment = os.environ | {"PATH": f"{folder / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    sys.exit(subprocess.call([folder / "bin/python", "-m", "pytest", *tests], cwd=ROOT, env=environment))


if __name__ == "__main__":
    main()
