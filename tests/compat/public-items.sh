#!/usr/bin/env bash
# Compares the public items of the libraries with public-items.txt, or rewrites that file.
#   public-items.sh check|write DOC     DOC is the directory that `cargo doc` has written
#
# It reads the links and anchors of the documentation, which `make verify` builds anyway. Rustdoc
# JSON would need a second, unstable build. The documentation omits `#[doc(hidden)]` items, so a
# second section lists those from the sources.
set -euo pipefail
export LC_ALL=C

LIBRARIES=(common distdb_client distdb_input distdb_protocol)
SOURCES=(common/src distdbctl/client/src common/input/src common/protocol/src)
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
list=$root/tests/compat/public-items.txt

# Follows the links from a crate's first page, because the pages of removed items stay on the disk.
# A record is one tag, with the text after it.
items_of() {
    awk -v crate="$1" '
        function attribute(name) {
            if (!match($0, " " name "=\"[^\"]*")) return ""
            return substr($0, RSTART + length(name) + 3, RLENGTH - length(name) - 3)
        }
        function member(path, anchor,    part, count) {
            sub(/-[0-9]+$/, "", anchor)
            count = split(anchor, part, ".")
            if (!(part[1] in KINDS) || count % 2) return
            if (count == 2) print path "::" part[2], KINDS[part[1]]
            else print path "::" part[2] "::" part[4], "field"
        }
        function page(file, path, kind,    folder, link, part, is_own, is_entry, has_heading) {
            folder = file
            sub(/[^\/]*$/, "", folder)
            while ((getline <file) > 0) {
                if (/^div class="main-heading"/) has_heading = 1
                # An item of another crate has its source there.
                if (has_heading && !is_own) {
                    if (/^(details|pre|h2) /) break
                    is_own = /^a class="src"/ && attribute("href") ~ "^(\\.\\./)+src/" crate "/"
                }
                if (/^h2 id="([a-z]+-implementations|implementors|foreign-impls|deref-methods)/) break
                if (/^(section|span|dt) id="/) member(path, attribute("id"))
                if (is_entry && /^a class="/) {
                    split(link = attribute("href"), part, "[./]")
                    if (link ~ /\/index.html$/) page(folder link, path "::" part[1], "mod")
                    else page(folder link, path "::" part[2], part[1])
                    is_entry = 0
                } else is_entry = kind == "mod" && /^dt[ >]/
            }
            close(file)
            if (!has_heading || path == crate && !is_own) {
                print "cannot read " file ": has the HTML of rustdoc changed?" >"/dev/stderr"
                exit 1
            }
            print path, is_own ? kind : "use"
        }
        BEGIN {
            KINDS["method"] = KINDS["tymethod"] = "fn"
            KINDS["structfield"] = "field"
            KINDS["variant"] = "variant"
            KINDS["associatedconstant"] = "constant"
            KINDS["associatedtype"] = "type"
            KINDS["reexport"] = "use"
            RS = "<"
            page(crate "/index.html", crate, "mod")
        }'
}

# Prints the file and the start of each hidden declaration.
hidden_items() {
    # shellcheck disable=SC2016  # It is awk's $0.
    (cd "$root" && find "${SOURCES[@]}" -name '*.rs' -exec awk '
        /^ *\/\// { next }
        /doc\(hidden\)/ { is_hidden = 1; next }
        in_attribute || /^ *#\[/ { in_attribute = !/\]( *\/\/.*)?$/; next }
        is_hidden {
            sub(/^ *(pub )?/, "")
            sub(/^use / ? ";.*" : " *[(<:;={,].*", "")
            print FILENAME ": " $0
            is_hidden = 0
        }' {} +) | sort
}

[[ $# = 2 && $1 =~ ^(check|write)$ ]] || { echo 'usage: public-items.sh check|write DOC' >&2 && exit 64; }
cd "$2"
items=$(for library in "${LIBRARIES[@]}"; do items_of "$library" || exit; done | sort -u)
items+=$'\n\n# Hidden items: former names, and what only the crates of distdb use\n'$(hidden_items)
if [ "$1" = write ]; then
    echo "$items" >"$list"
elif ! diff --unchanged-line-format= --old-line-format='- %L' --new-line-format='+ %L' "$list" - <<<"$items"; then
    echo 'The public items have changed, and a release freezes them. Make new ones private if' \
        'you can, or else #[doc(hidden)] unless users need them; then run: make public-items' >&2
    exit 1
fi
