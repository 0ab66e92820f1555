#!/usr/bin/env bash
# Writes two files about the crates that the programs, or the package of MANIFEST, contain:
#   distdbd/licenses.sh FOLDER [TRIPLE [MANIFEST]]    TRIPLE is Rust's target, by default this machine
# crates.txt has their names, versions and licences. licenses.txt has their licence texts and
# notices, from the crates' own files; a text that several crates share appears once.
set -euo pipefail
export LC_ALL=C

mkdir -p "$1"
folder=$(realpath "$1")
triple=${2:-$(rustc --print host-tuple)}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
manifest=(--manifest-path "${3:-Cargo.toml}")
packages=(-p distdbd -p distdbctl -p distdb-etcd -p distdb-dns)
contents='distdbd, distdbctl, distdb-etcd and distdb-dns'
[ -z "${3:-}" ] || packages=() contents='this package'

# Those of the workspace have a path in parentheses.
crates() {
    cargo tree --locked "${manifest[@]}" "${packages[@]}" --edges normal,no-proc-macro \
        --target "$triple" --prefix none --format '{p}: {l}' | sed -E '/^$|\(\//d; s/ \(\*\)$//' | sort -u
}

# Lines of "NAME vVERSION", a tab, and the directory of its source. Building must not need jq.
directories() {
    cargo metadata --locked "${manifest[@]}" --format-version 1 --filter-platform "$triple" |
        grep -oE '\{"name":"[^"]+","version":"[^"]+"|"manifest_path":"[^"]+"' | paste - - |
        awk -F '"' '{ sub(/\/Cargo.toml$/, "", $12); print $4 " v" $8 "\t" $12 }'
}

# At any depth: a crate that bundles C code has its licence beside that code.
license_files() {
    find "$1" -type f -regextype posix-extended -not -name '*.rs' \
        -iregex '.*/((un)?licen[cs]e|copying|copyright|notice|licenses/)[^/]*' | sort
}

listed=$(crates)
located=$(directories)
declare -A directory_of=() users_of=()
texts=()
while IFS=$'\t' read -r crate directory; do
    directory_of[$crate]=$directory
done <<<"$located"

while IFS=: read -r crate _; do
    directory=${directory_of[$crate]}
    mapfile -t files < <(license_files "$directory")
    [ ${#files[@]} -gt 0 ] || { echo "licenses.sh: $crate has no licence file" >&2 && exit 1; }
    while read -r hash file; do
        [ -n "${users_of[$hash]:-}" ] || texts+=("$hash $file")
        users_of[$hash]+="$crate, ${file#"$directory"/}"$'\n'
    done < <(sha256sum "${files[@]}")
done <<<"$listed"

rule=$(printf '=%.0s' {1..78})
{
    echo "The licences and notices of the crates in $contents."
    for text in "${texts[@]}"; do
        printf '\n%s\n%s%s\n\n' "$rule" "${users_of[${text%% *}]}" "$rule"
        cat "${text#* }"
    done
} >"$folder/licenses.txt"
echo "$listed" >"$folder/crates.txt"
