# Leaves the keys of `exec --rollout` for a recording, and checks that this tree acts on them.
# The rollout IT-NAME has one variable, in the key IT/rollouts/NAME/V. IT is `old` or `new`.
# It needs common.bash, and a test's directory.
# shellcheck shell=bash disable=SC2016,SC2154

# The service notes each value that it starts with. It exits at once with the value `bad`.
SERVICE='echo "$V" >>runs; [ "$V" != bad ] && exec tail -f /dev/null'

# start_service IT NAME [SHARED]: with the value `slow`, its turn does not end. With SHARED, the
# variable of IT-NAME is rolled out under the name IT-SHARED.
start_service() {
    : >runs
    background "$bin/distdbctl" exec "$1/rollouts/$2/" --restart --rollout "$1-${3:-$2}" \
        --check '[ "$V" != slow ]' --check-timeout 1h -- sh -c "$SERVICE"
    service=$helper
}

stop_service() {
    kill "$service"
    wait "$service" || true
}

has_run() {
    [ "$(xargs <runs)" = "$1" ]
}

# has_records IT NAME RECORDS: whether the rollout has exactly these keys, beside its processes'.
has_records() {
    local directory=rollout/$1-$2/
    [ "$(ctl list "$directory" --keys | sed "s|^$directory||; /^units/d" | xargs)" = "$3" ]
}

# is_good_since IT NAME REVISION
is_good_since() {
    [ "$(ctl get "rollout/$1-$2/good" | scalar revision)" -ge "$3" ]
}

# Leaves a rollout that is complete, one that is halted, and one whose process has died in its turn.
fill_rollouts() {
    local it=$1
    begin_rollout "$it" good
    roll_out "$it" good 2
    stop_service
    fill_halted_rollout "$it" halted
    begin_rollout "$it" interrupted
    ctl put "$it/rollouts/interrupted/V" slow
    eventually has_run '1 slow'
    kill -KILL "$service"
    # The lease of its lock must not end after the answers are recorded.
    eventually has_no_short_lease
    has_records "$it" interrupted 'good trying'
}

# fill_halted_rollout IT NAME
fill_halted_rollout() {
    begin_rollout "$1" "$2"
    ctl put "$1/rollouts/$2/V" bad
    eventually has_run '1 bad 1'
    eventually has_records "$1" "$2" 'failed good'
    stop_service
    eventually has_no_short_lease
}

# The leases of a rollout's lock and processes last for seconds. That of a count of crashes lasts ten
# minutes of the cluster's running time, which is longer than a recording and a test together.
has_no_short_lease() {
    ctl call lease_list | jq -e 'all(.result.leases[]; .ttl_ms > 60000)' >/dev/null
}

# begin_rollout IT NAME
begin_rollout() {
    ctl put "$1/rollouts/$2/V" 1
    start_service "$1" "$2"
    eventually has_records "$1" "$2" good
}

# roll_out IT NAME VALUE
roll_out() {
    local revision
    revision=$(ctl put "$1/rollouts/$2/V" "$3" -v)
    eventually is_good_since "$1" "$2" "$revision"
    eventually has_records "$1" "$2" good
}

# rollouts_go_on NODE IT: new processes continue what fill_rollouts has left.
rollouts_go_on() {
    local -x DISTDB_NODE=$1
    local it=$2
    start_service "$it" good
    eventually has_run 2
    roll_out "$it" good 3
    has_run '2 3'
    stop_service
    rollout_stays_halted "$1" "$it" halted
    rollout_stays_halted "$1" "$it" interrupted
}

# rollout_stays_halted NODE IT NAME: a new process gets the last good value, and not the current one.
rollout_stays_halted() {
    local -x DISTDB_NODE=$1
    start_service "$2" "$3" 2>service.log
    eventually grep -q "rollout $2-$3 is halted" service.log
    eventually has_records "$2" "$3" 'failed good'
    eventually has_run 1
    stop_service
}
