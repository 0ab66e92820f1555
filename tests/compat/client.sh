#!/usr/bin/env bash
# The examples of the released distdb-client, as a program outside this checkout has them.
#   client.sh check        builds the recorded ones with this tree's library, and runs them on the
#                          daemon in DISTDB_BIN; it needs no git history
#   client.sh pack TREE    prints an archive of those in the sources of a release
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"

package=$cache/client

# The archive has the example programs, and in docs.md the examples of the README and the reference.
pack() {
    local client
    client=$(dirname "$(grep -rlx --include Cargo.toml 'name = "distdb-client"' "$1")")
    cp -r "$client/examples" "$package"
    # shellcheck disable=SC2016  # The backticks are those of Markdown.
    {
        cat "$client/README.md"
        find "$client/src" -name '*.rs' | LC_ALL=C sort | xargs -d '\n' sed -nE 's|^ *//[/!] ?||p'
    } | sed -n '/^```/,/^```/p' >"$package/docs.md"
    tar --create --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --directory "$package" \
        docs.md examples | gzip -9n
}

check() {
    "$root/.ci/tools" cargo cc
    cd "$package"
    tar --extract --gzip --touch --no-same-owner --file "$recording/client.tar.gz"
    mkdir src
    echo '#![doc = include_str!("../docs.md")]' >src/lib.rs
    # With this tree's versions of all crates.
    cp "$root/Cargo.lock" .
    cat >Cargo.toml <<END
[workspace]

[package]
name = "user"
edition = "2024"

[dependencies]
distdb-client = { path = '$root/common/client', features = ["tokio"] }
tokio = { version = "1", features = ["macros", "rt"] }
END
    cargo build --quiet "${CHEAP[@]}" --target-dir "$cache/build" --examples
    cargo test --quiet "${CHEAP[@]}" --target-dir "$cache/build" --doc
    DISTDB_EXAMPLES=$cache/build/debug/examples bats "$compat/client.bats"
}

rm -rf "$package"
mkdir -p "$package"
case ${1:-} in
    check) check ;;
    pack) pack "$2" ;;
    *) echo 'usage: client.sh check | pack TREE' >&2 && exit 64 ;;
esac
