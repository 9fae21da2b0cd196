"""Run tests with the lowest versions that pyproject.toml allows.

    python tests/package/lowest.py FOLDER [arguments of pytest]

The versions are installed into a new environment in FOLDER. PyTorch, a download of gigabytes, and the test
tools come from the running environment.
"""

import os
import subprocess
import sys
import sysconfig
import tomllib
import venv
from pathlib import Path

ROOT = Path(__file__).parents[2]
EXTRAS = ("workflow", "cluster", "formats", "bioimageio")
SUBJECTS = ("cli", "readers", "enhance/test_enhance.py", "models/test_sharing.py", "stores/test_volume.py")


def install(folder: Path) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    optional = [text for extra in EXTRAS for text in project["optional-dependencies"][extra]]
    wanted = [
        text for text in project["dependencies"] + optional if not text.startswith(("torch", "emdiffuse"))
    ]
    venv.create(folder, with_pip=True)
    python = folder / "bin/python"
    subprocess.run([python, "-m", "pip", "install", "--quiet", "uv"], check=True)
    options = ["--quiet", "--upgrade", "--resolution", "lowest-direct"]
    subprocess.run([python, "-m", "uv", "pip", "install", *options, *wanted], check=True)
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
