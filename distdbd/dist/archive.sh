#!/usr/bin/env bash
# Packs what `make install` installs, with `install` and `uninstall`, as
# FOLDER/distdb-VERSION-linux-ARCH.tar.gz.
#   distdbd/dist/archive.sh PROGRAMS FOLDER    PROGRAMS is a directory as `make static` writes it
set -euo pipefail
shopt -s inherit_errexit
umask 022
# shellcheck source=distdbd/dist/architectures.bash
source "$(dirname "${BASH_SOURCE[0]}")/architectures.bash"

programs=$(realpath "$1") folder=$2
architecture=$(architecture_of "$programs")
select_architecture "$architecture"
name=distdb-$version-linux-$architecture

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
install_tree "$programs" /usr/local "$work/root"
mv "$work/root/usr/local" "$work/$name"
install "$checkout"/distdbd/dist/{install,uninstall} "$work/$name"
# These also cover the glibc in static programs.
for file in "$programs"/{LICENSE-*,NOTICE}; do
    [ ! -e "$file" ] || install -m 0644 "$file" "$work/$name/share/doc/distdb"
done
reproducible_tar -cf - -C "$work" "$name" | gzip -n >"$work/archive"
mkdir -p "$folder"
mv "$work/archive" "$folder/$name.tar.gz"
echo "$folder/$name.tar.gz"
