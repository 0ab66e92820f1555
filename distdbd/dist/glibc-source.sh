#!/usr/bin/env bash
# Packs the source of the glibc that `make static` links on this Debian machine, which NOTICE
# demands, as FOLDER/distdb-VERSION-glibc-source-ARCH.tar. It is Debian's source package, with its
# patches: `dpkg-source --extract` unpacks it.
#   distdbd/dist/glibc-source.sh FOLDER ARCH
set -euo pipefail
shopt -s inherit_errexit
umask 022
# shellcheck source=distdbd/dist/architectures.bash
source "$(dirname "${BASH_SOURCE[0]}")/architectures.bash"

DEBIAN_KEYS=/usr/share/keyrings/debian-archive-keyring.gpg

# Prints the version of the source package that a compiler's libc.a was built from.
glibc_version() {
    local library owner sources pattern='(^|, )glibc \(= ([^)]+)\)'
    library=$(realpath "$("$1" -print-file-name=libc.a)")
    owner=$(dpkg-query --search "$library") || die 69 "$library is not Debian's, so its source is unknown"
    # The library of a cross compiler has a source package of its own, which only repacks glibc.
    # shellcheck disable=SC2016  # These are dpkg's variables.
    sources=$(dpkg-query --show --showformat '${source:Package} (= ${source:Version}), ${Built-Using}' \
        "${owner%%: *}")
    [[ $sources =~ $pattern ]] || die 69 "$library was not built from glibc, but from $sources"
    echo "${BASH_REMATCH[2]}"
}

# With lists of its own, so that the machine's apt needs no deb-src lines, and gets none.
apt_of_sources() {
    apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work" "$@" >&2
}

folder=$1 architecture=$2
select_architecture "$architecture"
compiler=${cross:+${cross}g}cc
"$checkout/.ci/tools" "$compiler"
glibc=$(glibc_version "$compiler")
name=distdb-$version-glibc-source-$architecture

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/$name"
# shellcheck disable=SC2016  # These are apt's variables.
apt-get indextargets --format "deb-src [signed-by=$DEBIAN_KEYS]"' $(REPO_URI) $(RELEASE) main' \
    'Origin: Debian' 'Component: main' | sort -u >"$work/sources.list"
apt_of_sources update --error-on=any
(cd "$work/$name" && apt_of_sources source --download-only --only-source "glibc=$glibc") ||
    die 69 "can't get the source of glibc $glibc from Debian; run 'apt-get update', and upgrade libc6-dev"
reproducible_tar -cf "$work/source" -C "$work" "$name"
mkdir -p "$folder"
mv "$work/source" "$folder/$name.tar"
echo "$folder/$name.tar"
