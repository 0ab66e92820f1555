# The tests of etcd3gw, a client of the JSON gateway. None of test_etcd3gw.py is excluded;
# test_client.py is left out because it uses no server.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# shellcheck source=tests/etcd-clients/pytest.bash
source "$here/pytest.bash"

suite=("$programs"/../lib/python3*/site-packages/etcd3gw/tests/test_etcd3gw.py)
suite=("$(realpath "${suite[0]}")")
# Each sleeps for seven seconds, on keys of its own, so they run side by side.
SLOW=(test_watch_key test_watch_huge_payload test_watch_prefix)

start_suite() {
    TOOZ_TEST_HTTP_URL=${urls[follower]} TOOZ_TEST_ETCD_PORT=${client_ports[follower]} \
        start_tests "$1" -p no:asyncio --rootdir "${suite[0]%/*}" "${@:2}"
}

start_cluster
eventually has_leader
others=("${suite[0]}" "${SLOW[@]/#/--deselect=test_etcd3gw.py::TestEtcd3Gateway::}")

step 'the tests that do not wait'
start_suite before "${others[@]}" --deselect test_etcd3gw.py::TestEtcd3Gateway::test_sequential
await_tests before

kill_leader
step 'all tests'
start_suite after "${others[@]}"
for test in "${SLOW[@]}"; do
    start_suite "$test" "${suite[0]}::TestEtcd3Gateway::$test"
done
for test in after "${SLOW[@]}"; do
    await_tests "$test"
done
