#!/usr/bin/env bash
# Records a commit as the latest release: its interface and its stored data.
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
install -m 0644 -Dt "$compat/releases/$commit" "$RECORD_TO"/*
grep -qx "$commit" "$compat/releases/commits" || echo "$commit" >>"$compat/releases/commits"
echo "recorded tests/compat/releases/$commit" >&2
