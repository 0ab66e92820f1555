# 200 watchers with a password lose their only endpoint at once, and log in again.
# shellcheck shell=bash disable=SC2154,SC2034  # scenario.sh shares its variables.

WATCHERS=200
# etcd hashes the password of each login, takes a minute for all, and has lost one of them.
[ "$store" != etcd ] || WATCHERS=10

have_all_seen() {
    ! output=$(grep -h '^Error\|canceled' watchers/*.log) || fail 'a watcher has ended' "$output"
    [ "$(grep -lx "$1" watchers/*.log | wc -l)" = $WATCHERS ]
}

start_cluster
enable_auth app app/
export ETCDCTL_USER=app:app-password ETCDCTL_DIAL_TIMEOUT=${WAIT_SECONDS_MAX}s
revision=$(field Revision put app/k before)

step "$WATCHERS watchers log in"
mkdir watchers
for ((n = 0; n < WATCHERS; n++)); do
    ETCDCTL_ENDPOINTS=${urls[1]} serve "watchers/$n" etcdctl watch app/k --rev "$revision"
done
eventually have_all_seen before

step 'their endpoint restarts, and all go on'
if [ "$store" = etcd ]; then
    stop KILL etcd1
    launch_etcd 1
else
    stop TERM gateway1
    launch_gateway 1
fi
eventually prints OK on 2 put app/k after
eventually have_all_seen after
check_servers
