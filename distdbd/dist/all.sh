#!/usr/bin/env bash
# Writes the files of a release to BUILT/dist: an archive, a Debian package and an image for each
# architecture, and SHA256SUMS.
#   distdbd/dist/all.sh BUILT [ARCH]
# STATIC_BIN and DYNAMIC_BIN may name directories with prebuilt programs, which then choose ARCH.
set -euo pipefail
shopt -s inherit_errexit nullglob
umask 022
here=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=distdbd/dist/architectures.bash
source "$here/architectures.bash"

built=$1 chosen=${2:-} dist=$1/dist
for programs in ${STATIC_BIN:+"$STATIC_BIN"} ${DYNAMIC_BIN:+"$DYNAMIC_BIN"}; do
    its=$(architecture_of "$programs")
    [ "${chosen:=$its}" = "$its" ] || die 65 "the programs in $programs are for $its, not for $chosen"
done

# Whatever is missing is reported before the first build, which is long.
"$checkout/.ci/tools" dpkg-shlibdeps
"$checkout/distdbd/debian/maintainer.sh" >/dev/null
for architecture in ${chosen:-amd64 arm64}; do
    select_architecture "$architecture"
    [[ -n ${STATIC_BIN:-} && -n ${DYNAMIC_BIN:-} ]] || require_compilers
    [ -z "$cross" ] || { "$checkout/.ci/tools" "${cross}gcc" && emulator >/dev/null; } || exit 69
done

# The files of the other architecture stay, unless they are of another version.
mkdir -p "$dist"
find "$dist" -maxdepth 1 \( -name SHA256SUMS -o -name 'distdb*' -not -name "distdb[-_]${version}[-_]*" \) -delete
for architecture in ${chosen:-amd64 arm64}; do
    static=${STATIC_BIN:-$built/static-$architecture} dynamic=${DYNAMIC_BIN:-$built/dynamic-$architecture}
    [ -n "${STATIC_BIN:-}" ] || GUIDED=1 "$here/compile.sh" static "$built" "$static" "$architecture"
    [ -n "${DYNAMIC_BIN:-}" ] || GUIDED=1 "$here/compile.sh" dynamic "$built" "$dynamic" "$architecture"
    [ -e "$static/licenses.txt" ] || "$checkout/distdbd/licenses.sh" "$static"
    # The image comes first, because it refuses programs that are not static.
    "$checkout/distdbd/image.sh" "$static" "$dist"
    "$here/archive.sh" "$static" "$dist"
    "$checkout/distdbd/debian/build.sh" "$dist" "$dynamic"
done
cd "$dist"
LC_ALL=C
sha256sum distdb* >SHA256SUMS
echo "$dist/SHA256SUMS"
