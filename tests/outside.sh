#!/usr/bin/env bash
# Uses distdb-client as a program outside this checkout does: as a git dependency on the last
# commit, and from the archives of `cargo package`. Each build of outside/main.rs must have neither
# the server, clap nor TLS among its dependencies, and must survive `kill -9` of the leader.
# DISTDB_BIN is where the binaries are.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export DISTDB_BIN=${DISTDB_BIN:-$root/target/release}
work=$(mktemp -d "${TMPDIR:-/tmp}/distdb-outside-XXXXXX")
# The two builds share their dependencies.
export CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0
export DISTDB_RUN=$work/run

trap '"$root/tests/cluster.sh" stop >/dev/null || true; rm -rf "$work"' EXIT

die() {
    echo "outside.sh: $1" >&2
    exit 1
}

# Builds the program in a new package, whose manifest ends with stdin.
build() {
    local dependencies
    mkdir -p "$work/$1/src"
    cd "$work/$1"
    cp "$root/tests/outside/main.rs" src
    printf '[package]\nname = "%s"\nedition = "2024"\n[profile.dev]\ndebug = false\n' "$1" >Cargo.toml
    cat >>Cargo.toml
    cargo build --quiet
    dependencies=$(cargo tree --quiet --prefix none --edges normal,build | cut -d' ' -f1 | sort -u)
    if grep -E '^(common$|clap|tokio|ring$)|tls|ssl' <<<"$dependencies"; then
        die "$1: the blocking client must not depend on these crates"
    fi
}

# Runs it against three nodes. Its first socket is the leader's, so it has to fail over.
run() {
    local leader
    "$root/tests/cluster.sh" start 3 >/dev/null
    leader=$(DISTDB_RUNTIME_DIR=$DISTDB_RUN "$DISTDB_BIN/distdbctl" --node node1 call status |
        jq -er .result.leader)
    "$CARGO_TARGET_DIR/debug/$1" "$(cat "$DISTDB_RUN/$leader/pid")" \
        "$DISTDB_RUN/$leader/control.sock" "$DISTDB_RUN"/node[123]/control.sock
    "$root/tests/cluster.sh" stop >/dev/null
    rm -rf "$DISTDB_RUN"
    echo "$1: ok"
}

build from-git <<TOML
[dependencies]
distdb-client = { git = "file://$root", rev = "$(git -C "$root" rev-parse HEAD)" }
TOML
run from-git

cd "$root"
cargo package --quiet --no-verify --allow-dirty -p distdb-protocol -p distdb-client
for crate in distdb-protocol distdb-client; do
    mkdir "$work/$crate"
    tar -xzf "$CARGO_TARGET_DIR/package/$crate"-*.crate -C "$work/$crate" --strip-components 1
    for file in README.md LICENSE-MIT LICENSE-APACHE; do
        [ -s "$work/$crate/$file" ] || die "the package $crate lacks $file"
    done
done
build from-package <<TOML
[dependencies]
distdb-client = { path = "../distdb-client" }
[patch.crates-io]
distdb-protocol = { path = "../distdb-protocol" }
TOML
cargo check --quiet --features distdb-client/tokio
run from-package
