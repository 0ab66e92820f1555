#!/usr/bin/env bash
# Checks that programs which use the released libraries still work with this tree's.
#   library.sh program          compiles and runs each release's program, with the daemon in DISTDB_BIN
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

# Of these releases, the hidden items are compared too, except the client's. What a later release
# hides is no part of it. An alias of an older name is compared with the release that had that name.
WITH_HIDDEN_ITEMS=(9460991 ff1e7f8f)

# The libraries that users may depend on, each with the features that show all its items.
declare -A FEATURES=([common]='' [distdb_client]='"tokio"' [distdb_input]='' [distdb_protocol]='')

# Prints a line for each of these that a tree has: its name, its package and its directory.
libraries_of() {
    cargo metadata --no-deps --format-version 1 --manifest-path "$1/Cargo.toml" |
        jq -er '.packages[] | (.targets[].name | select(IN($ARGS.positional[]))) as $library
            | "\($library) \(.name) \(.manifest_path | rtrimstr("/Cargo.toml"))"' --args "${!FEATURES[@]}"
}

# Runs cargo in a package of a user of the libraries in TREE, with that tree's versions of all crates.
#   cargo_as_user TREE MAIN ARGUMENT...
cargo_as_user() {
    local tree=$1 main=$2 package=$cache/user library name path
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
clap = { version = "4", features = ["env"] }
serde_json = "1"
tokio = { version = "1", features = ["macros", "rt"] }
END
    libraries_of "$tree" | while read -r library name path; do
        echo "$library = { package = '$name', path = '$path', features = [${FEATURES[$library]}] }"
    done >>"$package/Cargo.toml"
    (cd "$package" && CARGO_TARGET_DIR=$cache/build cargo "${CHEAP[@]}" "${@:3}")
}

program() {
    local main
    for main in "$compat"/releases/*/program/main.rs; do
        # Cargo may take another release's program for this one, if its files are not newer.
        rm -rf "$cache"/build/debug/.fingerprint/user-*
        cargo_as_user "$root" "$main" build --quiet
        with_node "$cache/build/debug/user"
    done
}

# Runs a program with the socket of a new cluster in DISTDB_SOCKET.
with_node() (
    bin=${DISTDB_BIN:-$built/debug} dir=$(mktemp -d)
    unset "${!DISTDB_@}"
    "$bin/distdbd" --node node1 --bootstrap --listen 127.0.0.1:0 --data-dir "$dir/data" \
        --runtime-dir "$dir/run" --log-level error &
    trap 'kill $!; wait; rm -rf "$dir"' EXIT
    export DISTDB_SOCKET=$dir/run/node1/control.sock
    "$bin/distdbctl" wait synced --timeout 30s >/dev/null
    "$1"
)

# Writes the rustdoc JSON of each library in a tree to a directory. cargo-semver-checks would build
# it with the newest versions of all dependencies, and compile these once for each side.
describe() {
    local tree=$1 to=$2 library name items
    rm -rf "$to"
    mkdir -p "$to"
    libraries_of "$tree" | while read -r library name _; do
        items=(--document-private-items)
        # What the client has hidden in a release is only for distdb's own programs.
        [[ $library == distdb_client && $tree != "$root" ]] || items+=(--document-hidden-items)
        rm -f "$cache/build/doc/$library.json"
        RUSTC_BOOTSTRAP=1 cargo_as_user "$tree" main.rs rustdoc --quiet --lib --package "$name" -- \
            -Z unstable-options --output-format json "${items[@]}" --cap-lints allow
        mv "$cache/build/doc/$library.json" "$to"
    done
    [ ! -e "$to/distdb_protocol.json" ] || inline_protocol "$to"
    rustc --version >"$to/rustc"
}

# Adds the items that the libraries in a directory re-export from distdb-protocol.
inline_protocol() {
    local outer
    for outer in "$1"/*.json; do
        [ "$outer" != "$1/distdb_protocol.json" ] || continue
        jq --null-input --compact-output --from-file "$compat/inline.jq" \
            "$outer" "$1/distdb_protocol.json" >"$outer.new"
        mv "$outer.new" "$outer"
    done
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
    local report=${1%.json}.log status=0 failures
    cargo-semver-checks semver-checks --release-type minor --color never \
        --baseline-rustdoc "$1" --current-rustdoc "$2" >"$report" 2>&1 || status=$?
    awk -v allowed="^($ALLOWED_LINTS):\$" '/^--- / { is_hidden = $3 ~ allowed } !is_hidden' "$report"
    # 100 means that a lint has found something; any other code is a failure of the tool.
    [ $status = 100 ] || return $status
    failures=$(grep '^--- failure ' "$report") || return
    ! grep -qvE " ($ALLOWED_LINTS):" <<<"$failures" || return
    echo 'all findings are allowed: added variants, added fields or hidden aliases'
}

# Runs a jq program that prints what has changed.
compare_by() {
    local changed
    changed=$(jq --null-input --raw-output --from-file "$compat/$1.jq" "$2" "$3") || return
    echo "${changed:-the released $1 are unchanged}"
    [ -z "$changed" ]
}

# Prints the part of a release's library that is promised. cargo-semver-checks selects that itself.
promised_items() {
    if [[ " ${WITH_HIDDEN_ITEMS[*]} " == *" $1 "* ]]; then
        cat "$2"
    else
        jq --compact-output --from-file "$compat/without-hidden.jq" "$2"
    fi
}

api() {
    local commit released promised=$cache/promised.json status=0
    for commit; do
        check_out "$commit"
        # The format of the JSON changes with the toolchain.
        if [ "$(rustc --version)" != "$(cat "$cache/$commit/api/rustc" 2>/dev/null)" ]; then
            describe "$cache/$commit/tree" "$cache/$commit/api"
        fi
    done
    describe "$root" "$cache/api"
    find_semver_checks
    for commit; do
        for released in "$cache/$commit"/api/*.json; do
            echo "--- $(basename "$released" .json) of $commit"
            compare "$released" "$cache/api/${released##*/}" || status=1
            promised_items "$commit" "$released" >"$promised"
            compare_by signatures "$promised" "$cache/api/${released##*/}" || status=1
            compare_by reexports "$promised" "$cache/api/${released##*/}" || status=1
        done
    done
    return $status
}

"$root/.ci/tools" cargo cc jq
case $1 in
    program) program ;;
    api) api "${@:2}" ;;
esac
