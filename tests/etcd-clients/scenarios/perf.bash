# etcdctl's own benchmark, whose keys are random bytes.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

start_cluster
kill_leader
restart_killed

step 'a minute of writes'
before=$(field Revision get any)
# Its verdict on speed depends on the machine's other work, so it is only shown.
etcdctl check perf >perf.out 2>&1 || true
grep -aoE '(PASS|FAIL|Slowest|Stddev).*' perf.out | tee verdict | sed 's/^/        /'
expect '*Throughput*' cat verdict
not grep -i error verdict
(($(field Revision get any) > before + 1000)) || fail 'it has written fewer than 1,000 keys'
expect 0 field Count get /etcdctl-check-perf/ --prefix
