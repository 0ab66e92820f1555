#!/usr/bin/env bash
# Checks the Python programs of `make services` with Ruff, and the JavaScript with ESLint. It installs
# both into the user's cache, and only warns if it can't. `make verify` runs it.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"

ESLINT_VERSION=9.39.1
eslint_prefix=${XDG_CACHE_HOME:-$HOME/.cache}/distdb/services/eslint-$ESLINT_VERSION
eslint=$eslint_prefix/node_modules/.bin/eslint

install_eslint() {
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$eslint_prefix" \
        "eslint@$ESLINT_VERSION" </dev/null
}

if python_programs=$(./install.sh requirements-lint.txt); then
    # The rules ANN require type annotations.
    "$python_programs/ruff" check --quiet --no-cache --isolated --extend-select ANN programs
else
    echo 'warning: Ruff is missing; the Python programs were not checked' >&2
fi

if [ -x "$eslint" ] || install_eslint; then
    NODE_PATH=$eslint_prefix/node_modules "$eslint" .
else
    echo 'warning: ESLint is missing; the JavaScript programs were not checked' >&2
fi
