"""A user without privileges, with an installation of this checkout that the user cannot change.

Under root, this is `nobody`, who may be unable to read the checkout and its Python. So the installation
lies in a folder of its own, and shares the Python and the packages of the tests' environment.
"""

import os
import pwd
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml
from helpers import ROOT

from emdiffuse.version import __version__

COMMANDS = {"emdiffuse": "emdiffuse.cli", "snakemake": "snakemake"}
"""The commands of the installation, and the modules that they run."""
PERSONAL_VARIABLES = ("XDG_", "PYTHON", "CONDA", "MAMBA", "TMPDIR", "VIRTUAL_ENV")
"""How the names of the environment variables begin that may lead to folders of whoever runs the tests."""


class OrdinaryUser:
    """A user who can read a `folder` and the `installation` in it, and write only to its part `home`.

    A command runs as this user if it begins with the `prefix`, and has the `environment`.
    """

    def __init__(self, folder: Path) -> None:
        self.account = pwd.getpwuid(os.geteuid())
        self.prefix: list[str] = []
        if os.geteuid() == 0:
            self.account = pwd.getpwnam("nobody")
            identity = [f"--reuid={self.account.pw_uid}", f"--regid={self.account.pw_gid}"]
            self.prefix = ["setpriv", *identity, "--clear-groups"]
        self.folder = folder
        self.installation = folder / "installation"
        self.python_prefix = Path(sys.base_prefix).resolve()
        self.dependencies = Path(yaml.__file__).parents[1]
        self.home = folder / "home"
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith(PERSONAL_VARIABLES)
        }
        self.environment["HOME"] = str(self.home)
        self.environment["USER"] = self.environment["LOGNAME"] = self.account.pw_name
        self.environment["PATH"] = f"{self.installation}/bin:/usr/bin:/bin"

    def attempt(
        self, *command: object, cwd: Path | None = None, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a command as this user, with further environment variables; `stdout` has all that it prints."""
        return subprocess.run(
            [*self.prefix, *map(str, command)],
            cwd=cwd or self.home,
            env=self.environment | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *command: object, cwd: Path | None = None, **variables: str) -> str:
        """Return what a command prints, and fail the test if it fails."""
        done = self.attempt(*command, cwd=cwd, **variables)
        assert done.returncode == 0, done.stdout[-6000:]
        return done.stdout

    def give(self, path: Path) -> None:
        """Make this user the owner of a file, or of a folder with all that is in it."""
        owner = f"{self.account.pw_uid}:{self.account.pw_gid}"
        subprocess.run(["chown", "--recursive", "--no-dereference", owner, path], check=True)

    def set_up(self) -> None:
        """Create the home and the installation."""
        self.folder.chmod(0o755)
        self.home.mkdir()
        self.give(self.home)
        self.python_prefix = self._shared(self.python_prefix, "python")
        self.dependencies = self._shared(self.dependencies, "dependencies")

        base_python = self.python_prefix / f"bin/python{sysconfig.get_python_version()}"
        subprocess.run([base_python, "-m", "venv", "--without-pip", self.installation], check=True)
        (packages,) = self.installation.glob("lib/*/site-packages")
        (packages / "dependencies.pth").write_text(f"{self.dependencies}\n")
        shutil.copytree(ROOT / "emdiffuse", packages / "emdiffuse")
        for name in ("workflow", "profiles"):
            shutil.copytree(ROOT / name, packages / "emdiffuse" / name)
        metadata = packages / f"emdiffuse-{__version__}.dist-info/METADATA"
        metadata.parent.mkdir()
        metadata.write_text(f"Name: emdiffuse\nVersion: {__version__}\n")

        python = self.installation / "bin/python"
        subprocess.run([python, "-m", "compileall", "-q", packages / "emdiffuse"], check=True)
        for name, module in COMMANDS.items():
            python.with_name(name).write_text(f'#!/bin/sh\nexec {python} -P -m {module} "$@"\n')
            python.with_name(name).chmod(0o755)

    def _shared(self, folder: Path, name: str) -> Path:
        """Return a folder if this user can read it, and otherwise a linked or real copy under that name."""
        if self.attempt("test", "-r", folder).returncode == 0:
            return folder
        same_disk = folder.stat().st_dev == self.folder.stat().st_dev
        options = ["--archive", "--link"] if same_disk else ["--archive"]
        subprocess.run(["cp", *options, folder, self.folder / name], check=True)
        return self.folder / name


@contextmanager
def ordinary_user() -> Iterator[OrdinaryUser]:
    """Yield an ordinary user, and remove the user's folder afterwards. pytest's own folders are private."""
    with tempfile.TemporaryDirectory(prefix="emdiffuse-user-", dir="/tmp") as folder:
        user = OrdinaryUser(Path(folder))
        user.set_up()
        yield user
