#!/usr/bin/env bash
# Packs what `make install` installs as FOLDER/distdb_VERSION_ARCH.deb. It needs no root.
#   distdbd/debian/build.sh FOLDER [PROGRAMS]    PROGRAMS has prebuilt ones, of any architecture
set -euo pipefail
shopt -s inherit_errexit
umask 022

mkdir -p "$1"
folder=$(realpath "$1")
programs=${2:+$(realpath "$2")}
# shellcheck source=distdbd/dist/architectures.bash
source "$(dirname "${BASH_SOURCE[0]}")/../dist/architectures.bash"
cd "$checkout"

maintainer=$(distdbd/debian/maintainer.sh)
if [ -n "$programs" ]; then
    architecture=$(architecture_of "$programs")
    select_architecture "$architecture"
else
    architecture=$(dpkg --print-architecture)
    select_architecture
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Where dpkg's tools look for a package's files.
tree=$work/debian/distdb
install_tree "$programs" /usr "$tree"
# The same commit and binaries give the same package. This follows the build, because a new value
# makes cargo compile the C libraries again, and all that uses them.
: "${SOURCE_DATE_EPOCH:=$(git log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
install -Dt "$tree/DEBIAN" distdbd/debian/{config,preinst,postinst,prerm,postrm}
install -m 0644 distdbd/debian/templates "$tree/DEBIAN"
control=$(<distdbd/debian/control)

# Where Debian's policy differs from `make install`.
cd "$tree"
# tmpfiles makes it, with its mode.
rmdir etc/distdb etc
"${cross}strip" --remove-section=.comment usr/bin/*
mv usr/share/zsh/{site-functions,vendor-completions}
doc=usr/share/doc/distdb
cat $doc/NOTICE - $doc/LICENSE-MIT >$doc/copyright <<END

On Debian, the licences are in /usr/share/common-licenses/Apache-2.0 and
/usr/share/common-licenses/MPL-2.0, and licenses.txt is compressed as
/usr/share/doc/distdb/licenses.txt.gz. LICENSE-MIT follows.

END
rm $doc/NOTICE $doc/LICENSE-*
cat >$doc/changelog <<END
distdb ($version) unstable; urgency=medium

  * CHANGELOG.md.gz lists the changes.

 -- $maintainer  $(date -Rud "@$SOURCE_DATE_EPOCH")
END
gzip -9n $doc/changelog $doc/CHANGELOG.md $doc/licenses.txt usr/share/man/*/*

find usr -type f | LC_ALL=C sort | xargs md5sum >DEBIAN/md5sums
# It wants the control file of a source package, but needs nothing of it.
touch "$work/debian/control"
libraries=$(cd "$work" && DEB_HOST_ARCH=$architecture \
    dpkg-shlibdeps ${cross:+"-l/usr/${cross%-}/lib"} -O "$tree"/usr/bin/*)
# The libraries of a cross compiler have other package names than on their own architecture.
libraries=$(sed -E "s/:$architecture|-$architecture-cross//g" <<<"$libraries")
# The name is inserted as text: sed would read & and / in it.
control=${control/@MAINTAINER@/"$maintainer"}
sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@LIBRARIES@/${libraries#*=}/
    s/@SIZE@/$(du -sk --apparent-size usr | cut -f 1)/" <<<"$control" >DEBIAN/control
dpkg-deb --root-owner-group --build . "$folder/distdb_${version}_$architecture.deb"
