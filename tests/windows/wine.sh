#!/usr/bin/env bash
# Run Python for Windows under Wine: `wine.sh ARGUMENTS`. `wine.sh --setup` installs what that needs, once (3 GB).
# The set-up needs micromamba and, to install Wine itself, root on Debian or Ubuntu.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../..
version=$(cat "$root/.python-version")
cache=${XDG_CACHE_HOME:-~/.cache}/emdiffuse/windows-$version

# Wine 8 lacks the C runtime's complex functions (NumPy), so Python's copy of it is used, and OpenMP's NUMA calls (PyTorch).
export WINEPREFIX=$cache/prefix WINEDEBUG=-all WINEDLLOVERRIDES="mscoree,mshtml=;winedbg.exe=d" KMP_AFFINITY=disabled
export LC_ALL=C.UTF-8 # for file names; the code page of the Windows side is 1252
unset DISPLAY WAYLAND_DISPLAY PYTHONDONTWRITEBYTECODE PYTHONUTF8 PYTHONIOENCODING

has() { command -v "$1" >/dev/null; }

# Run a command silently; if it fails, try once more, and then show its output.
quietly() {
  local log=$cache/setup.log
  "$@" >"$log" 2>&1 || "$@" >"$log" 2>&1 || { tail -n 30 "$log" >&2; return 1; }
}

install_wine() {
  apt-get -o DPkg::Lock::Timeout=300 update &&
    DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 install --yes --no-install-recommends \
      wine wine64 binutils-mingw-w64-x86-64
}

install_python() {
  rm -rf "$cache/py"
  micromamba create --yes --prefix "$cache/py" --platform win-64 --override-channels -c conda-forge "python=$version"
}

# Extensions in Rust (pydantic, safetensors) take random numbers from a library that Wine 8 lacks, so the call is forwarded.
create_prefix() {
  wine wineboot --init && wine winecfg -v win10 && wineserver --wait &&
    printf 'LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$cache/forward.def" &&
    x86_64-w64-mingw32-as /dev/null -o "$cache/empty.o" &&
    x86_64-w64-mingw32-ld --shared -e 0 -o "$1" "$cache/empty.o" "$cache/forward.def"
}

for_windows=(--python-platform windows --python-version "$version")

# The locked packages, without large ones that the tests never import. Later versions of Qt need a library (ICU) that Wine 8 lacks.
wanted_packages() {
  printf '%s\n' pytest tensorboard pyqt6==6.8.1 pyqt6-qt6==6.8.2 |
    uv pip compile "$root/pyproject.toml" - --extra formats --extra napari "${for_windows[@]}" \
      --constraints <(grep -Ev '^pyqt6(-qt6)?==' "$root/requirements.lock") \
      --no-emit-package napari-console --no-emit-package pywin32 --quiet --no-header --no-annotate
}

setup() {
  mkdir -p "$cache"
  exec 9>"$cache/lock" && flock 9
  if ! has wine || ! has x86_64-w64-mingw32-ld; then quietly install_wine; fi
  if [ ! -f "$cache/py/python.exe" ]; then
    has micromamba || { echo "micromamba is needed to get Python for Windows: https://mamba.readthedocs.io" >&2; exit 1; }
    quietly install_python
  fi
  local forwarder=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
  [ -f "$forwarder" ] || quietly create_prefix "$forwarder" 9>&-
  mkdir -p "$WINEPREFIX/dosdevices/unc/server/share" # Wine serves it as \\server\share
  wanted_packages >"$cache/wanted.txt"
  if ! cmp --silent "$cache/wanted.txt" "$cache/site/installed.txt"; then
    rm -rf "$cache/site"
    quietly uv pip install --no-deps "${for_windows[@]}" --target "$cache/site" --requirements "$cache/wanted.txt"
    cp "$cache/wanted.txt" "$cache/site/installed.txt"
  fi
}

if [ "${1:-}" = --setup ]; then
  setup
  exit
fi
export WINEDLLOVERRIDES="$WINEDLLOVERRIDES;ucrtbase=n,b" WINEPATH="Z:$cache/py;Z:$cache/py/Library/bin"
export PYTHONPATH="${WINDOWS_PYTHONPATH:+$WINDOWS_PYTHONPATH;}Z:$cache/site;Z:$here/startup"
# Under Wine, Python cannot write to a redirected file, only to a pipe.
wine "$cache/py/python.exe" "$@" </dev/null 2>&1 | cat
