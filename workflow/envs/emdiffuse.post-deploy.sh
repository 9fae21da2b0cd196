#!/bin/sh
# Snakemake runs a copy of this script once, in the new environment of `--sdm conda`.
set -e

# conda's pip skips what it finds on PYTHONPATH or in ~/.local, where jobs do not look. Install that too.
sed -n 's/^      - "\(.*\)"$/\1/p' "${0%.post-deploy.sh}.yaml" | python -I -m pip install --quiet --requirement /dev/stdin

# The environment gets no copy of emdiffuse, which an upgrade would leave behind. Its jobs import the package that
# Snakemake runs with, so projects and versions can share it, and nothing is written into the installation.
cat >"$(python -I -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/emdiffuse.py" <<'END'
"""Import the package in the folder EMDIFFUSE_PACKAGE in place of this module. The workflow sets the variable."""

import os
import sys
from importlib import util

if "EMDIFFUSE_PACKAGE" not in os.environ:
    raise ImportError("to use this environment outside the workflow, set EMDIFFUSE_PACKAGE to the folder of the package")
spec = util.spec_from_file_location("emdiffuse", os.path.join(os.environ["EMDIFFUSE_PACKAGE"], "__init__.py"))
sys.modules["emdiffuse"] = util.module_from_spec(spec)
spec.loader.exec_module(sys.modules["emdiffuse"])
END

# The command is a shell script, since the path of the environment may be too long for a first line with #!.
command=$(dirname "$(command -v python)")/emdiffuse
cat >"$command" <<'END'
#!/bin/sh
exec "$(dirname "$0")/python" -P -s -m emdiffuse.cli "$@"
END
chmod 755 "$command"
