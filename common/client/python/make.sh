#!/usr/bin/env bash
# Builds and checks the Python package for the Makefile. It installs its tools below target/python.
#   make.sh wheel             writes the wheel to target/wheels
#   make.sh unpack PROFILE    builds with Cargo's profile dev or release, and prints a PYTHONPATH
#   make.sh test [FILE...]    runs pytest on the dev build, against the programs in DISTDB_BIN
#   make.sh tools NAME        installs requirements/NAME.txt, and prints where its programs are
#   make.sh lint
set -euo pipefail

package=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=${package%/*/*/*}
built=$(cd "$root" && realpath -ms "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR=$built/python PYTHONDONTWRITEBYTECODE=1
cd "$package"

tools() {
    "$root/.ci/tools" python3 venv >&2
    "$root/tests/services/install.sh" "requirements/$1.txt" "$built/python/venvs"
}

# build PROFILE FOLDER
build() {
    local programs
    programs=$(tools wheel)
    "$programs/maturin" build --locked --profile "$1" --interpreter "$programs/python" --out "$2" >&2
}

wheel() {
    "$root/distdbd/licenses.sh" "$built/python" '' "$package/Cargo.toml"
    # maturin takes licence files only from the package's directory.
    trap 'rm -f LICENSE-CRATES' EXIT
    cp "$built/python/licenses.txt" LICENSE-CRATES
    build release "$built/wheels"
}

# The tests import what a user would install, not the sources.
unpack() {
    local folder=$built/python/unpacked-$1
    rm -rf "$folder"
    build "$1" "$folder"
    python3 -m zipfile --extract "$folder"/*.whl "$folder"
    echo "$folder"
}

run_tests() {
    local programs
    programs=$(tools checks)
    PYTHONPATH=$(unpack dev)
    export PYTHONPATH
    # The tests mostly wait.
    exec "$programs/python" -m pytest --quiet --numprocesses 3 -p no:cacheprovider "$@"
}

lint() {
    local programs others=("$root"/tests/{bench,etcd-clients}/*.py)
    programs=$(tools checks)
    "$programs/ruff" format --quiet --no-cache --config pyproject.toml --diff . "${others[@]}"
    "$programs/ruff" check --quiet --no-cache .
    "$programs/ruff" check --quiet --no-cache --config pyproject.toml --ignore ANN,D1 "${others[@]}"
    "$programs/mypy" --cache-dir "$built/python/mypy"
    cargo fmt --check
    PYO3_BUILD_EXTENSION_MODULE=1 cargo clippy --locked -- -D warnings
    cargo deny check licenses bans sources
}

shopt -s inherit_errexit
case ${1:-} in
    wheel | unpack | tools | lint) "$@" ;;
    test) run_tests "${@:2}" ;;
    *) echo 'usage: make.sh wheel | unpack PROFILE | test [FILE...] | tools NAME | lint' >&2 && exit 64 ;;
esac
