#!/usr/bin/env bash
# Puts new keys through this machine's socket, and records each outcome as clients.bash describes.
set -u

# A machine that replaces another must not repeat its keys.
count=$((EPOCHSECONDS * 100))
while [ -e /srv/writing ]; do
    key=socket/$HOSTNAME-$((++count))
    error=$(distdbctl put "$key" "$key" 2>&1)
    case $? in
        0) outcome=acknowledged ;;
        68 | 69 | 75) outcome=refused ;;
        *) outcome=unknown ;;
    esac
    echo "$EPOCHREALTIME $outcome $key ${error//$'\n'/ }" >>/srv/writes
    sleep 0.2
done
