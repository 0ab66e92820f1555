# Helpers for the tests of exec --rollout. Load it after common and jobs.
# shellcheck shell=bash
# The variables are shared with common.bash and the tests.
# shellcheck disable=SC2004,SC2016,SC2034,SC2154

# The service notes its start in `runs`. What it does then depends on V, and on files with its name.
# With `hold_second.V`, the second start with that value creates `hold.V`.
write_service() {
    cat >service <<'END'
echo "$1 $V" >>runs
[ ! -e "hold_second.$V" ] || [ "$(grep -c " $V\$" runs)" != 2 ] || touch "hold.$V"
[ "$V" != crash ] && [ ! -e "crash.$V" ] || exit 3
exec tail -f /dev/null
END
    touch runs
    declare -gA machines=()
}

# start_machine NAME [FLAG...]: its check fails for V=bad*, and while `sick.NAME` or `sick.NAME.V`
# exists. It does not answer while `hold.V` exists.
start_machine() {
    local check="while [ -e hold.\$V ]; do sleep 0.1; done
        [ \"\${V#bad}\" = \"\$V\" ] && [ ! -e sick.$1 ] && [ ! -e sick.$1.\$V ]"
    background "$bin/distdbctl" exec app/ --restart --rollout web --check "$check" \
        --check-timeout "${CHECK_TIMEOUT:-${slowness}s}" "${@:2}" -- sh service "$1" 2>>"$1.said"
    machines[$1]=$helper
}

# run_batch_job NAME SECONDS: runs a service that works for this long, and then exits with 0.
run_batch_job() {
    ctl exec app/ --restart --rollout web -- sh -c 'echo "$0 $V" >>runs; sleep "$1"' "$1" "$2"
}

# Starts these machines with V=1, and waits until that is recorded as good.
start_machines() {
    local name
    ctl put app/V 1
    for name; do start_machine "$name"; done
    for name; do eventually runs_with "$name" 1; done
    eventually has_record good
}

# The values with which a machine has started its service.
values_of() {
    sed -n "s/^$1 //p" runs | xargs
}

runs_with() {
    [ "$(values_of "$1")" = "$2" ]
}

# The machines that have run a value.
machines_with() {
    sed -n "s/ $1\$//p" runs | xargs
}

has_record() {
    ctl get "rollout/web/$1" >/dev/null
}

# record_is_since NAME REVISION
record_is_since() {
    [ "$(ctl get "rollout/web/$1" | scalar revision)" -ge "$2" ]
}

stop_machine() {
    kill "${machines[$1]}"
    wait "${machines[$1]}" || true
}

is_idle() {
    ! has_record trying && ! ctl leader rollout/web/lock >/dev/null
}

all_say() {
    local name
    for name in "${@:2}"; do eventually grep -q "$1" "$name.said"; done
}
