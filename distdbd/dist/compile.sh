#!/usr/bin/env bash
# Builds the optimized programs, and copies them to FOLDER with their licences.
#   distdbd/dist/compile.sh static|dynamic BUILT FOLDER [ARCH]    BUILT is cargo's target directory
# With GUIDED=1, distdbd gets profile-guided optimization, if this machine can run and profile it.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=distdbd/dist/architectures.bash
source "$(dirname "${BASH_SOURCE[0]}")/architectures.bash"

LGPL=/usr/share/common-licenses/LGPL-2.1
# The C file comes after rustc's libraries, so libc is named again; -lc would be the shared one.
# Left to itself, getrandom looks for its call with dlsym, finds none, and needs /dev/random.
STATIC_FLAGS="-C target-feature=+crt-static -C strip=symbols --cfg getrandom_backend=\"linux_getrandom\""
STATIC_FLAGS+=" -C link-arg=$checkout/distdbd/src/static_nss.c -C link-arg=-l:libc.a"

# Prints the path of an llvm-profdata that reads the profiles of this rustc, whose format changes
# with LLVM's major version. The first candidate is from rustup's component llvm-tools.
find_profdata() {
    local major program
    major=$(rustc -vV | sed -nE 's/^LLVM version: ([0-9]+).*/\1/p')
    for program in "$(rustc --print target-libdir)/../bin/llvm-profdata" llvm-profdata{,-"$major"}; do
        [[ $("$program" merge --version 2>/dev/null) != *"LLVM version $major."* ]] ||
            { command -v "$program" && return; }
    done
    echo "distdbd gets no profile-guided optimization, because llvm-profdata $major is missing" >&2
}

linking=$1 built=$(realpath -m "$2") folder=$(realpath -m "$3")
select_architecture "${4:-}"
require_compilers
cd "$checkout"

compiler=cc
if [ -n "$cross" ]; then
    compiler=${cross}gcc linker=CARGO_TARGET_${triple//-/_}_LINKER
    # Without the second variable, crates with C code would take CC, which conda sets for the host.
    for variable in "${linker^^}" "CC_${triple//-/_}"; do
        export "$variable=${!variable:-$compiler}"
    done
fi
[ "$linking" = dynamic ] || export RUSTFLAGS=$STATIC_FLAGS
# Only with --target do the flags spare build scripts and macros, which can't be static. Without it,
# this is the build of `make`.
target=$triple
[ "$linking$cross" != dynamic ] || target=
flags=(--release --locked ${target:+--target "$target"} -p distdbd -p distdbctl -p distdb-etcd -p distdb-dns)
cargo build --target-dir "$built" "${flags[@]}"
install -Dt "$folder" "$built/$target/release"/distdb{d,ctl,-etcd,-dns}
profdata=
[[ ${GUIDED:-0} != 1 || -n $cross ]] || profdata=$(find_profdata)
[ -z "$profdata" ] || distdbd/dist/guided.sh "$profdata" "$built" "$target" "$folder" "${flags[@]}"
install -m 0644 -t "$folder" distdbd/LICENSE-* distdbd/NOTICE
distdbd/licenses.sh "$folder" "$triple"
[ "$linking" = static ] || exit 0

glibc=$(grep -aom 1 'GNU C Library .* version [0-9.]*[0-9]' "$("$compiler" -print-file-name=libc.so.6)")
printf '\nThese binaries contain the %s.\n' "$glibc" >>"$folder/NOTICE"
[ ! -e $LGPL ] || install -m 0644 $LGPL "$folder/LICENSE-glibc"
[[ $(readelf --dynamic "$folder"/distdb{d,ctl,-etcd,-dns}) != *NEEDED* ]] ||
    die 70 "the programs in $folder still need shared libraries"
