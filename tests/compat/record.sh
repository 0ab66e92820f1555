#!/usr/bin/env bash
# Records a commit as the latest release: its interface, its client's examples and its stored data.
#   tests/compat/record.sh COMMIT
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"

commit=$(git -C "$root" rev-parse --short=8 --verify "${1:?usage: record.sh COMMIT}^{commit}")
"$root/.ci/tools" bats curl jq socat
build_commit "$commit"
export DISTDB_BIN=$cache/$commit/bin RELEASE_TREE=$cache/$commit/tree RECORD_TO=$cache/$commit/recorded
mkdir -p "$RECORD_TO"
# The data names the user and the host that wrote it. In these namespaces, they are always the same.
# shellcheck disable=SC2016  # It is the inner shell's $0.
unshare --map-root-user --uts sh -c 'hostname recorder && exec bats "$0"' "$compat/record.bats"
"$compat/client.sh" pack "$RELEASE_TREE" >"$RECORD_TO/client.tar.gz"
echo '# What later programs break of this release on purpose. See ../../README.md.' >"$RECORD_TO/excuses.txt"

cd "$compat/releases"
# Of the earlier releases, only the stored data and the names of the installed files are checked.
rm -f ./*/{interface.txt,client.tar.gz,excuses.txt}
install -m 0644 -Dt "$commit" "$RECORD_TO"/*
sed -n 's/^file //p' "$commit/interface.txt" | LC_ALL=C sort -uo installed-files.txt - installed-files.txt
grep -qx "$commit" commits || echo "$commit" >>commits
echo "recorded tests/compat/releases/$commit" >&2
