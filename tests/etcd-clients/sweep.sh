#!/usr/bin/env bash
# Ends the processes of one scenario, and removes its directory unless KEEP is set.
#   sweep.sh DIR [PID]   with PID, only after that process has ended
# The processes are those with SCENARIO_DIR=DIR in their environment.
set -euo pipefail

dir=$1
unset SCENARIO_DIR
STOP_SECONDS_MAX=10

[ $# = 1 ] || tail --pid="$2" --follow /dev/null
SECONDS=0
while
    pids=$(grep -lszxF "SCENARIO_DIR=$dir" /proc/[0-9]*/environ | cut -d/ -f3 | grep -vx $$ || true)
    [ -n "$pids" ] && [ $SECONDS -le $((2 * STOP_SECONDS_MAX)) ]
do
    for pid in $pids; do
        signal=KILL
        # A killed PostgreSQL would leave its shared memory behind.
        if [ $SECONDS -lt $STOP_SECONDS_MAX ] && grep -qsx postgres "/proc/$pid/comm"; then
            signal=QUIT
        fi
        kill -$signal "$pid" 2>/dev/null || true
    done
    sleep 0.05
done
[ -n "${KEEP:-}" ] || rm -rf "$dir"
[ -z "$pids" ]
