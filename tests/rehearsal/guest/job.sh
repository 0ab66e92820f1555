#!/usr/bin/env bash
# The job of `distdbctl elect`. It records that it runs, and under which fencing token.
set -eu

while echo "$EPOCHREALTIME $DISTDB_TOKEN $HOSTNAME" >>/srv/job; do
    sleep 0.2
done
