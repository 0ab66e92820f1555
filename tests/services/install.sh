#!/usr/bin/env bash
# Installs the PyPI packages of a requirements file below FOLDER, or else into the user's cache,
# unless they are there, and prints the directory of their programs. It needs no root.
#   tests/services/install.sh tests/services/requirements.txt [FOLDER]
set -euo pipefail

requirements=${1:?usage: install.sh REQUIREMENTS [FOLDER]}
# Several clones share the cache. Other versions of Python or of a package get another directory.
versions=$({ python3 --version && cat "$requirements"; } | sha256sum | cut -c 1-16)
prefix=${2:-${XDG_CACHE_HOME:-$HOME/.cache}/distdb/services}/$versions

mkdir -p "${prefix%/*}"
exec {lock}>"$prefix.lock"
flock "$lock"
if [ ! -e "$prefix/installed" ]; then
    echo "installing $requirements into $prefix" >&2
    python3 -m venv --clear "$prefix" >&2
    "$prefix/bin/python" -m pip install --quiet --disable-pip-version-check --no-deps \
        --requirement "$requirements" >&2 </dev/null
    touch "$prefix/installed"
fi
echo "$prefix/bin"
