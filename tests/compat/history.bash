# Builds commits from git history, and keeps their sources and programs below the target directory.
# shellcheck shell=bash disable=SC2034  # The scripts that source this use its variables.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
compat=$root/tests/compat
built=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
cache=$built/compat
# shellcheck source=tests/compat/latest.bash
source "$compat/latest.bash"

# Nothing here is measured or debugged: without optimization, it builds in a third of the time.
CHEAP=(--config profile.dev.debug=0 --config profile.dev.incremental=false
    --config 'profile.dev.package."*".opt-level=0')

# Makes $cache/COMMIT/tree the sources of a commit.
check_out() {
    local commit=$1 tree=$cache/$1/tree
    [ ! -d "$tree" ] || return 0
    if ! git -C "$root" cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "commit $commit is not in this copy of the repository; use a git clone," \
            "and if it is shallow, run: git fetch --unshallow" >&2
        return 1
    fi
    rm -rf "$tree.new"
    mkdir -p "$tree.new"
    git -C "$root" archive "$commit" | tar --extract --no-same-owner --directory "$tree.new"
    mv "$tree.new" "$tree"
}

# Makes $cache/COMMIT/bin the programs of a commit.
build_commit() {
    local commit=$1 place=$cache/$1 programs=(distdbd distdbctl)
    check_out "$commit"
    [ ! -d "$place/bin" ] || return 0
    [ ! -d "$place/tree/distdbd/gateway" ] || programs+=(distdb-etcd)
    [ ! -d "$place/tree/distdbd/dns" ] || programs+=(distdb-dns)
    "$root/.ci/tools" cargo cc
    echo "building $commit" >&2
    # The commits share their compiled dependencies. Cargo tells their own crates apart only by the
    # times of the files.
    find "$place/tree" -name '*.rs' -exec touch {} +
    (cd "$place/tree" && cargo build --quiet --locked "${CHEAP[@]}" \
        --config profile.dev.package.common.opt-level=0 --config profile.dev.package.rustls.opt-level=0 \
        --target-dir "$cache/build" "${programs[@]/#/--package=}")
    install -Dt "$place/bin.new" "${programs[@]/#/$cache/build/debug/}"
    mv "$place/bin.new" "$place/bin"
}
