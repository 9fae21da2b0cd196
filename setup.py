"""Ship the top-level `workflow` and `profiles` inside the package; all else is in pyproject.toml."""

import shutil

from setuptools import find_namespace_packages, setup
from setuptools.command.build_py import build_py

FOLDERS = {"emdiffuse.workflow": "workflow", "emdiffuse.profiles": "profiles"}


class CleanBuild(build_py):
    """A build that leaves out the files of earlier ones, which setuptools keeps in the clone."""

    def run(self) -> None:
        """Copy the package into an empty folder."""
        shutil.rmtree(f"{self.build_lib}/emdiffuse", ignore_errors=True)
        super().run()


packages = find_namespace_packages(include=["emdiffuse*"])
for package, folder in FOLDERS.items():
    packages += [package, *(f"{package}.{name}" for name in find_namespace_packages(folder))]

setup(packages=packages, package_dir=FOLDERS, cmdclass={"build_py": CleanBuild})
