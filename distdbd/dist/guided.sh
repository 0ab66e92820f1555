#!/usr/bin/env bash
# Builds distdbd with profile-guided optimization, for compile.sh. A first build counts which code
# runs under the benchmarks' workloads, and the compiler arranges the second by these counts.
#   distdbd/dist/guided.sh PROFDATA BUILT TARGET FOLDER CARGO_FLAG...
# PROFDATA is the program llvm-profdata, and TARGET is cargo's --target, or empty. FOLDER has a
# distdbctl, and gets the distdbd.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=distdbd/dist/architectures.bash
source "$(dirname "${BASH_SOURCE[0]}")/architectures.bash"

profdata=$1 built=$2 target=$3 folder=$4 cargo_flags=("${@:5}")
scratch=$(mktemp -d "$built/guided-XXXXXX")
# The sockets of the training need a short path.
run=$(mktemp -d "${TMPDIR:-/tmp}/distdb-training-XXXXXX")

cluster() {
    DISTDB_BIN=$scratch DISTDB_RUN=$run ETCD=0 LAB='' "$checkout/tests/cluster.sh" "$@" >/dev/null
}

ctl() {
    DISTDB_RUNTIME_DIR=$run "$folder/distdbctl" --timeout 30s "$@" >/dev/null
}

# build FLAG FOLDER: only the workspace's crates get the flag, so the dependencies in BUILT are
# reused. Cargo does not see the flag, so each build starts from a copy of BUILT.
build() {
    mkdir "$scratch/target"
    cp -a "$built/release" ${target:+"$built/$target"} "$scratch/target"
    GUIDED_FLAG=$1 RUSTC_WORKSPACE_WRAPPER=$scratch/rustc \
        cargo build --target-dir "$scratch/target" "${cargo_flags[@]}" --bin distdbd
    install -t "$2" "$scratch/target/$target/release/distdbd"
    rm -rf "$scratch/target"
}

bench() {
    ctl --node node1,node2,node3 bench --keep "$@"
}

# The compiler makes code that has never run small rather than fast, so each usual job runs.
train() {
    local name
    for name in $(compgen -e DISTDB_); do unset "$name"; done
    ulimit -n "$(ulimit -Hn)"
    cluster start 3
    bench --op put --clients 1000 --duration 6s
    for name in put get cas range watch; do
        bench --op $name --clients 1 --duration 1s
        bench --op $name --clients 64 --duration 1s
    done
    for name in causal broadcast; do
        ctl --node node1 mode set $name/ $name
        bench --key-prefix $name/ --duration 2s
    done
    for name in {1..100}; do
        ctl --node node1 queue push training "$name"
        ctl --node node2 queue take training -- true
        ctl --node node3 lock training -- true
    done
    # A daemon writes its counts when it exits.
    cluster stop
    cluster start 3
    cluster stop
}

trap 'cluster stop; rm -rf "$scratch" "$run"' EXIT
trap 'exit 130' INT TERM
cd "$checkout"
cat >"$scratch/rustc" <<'SCRIPT'
#!/bin/sh
case " $* " in *' -vV '* | *' --print'*) exec "$@" ;; esac
exec "$@" "$GUIDED_FLAG"
SCRIPT
chmod +x "$scratch/rustc"
cp "$folder/distdbctl" "$scratch"

build "-Cprofile-generate=$scratch/counts" "$scratch"
train
"$profdata" merge --output "$scratch/merged.profdata" "$scratch/counts"
build "-Cprofile-use=$scratch/merged.profdata" "$folder"
