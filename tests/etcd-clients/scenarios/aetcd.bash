# The integration tests of aetcd, a gRPC client. Each test deletes all keys, so they run in turn.
# shellcheck shell=bash disable=SC2154,SC2034  # scenario.sh shares its variables.

# shellcheck source=tests/etcd-clients/pytest.bash
source "$here/pytest.bash"

# The files beside tests/integration are left out as well: they use no server.
EXCLUDED=(
    test_auth.py                                           # It runs last, with our port.
    test_maintenance.py::test_create_alarm_all_members     # Clients can't raise an alarm.
    test_maintenance.py::test_create_alarm_specific_member # It raises an alarm.
    test_maintenance.py::test_list_alarms                  # It raises the alarms that it lists.
    test_maintenance.py::test_disarm_alarm                 # It raises the alarm that it clears.
    test_kv.py::test_get_key_with_serializable             # It signals processes by their names.
)

OPTIONS=(--with-cluster -o asyncio_mode=auto -o asyncio_default_fixture_loop_scope=function)
# On rare occasions, the HTTP/2 handshake with etcd stalls. A gateway gets no second try.
[ "$store" != etcd ] || OPTIONS+=(--reruns 1 --only-rerun 'before receiving SETTINGS frame')

# run_tests NAME ARGUMENT...: through a follower, which has the longer way.
run_tests() {
    TEST_ETCD_HTTP_URL=${urls[follower]} start_tests "$1" --rootdir "$PWD" "${OPTIONS[@]}" \
        "${EXCLUDED[@]/#/--deselect=tests/integration/}" "${@:2}"
    await_tests "$1"
}

# test_snapshot ends with `etcdctl snapshot status`, which reads only etcd's own file format.
if [ "$store" = distdb ]; then
    mkdir wrapper
    cat >wrapper/etcdctl <<SCRIPT
#!/usr/bin/env bash
[[ \$* != *' snapshot status '* ]] || exec "$bin/distdbctl" -o json backup verify "\${*: -1}"
exec "$(command -v etcdctl)" "\$@"
SCRIPT
    chmod +x wrapper/etcdctl
    PATH=$PWD/wrapper:$PATH
fi

# test_member_list expects the names that its authors' tool gives.
member_name=pifpaf
start_cluster
eventually has_leader
# The tests pass --endpoints, which etcdctl refuses beside this variable.
unset ETCDCTL_ENDPOINTS
cd "$programs/../aetcd" || exit

before=(tests/integration/test_{kv,cluster,maintenance}.py)
step 'keys, members and status'
run_tests before "${before[@]}"
kill_leader
step 'leases, locks and watches'
run_tests after tests/integration "${before[@]/#/--ignore=}"

# The test knows only the default port, so it runs from a copy that has ours.
step 'a password'
cp -r tests "$dir"
cd "$dir" || exit
sed -i "s/aetcd.Client(/&host='127.0.0.1', port=${client_ports[follower]},/" tests/integration/test_auth.py
EXCLUDED=()
run_tests auth tests/integration/test_auth.py
