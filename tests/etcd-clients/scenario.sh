#!/usr/bin/env bash
# Runs one scenario against one store, in a directory of its own. run.sh calls it.
#   scenario.sh SCENARIO etcd|distdb CLIENT_BIN DISTDB_BIN
# shellcheck disable=SC2034  # The scenarios use the variables.
set -Eeuo pipefail
shopt -s inherit_errexit nullglob

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
store=$2 programs=$3 bin=$4

# shellcheck source=tests/etcd-clients/checks.bash
source "$here/checks.bash"
# shellcheck source=tests/etcd-clients/processes.bash
source "$here/processes.bash"
# shellcheck source=tests/etcd-clients/cluster.bash
source "$here/cluster.bash"

LOG_LINES=15

finish() {
    local log
    trap '' INT TERM HUP PIPE
    set +e
    if [ -z "$completed" ]; then
        for log in "$dir"/*.log; do
            [ -s "$log" ] || continue
            echo "--- the last lines of ${log##*/}:"
            tail -n $LOG_LINES "$log" | cut -c 1-300
        done
        echo "--- failed in the step: $current_step"
        cat "$dir/failure" 2>/dev/null
    fi >&2
    [ -z "$KEEP" ] || echo "The logs and data are in $dir" >&2
    cd /
    env -u SCENARIO_DIR "$here/sweep.sh" "$dir" || exit 1
    kill -- "-$sweeper" 2>/dev/null
}

completed=
dir=$(mktemp -d "$TMPDIR/distdb-clients-XXXXXX")
# It cleans up if this script is killed.
setsid "$here/sweep.sh" "$dir" $$ >/dev/null 2>&1 &
sweeper=$!
disown
trap finish EXIT
trap 'echo "${BASH_SOURCE[0]##*/}:$LINENO: exit $? from: $BASH_COMMAND" >>"$dir/failure"' ERR
export SCENARIO_DIR=$dir HOME=$dir TMPDIR=$dir
cd "$dir"

# shellcheck source=/dev/null
source "$here/scenarios/$1.bash"
completed=yes
