#!/bin/sh
# Runs cs-cluster from this clone: ./cs new gems    ./cs up cluster.toml    ./cs status
# The first call installs everything into .venv. This script only finds a Python that can run scripts/installer.
set -eu
home=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
unset PYTHONDONTWRITEBYTECODE
[ ! -x "$home/.venv/bin/python" ] || exec "$home/.venv/bin/python" "$home/scripts/installer" "$0" "$@"
names='python3 python3.15 python'
if [ "${OS-}" = Windows_NT ] && command -v cygpath >/dev/null; then # Git Bash
  home=$(cygpath -m "$home") names="py $names"
fi
for python in "$home/.venv/Scripts/python.exe" "${PYTHON-}" $names; do
  if "$python" -c 'import sys; sys.exit(sys.version_info < (3, 9))' </dev/null >/dev/null 2>&1; then
    exec "$python" "$home/scripts/installer" "$0" "$@"
  fi
done
echo "cs: found no suitable Python; install Python 3.15, or set PYTHON to its path" >&2
exit 1
