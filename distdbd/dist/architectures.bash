# The architectures of a release, under Debian's names, and the tools for each.
# shellcheck shell=bash disable=SC2034  # The scripts that source this use its variables.

checkout=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$checkout/Cargo.toml")

# die CODE MESSAGE
die() {
    echo "${0##*/}: $2" >&2
    exit "$1"
}

# Prints the architecture of the four programs in a directory.
architecture_of() {
    local program header its all=
    for program in "$1"/distdb{d,ctl,-etcd,-dns}; do
        header=$(LC_ALL=C readelf --file-header "$program") || die 65 "$program is not a program"
        case $header in
            *'Advanced Micro Devices'*) its=amd64 ;;
            *AArch64*) its=arm64 ;;
            *) die 65 "$program is neither for amd64 nor for arm64" ;;
        esac
        [ "${all:=$its}" = $its ] || die 65 "$program is for $its, but distdbd for $all"
    done
    echo "$all"
}

# select_architecture [ARCH]: without one, it is this machine's. Sets $processor, and for a foreign
# architecture $cross, the prefix of its compiler's and binutils' names.
select_architecture() {
    case ${1:-} in
        '') processor=$(uname -m) ;;
        amd64) processor=x86_64 ;;
        arm64) processor=aarch64 ;;
        *) die 64 "ARCH is '$1'; expected amd64 or arm64" ;;
    esac
    cross=
    [ "$processor" = "$(uname -m)" ] || cross=$processor-linux-gnu-
}

# Prints the command that runs a program of the selected architecture. It needs no binfmt_misc.
emulator() {
    "$checkout/.ci/tools" "qemu-$processor" || return
    echo "$(command -v "qemu-$processor-static" || command -v "qemu-$processor")${cross:+ -L /usr/${cross%-}}"
}

# Checks that the selected architecture can be compiled, and sets $triple to Rust's name for it.
require_compilers() {
    "$checkout/.ci/tools" cargo cc ${cross:+"${cross}gcc"}
    triple=$(rustc --print host-tuple)
    [ -z "$cross" ] || triple=$processor-unknown-linux-gnu
    [ -d "$(rustc --print target-libdir --target "$triple")" ] ||
        die 69 "Rust can't compile for $processor: run 'rustup target add $triple', or choose one ARCH"
}

# install_tree PROGRAMS PREFIX DESTDIR: runs `make install` for the selected architecture; it builds
# the programs if PROGRAMS is empty. distdbctl has to run, to write its man pages and completions.
install_tree() {
    local runner=
    [ -z "$cross" ] || runner=$(emulator)
    make -C "$checkout" --no-print-directory --silent install PREBUILT="$1" PREFIX="$2" DESTDIR="$3" \
        EMULATOR="$runner"
}

# A tar whose output depends only on the commit and the files' content.
reproducible_tar() {
    : "${SOURCE_DATE_EPOCH:=$(git -C "$checkout" log -1 --format=%ct 2>/dev/null || date +%s)}"
    tar --format=ustar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --numeric-owner --owner=0 --group=0 "$@"
}
