# Compares RangeStream with Range through Python's grpcio. The tests are in ../range_stream.py.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# shellcheck source=tests/etcd-clients/pytest.bash
source "$here/pytest.bash"

if [[ $store = etcd && $(etcd --version) =~ Version:\ 3\.[0-6]\. ]]; then
    step 'nothing: RangeStream needs etcd 3.7; set ETCD_BIN'
    return
fi

# One test compares 300 lists of up to megabytes, which takes a minute on a busy machine.
PYTEST+=(--timeout $((3 * TEST_SECONDS_MAX)))

# run_tests NAME URL [ARGUMENT...]
run_tests() {
    STORE=$store ENDPOINT=${2#http://} PYTHONDONTWRITEBYTECODE=1 \
        start_tests "$1" -p no:asyncio --rootdir "$here" "$here/range_stream.py" "${@:3}"
    await_tests "$1"
}

start_cluster
eventually has_leader

step 'random requests, writes and a compaction in mid-stream, and clients that do not read'
run_tests open "${urls[follower]}" -k 'not restricted and not login'

if [[ $store = distdb && $EUID = 0 ]]; then
    step 'a gateway whose Unix user may read only some keys'
    socket=$dir/run/$member_name$follower/control.sock
    chmod a+x "$dir" "$dir/run" "${socket%/*}"
    chmod a+rw "$socket"
    # That user may not be allowed to enter the checkout.
    install "$bin/distdb-etcd" "$dir"
    for prefix in large/ small/1 small/3; do
        ctl "$follower" access allow --yes 70001 read $prefix >/dev/null
    done
    pick_ports restricted_port
    serve restricted setpriv --reuid 70001 --regid 70001 --clear-groups "$dir/distdb-etcd" \
        --socket "$socket" --listen "127.0.0.1:$restricted_port" --advertise none --insecure
    eventually is_listening "$restricted_port"
    DISTDBCTL=$bin/distdbctl DISTDB_SOCKET=$socket run_tests unix-user "127.0.0.1:$restricted_port" -k restricted
fi

step 'a user who may read only some keys'
enable_auth app small/
run_tests etcd-user "${urls[follower]}" -k login
