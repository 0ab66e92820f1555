#!/usr/bin/env bash
# Gets what the rehearsal needs, and runs it in namespaces of its own. README.md describes it.
#   tests/rehearsal/run.sh PACKAGE [STEP,...]
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/compat/history.bash
source "$here/../compat/history.bash"
# shellcheck source=tests/container.bash
source "$here/../container.bash"

# Each has a file in steps/.
STEPS=(upgrade finalize passwords agent restart certificates killed-leader hung-disk slow-restart
    many-objects zone-reboot replace)
# These build clusters of their own.
STEPS+=(ansible containers restores fleet-restore)
# The start or a step that takes this much longer than STEP_SECONDS hangs.
OVERTIME_SECONDS_MAX=600

usage() {
    echo "rehearsal: $1" >&2
    exit 64
}

# Sets $OLD_DEB to the package of the latest release, which is built once.
build_release() {
    local commit
    commit=$(tail -n 1 "$compat/releases/commits")
    if ! compgen -G "$cache/$commit/package/*.deb" >/dev/null; then
        check_out "$commit"
        make -C "$cache/$commit/tree" deb CARGO_TARGET_DIR="$cache/$commit/package"
    fi
    OLD_DEB=$(compgen -G "$cache/$commit/package/*.deb")
}

deb=${1:?usage: run.sh PACKAGE [STEP,...]}
IFS=', ' read -ra steps <<<"${2:-${STEPS[*]}}"
for step in "${steps[@]}"; do
    [[ " ${STEPS[*]} " == *" $step "* ]] || usage "no step '$step'; there are: ${STEPS[*]}"
done
[[ ${STEP_SECONDS:=120} =~ ^(0|[1-9][0-9]*)$ ]] || usage "STEP_SECONDS is '$STEP_SECONDS', not a number"
[ "$(id -u)" = 0 ] || usage 'containers and loop devices need root'
if [[ " ${steps[*]} " != *' upgrade '* ]]; then
    OLD_DEB=$deb
elif [ -z "${OLD_DEB:-}" ]; then
    build_release
fi
for package in "$deb" "$OLD_DEB"; do
    [ "$(dpkg-deb --field "$package" Package)" = distdb ] || usage "$package is not a package of distdb"
done

"$root/.ci/tools" curl jq openssl debootstrap systemd-nspawn ip tc mkfs.ext4
debian=$built/deb-check/$DEBIAN_SUITE
bootstrap_debian "$debian"
if [[ " ${steps[*]} " == *' ansible '* ]]; then
    "$root/.ci/tools" ansible-playbook ssh
    bootstrap_debian "$debian-ansible" openssh-server,python3-apt,xz-utils
fi
if [[ " ${steps[*]} " == *' fleet-restore '* ]]; then
    "$root/.ci/tools" dig
    bootstrap_debian "$debian-fleet" socat,haproxy
fi
if [[ " ${steps[*]} " == *' containers '* ]]; then
    [ -n "${IMAGE:-}" ] || IMAGE=$(make --no-print-directory -C "$root" image | tail -n 1)
    [ -f "$IMAGE" ] || usage "there is no image $IMAGE"
fi
etcd=$("$here/../etcd-clients/install.sh" etcd)
kubernetes=$("$here/../etcd-clients/install.sh" kubernetes)
patroni=$("$here/../etcd-clients/install.sh" patroni)

dir=$(mktemp -d "${TMPDIR:-/var/tmp}/distdb-rehearsal-XXXXXX")
install -D -m 0644 "$deb" "$dir/shared/new.deb"
install -m 0644 "$OLD_DEB" "$dir/shared/old.deb"
[ -z "${IMAGE:-}" ] || ln -s "$(realpath "$IMAGE")" "$dir/shared/image.tar"

# It gets none of the caller's settings, such as proxies. All its processes, mounts and links end
# with its namespaces, and these end with this script.
env -i PATH="$etcd:$PATH" LANG=C.UTF-8 HOME="$dir" TMPDIR="$dir" STEP_SECONDS="$STEP_SECONDS" \
    setpriv --pdeathsig KILL unshare --net --ipc --pid --mount-proc --kill-child \
    timeout --foreground --verbose --kill-after 30 \
    $(((${#steps[@]} + 1) * (STEP_SECONDS + OVERTIME_SECONDS_MAX))) \
    "$here/rehearse.sh" "$dir" "$debian" "$kubernetes" "$patroni" "${steps[@]}" </dev/null &
rehearsal=$!
# It cleans up if this script is killed.
setsid "$here/sweep.sh" "$dir" $$ >/dev/null 2>&1 &
sweeper=$!
disown
status=0
wait $rehearsal || status=$?
"$here/sweep.sh" "$dir"
kill -- "-$sweeper"
if [ $status = 0 ] && [ -z "${KEEP:-}" ]; then
    rm -rf "$dir"
else
    echo "The logs are in $dir" >&2
fi
exit $status
