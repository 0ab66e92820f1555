# Kubernetes' own tests of its store, each with a new server. Debian's version of them changes, so
# distdb must pass those that etcd passes.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# With fewer, something is wrong with the glue in ../storage.
PASSED_MIN=60

# run_tests STORE PATTERN: writes the names of the tests and subtests that pass to STORE.passed.
run_tests() {
    STORE=$1 DISTDB_BIN=$bin STORAGE_SERVER=$here/storage/server.sh \
        "$programs/storage.test" -test.v -test.run "$2" >"$1.report" 2>&1 || true
    sed -n 's/^ *--- PASS: \([^ ]*\) .*/\1/p' "$1.report" | sort -u >"$1.passed"
}

step "the tests of k8s.io/apiserver $(<"$programs/../version")"
"$programs/storage.test" -test.list '^Test' | sort >all
run_tests "$store" '^Test'
passed=$(comm -12 all "$store.passed" | wc -l)
others=$(comm -23 all "$store.passed" | paste -sd '|')
echo "        $passed of $(wc -l <all) passed${others:+; not $others}"
[ "$passed" -ge $PASSED_MIN ] || fail "$(tail -n 50 "$store.report")"

if [ "$store" = distdb ] && [ -n "$others" ]; then
    step 'etcd passes no more of these'
    run_tests etcd "^($others)\$"
    missing=$(comm -23 etcd.passed distdb.passed)
    [ -z "$missing" ] || fail 'only etcd passes these; with KEEP=1, see distdb.report' "$missing"
fi
