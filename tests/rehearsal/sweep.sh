#!/usr/bin/env bash
# Removes what outlasts the namespaces of a rehearsal, except for its logs.
#   sweep.sh DIR [PID]   with PID, only after that process has ended
set -euo pipefail
shopt -s nullglob

dir=$1
STOP_SECONDS_MAX=30

[ $# = 1 ] || tail --pid="$2" --follow /dev/null

# A process that waits for a frozen file system can't be killed, and the loop device stays in use.
for marker in "$dir"/disks/*.frozen; do
    # shellcheck disable=SC2016  # The inner shell expands it.
    unshare --mount sh -c 'mount -o loop "$0.img" "$0" && fsfreeze --unfreeze "$0"' "${marker%.frozen}" || true
done
rm -rf "$dir"/{disks,hosts,postgres} "$dir"/shared/*.deb

[ -e "$dir/cgroups" ] || exit 0
SECONDS=0
while read -r cgroup; do
    while [ -d "$cgroup" ] && ! find "$cgroup" -depth -type d -delete 2>/dev/null; do
        if [ $SECONDS -gt $STOP_SECONDS_MAX ]; then
            echo "rehearsal: processes are left in $cgroup" >&2
            exit 1
        fi
        sleep 0.1
    done
done <"$dir/cgroups"
