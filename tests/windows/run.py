"""Install this checkout's wheel under Wine, run the tests there, and compare their results with Linux.

Arguments are passed to pytest.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

import exchange

sys.path.insert(0, str(Path(__file__).parents[1] / "package"))
from building import build_wheel

HERE = Path(__file__).resolve().parent
SECONDS = 3000
"""Time after which the tests count as hanging; in CI they share the machine with all others."""


def install(folder):
    """Build the wheel, unpack it, and return its folder."""
    with zipfile.ZipFile(build_wheel(folder)) as wheel:
        wheel.extractall(folder / "site")
    return folder / "site"


def main():
    subprocess.run([HERE / "wine.sh", "--setup"], check=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        exchange.write_inputs(folder / "linux")
        shutil.copytree(folder / "linux", folder / "windows")
        exchange.compute(folder / "linux")
        variables = {"WINDOWS_PYTHONPATH": f"Z:{install(folder)}", "EMDIFFUSE_EXCHANGE": f"Z:{folder}"}
        variables |= {"EMDIFFUSE_SHARE": r"\\server\share"}
        variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "OMP_NUM_THREADS": "1"}
        pytest = [HERE / "wine.sh", "-m", "pytest", "--verbose", "--durations=5", *sys.argv[1:]]
        if subprocess.run(
            ["timeout", str(SECONDS), *pytest], env=os.environ | variables, cwd=HERE
        ).returncode:
            sys.exit(1)
        if not sys.argv[1:] or (folder / "windows/clean.tif").exists():  # arguments may select other tests
            unequal = exchange.compare(folder / "linux", folder / "windows")
            print(f"Linux reads the {len(exchange.COMMANDS)} results of Windows; {unequal} voxels differ.")


if __name__ == "__main__":
    main()
