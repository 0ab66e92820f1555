#!/usr/bin/env bash
# Checks that programs which use a released `common` still work with this tree's.
#   library.sh program          compiles and runs each release's program
#   library.sh api COMMIT...    compares the public items with those of these commits
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"

# It must read the toolchain's rustdoc JSON; this one does for Rust 1.95.
SEMVER_CHECKS_VERSION=0.49.0

# What the contract allows: added variants, added fields (the program guards the structs that callers
# build), and old names that stay as hidden aliases.
ALLOWED_LINTS='enum_variant_added|constructible_struct_adds_(private_)?field'
ALLOWED_LINTS+='|enum_(struct|tuple)_variant_field_added|[a-z_]*_now_doc_hidden'

# A field of the package in a tree whose library is `common`.
of_common() {
    cargo metadata --no-deps --format-version 1 --manifest-path "$1/Cargo.toml" |
        jq -er --arg field "$2" '.packages[] | select(any(.targets[]; .name == "common"))[$field]'
}

# Runs cargo in a package of a user of the `common` in TREE, with that tree's versions of all crates.
#   cargo_as_user TREE MAIN ARGUMENT...
cargo_as_user() {
    local tree=$1 main=$2 package=$cache/user name manifest
    name=$(of_common "$tree" name)
    manifest=$(of_common "$tree" manifest_path)
    mkdir -p "$package"
    cp "$tree/Cargo.lock" "$package"
    cat >"$package/Cargo.toml" <<END
[workspace]

[package]
name = "user"
edition = "2024"

[[bin]]
name = "user"
path = "$main"

[dependencies]
common = { package = "$name", path = "${manifest%/*}" }
serde_json = "1"
END
    (cd "$package" && CARGO_TARGET_DIR=$cache/build cargo "${CHEAP[@]}" "${@:3}")
}

program() {
    local main
    for main in "$compat"/releases/*/program/main.rs; do
        # Cargo may take another release's program for this one, if its files are not newer.
        rm -rf "$cache"/build/debug/.fingerprint/user-*
        cargo_as_user "$root" "$main" run --quiet
    done
}

# Writes the rustdoc JSON of the `common` in a tree to a file. cargo-semver-checks would build it
# with the newest versions of all dependencies, and compile these once for each side.
describe() {
    local json=$cache/build/doc/common.json
    rm -f "$json"
    RUSTC_BOOTSTRAP=1 cargo_as_user "$1" main.rs rustdoc --quiet --lib --package "$(of_common "$1" name)" -- \
        -Z unstable-options --output-format json --document-private-items --document-hidden-items \
        --cap-lints allow
    mv "$json" "$2"
}

# Several clones share it, and `cargo clean` leaves it alone: it takes minutes to build.
find_semver_checks() {
    local home=${XDG_CACHE_HOME:-$HOME/.cache}/distdb/cargo-semver-checks-$SEMVER_CHECKS_VERSION
    PATH=$home/bin:$PATH
    [ "$(cargo-semver-checks --version 2>/dev/null)" != "cargo-semver-checks $SEMVER_CHECKS_VERSION" ] ||
        return 0
    echo "installing cargo-semver-checks into $home" >&2
    cargo install --quiet --locked --debug "${CHEAP[@]}" --root "$home" \
        "cargo-semver-checks@$SEMVER_CHECKS_VERSION"
}

# Lints can be turned off only in a manifest, and rustdoc JSON has none. So the report is filtered.
compare() {
    local report=$cache/$1/api.log status=0 failures
    cargo-semver-checks semver-checks --release-type minor --color never \
        --baseline-rustdoc "$cache/$1/common.json" --current-rustdoc "$cache/common.json" >"$report" 2>&1 ||
        status=$?
    awk -v allowed="^($ALLOWED_LINTS):\$" '/^--- / { is_hidden = $3 ~ allowed } !is_hidden' "$report"
    # 100 means that a lint has found something; any other code is a failure of the tool.
    [ $status = 100 ] || return $status
    failures=$(grep '^--- failure ' "$report") || return
    ! grep -qvE " ($ALLOWED_LINTS):" <<<"$failures" || return
    echo 'all findings are allowed: added variants, added fields or hidden aliases'
}

compare_types() {
    local changed
    changed=$(jq --null-input --raw-output --from-file "$compat/signatures.jq" \
        "$cache/$1/common.json" "$cache/common.json") || return
    echo "${changed:-no public function, field or constant has changed its type}"
    [ -z "$changed" ]
}

api() {
    local commit status=0
    for commit; do
        check_out "$commit"
        # The format of the JSON changes with the toolchain.
        if [ "$(rustc --version)" != "$(cat "$cache/$commit/common.rustc" 2>/dev/null)" ]; then
            describe "$cache/$commit/tree" "$cache/$commit/common.json"
            rustc --version >"$cache/$commit/common.rustc"
        fi
    done
    describe "$root" "$cache/common.json"
    find_semver_checks
    for commit; do
        compare "$commit" || status=1
        compare_types "$commit" || status=1
    done
    return $status
}

"$root/.ci/tools" cargo cc jq
case $1 in
    program) program ;;
    api) api "${@:2}" ;;
esac
