#!/usr/bin/env bats
# Times, durations, sizes and settings, as people type them and as tools print them.

load common

mode=raft

# One hour ahead of UTC; this needs no database of zones.
ZONE=CET-1

check() {
    "$bin/distdbd" --node n --data-dir data --check-config "$@"
}

check_new() {
    check --listen 127.0.0.1:0 --bootstrap "$@"
}

@test "get --at and --restore --at read what date and history print" {
    export TZ=$ZONE
    start_single
    background eval 'exec "$bin/distdbctl" backup --follow follow 2>follow.log'
    eventually ctl backup verify follow
    ctl put k good
    good=$(date +%s)
    has_passed() { [ "$(date +%s)" -gt "$1" ]; }
    eventually has_passed $((good + 1))
    ctl put k mistake
    for form in -Is -Ins -R --rfc-3339=ns '+%a %b %e %T %Z %Y' '+%b %d %T local' +@%s.%N; do
        expect 0 ctl get k --at "$(LC_ALL=C date -d @$((good + 1)) "$form")"
        [ "$output,$stderr" = good, ]
    done
    [ "$(ctl get k --at "$(ctl history k | head -n 1 | cut -f 3)")" = good ]
    typed=$(date -d @$((good + 1)) '+%F %T')
    expect 2 ctl revert k "$typed"
    [[ $stderr == *"${typed/ /T}Z"*"${typed/ /T}+01:00"* ]]
    expect 2 ctl revert k "${typed}Z"
    [[ $stderr == *future* ]]
    [ "$(TZ=UTC ctl get k --at "$(date -u -d @$((good + 1)) '+%F %T')")" = good ]
    is_followed() { [ "$(ctl backup verify follow | grep ^revision)" = $'revision\t3' ]; }
    eventually is_followed
    expect 78 check --listen 127.0.0.1:0 --restore follow --at "$typed"
    [[ $stderr == *"${typed/ /T}Z"*"${typed/ /T}+01:00"* ]]
    start_node old --restore follow --at "$typed local"
    [ "$(ctl --node old get k)" = good ]
    # A time that is left over from the restore is ignored, even if it has no zone.
    kill_node old
    rm data-old/settings.json
    start_node old --restore follow --at "$typed"
    [ "$(ctl --node old get k)" = good ]
}

@test "a zone that the machine doesn't know is never taken for UTC" {
    TZ=Mars/Olympus expect 2 ctl get k --at '2026-01-31 12:00 local'
    [[ $stderr == *Mars/Olympus*tzdata* ]]
}

@test "a capital M is refused, also in a batch" {
    start_single
    expect 2 ctl put k v --ttl 5M
    [[ $stderr == *'5m for minutes'*5months* ]]
    expect 2 ctl batch <<<$'put a 1 --ttl 5m\nput b 2 --ttl 5M'
    [[ ${lines[1]} == error*5months* && $(ctl list --keys) == a ]]
}

@test "a typed node or socket beats both variables, and the library refuses DISTDB_HOST" {
    start_single
    start_node staging --bootstrap
    ctl --node node1 put k test
    ctl --node staging put k staging
    DISTDB_SOCKET=$(socket staging)
    export DISTDB_SOCKET DISTDB_NODE=staging
    [ "$(ctl --node node1 get k) $(ctl get k --socket "$(socket node1)")" = 'test test' ]
    [ "$(DISTDB_NODE=node1 ctl get k) $(ctl --node '' get k)" = 'staging staging' ]
    ctl delete --all --node node1
    DISTDB_HOST=db1 expect 1 "$bin/examples/counter"
    [[ $stderr == *DISTDB_HOST* && $(ctl list) == $'k\tstaging' ]]
}

@test "a settings file may have other cases, quotes, comments and CRLF" {
    export DISTDB_LISTEN=$'127.0.0.1:0\r' DISTDB_BOOTSTRAP=$'"True"\r' DISTDB_QUOTA='2 GiB # all'
    export DISTDB_MODE=Causal DISTDB_RESTORE_ONLY=false DISTDB_SEATS=$'5\r' DISTDB_JOIN='""'
    expect 0 check
    [ -z "$stderr" ]
    background "$bin/distdbd" --node n --data-dir data 2>n.log
    eventually answers n
    DISTDB_OUTPUT=$'JSON\r' DISTDB_NODE='"n"' ctl mode list | grep -q '"causal"'
}

@test "warnings and errors name the variable" {
    DISTDB_HISTORY_AEG=1h expect 78 check_new
    [[ $stderr == *HISTORY_AEG*DISTDB_HISTORY_AGE* ]]
    DISTDB_LISTN=127.0.0.1:0 expect 78 check --bootstrap
    [[ $stderr == *DISTDB_LISTN*DISTDB_LISTEN* ]]
    for setting in QUOTA=lots MODE=paxos HEARTBEAT_INTERVAL=100 SOCKET_GROUP=nosuchgroup MOVED=maybe \
        ELECTION_TIMEOUT=1000 QUOTA=2048 RESTORE=missing TRACE=missing/trace; do
        expect 78 env "DISTDB_$setting" "$bin/distdbd" --node n --data-dir data --check-config \
            --listen 127.0.0.1:0 --bootstrap
        [[ ${stderr##*$'\n'distdbd:} == *"DISTDB_${setting%=*}"* ]]
    done
    DISTDB_QUOTA=lots expect 78 check_new --quota much
    [[ $stderr != *DISTDB_QUOTA* ]]
    DISTDB_TIMEOUT=never expect 2 ctl get k
    [[ $stderr == *DISTDB_TIMEOUT* ]]
    DISTDB_SOCKET=$dir/none DISTDB_SESION=file expect 68 ctl get k --timeout 1ms
    [[ $stderr == *DISTDB_SESSION*DISTDB_SOCKET* ]]
    DISTDB_NODE=a/b expect 2 ctl get k
    [[ $stderr == *DISTDB_NODE* ]]
}

@test "--check-config only warns of a data directory that is still empty" {
    expect 0 check --listen 127.0.0.1:0
    [[ $stderr == *'a start needs --bootstrap, --join or --restore'* ]]
}

@test "--check-config refuses what the start refuses" {
    start_single
    # The node may be running.
    expect 0 "$bin/distdbd" --node node1 --listen "$(address node1)" --data-dir data-node1 --check-config
    kill_node node1
    cp -a data-node1 copy
    echo precious >file
    new='--node n --data-dir data --bootstrap --listen'
    while read -ra flags; do
        refused "${flags[@]}" --check-config
        [ ! -e data ]
        refused "${flags[@]}"
        rm -rf data
    done <<END
$new 7101
$new http://localhost:7101
$new 127.0.0.1:7101 --metrics 7101
$new 127.0.0.1:0 --advertise http://localhost:7101
$new 127.0.0.1:0 --trace file
$new 127.0.0.1:0 --runtime-dir file
--node n --listen 127.0.0.1:0 --data-dir data --restore file
--node n --listen 127.0.0.1:0 --data-dir data --join $NOWHERE,http://localhost:1
--node n --listen 127.0.0.1:0 --data-dir file/data --bootstrap
--node n --listen 127.0.0.1:0 --data-dir data-node1
--node node1 --listen 127.0.0.1:0 --data-dir copy
END
}

@test "SIGHUP does not end a node that is starting" {
    start_single
    ctl backup backup
    mkfifo slow
    spawn_node new --restore slow
    # This returns when the daemon has opened the other end.
    exec 5>slow
    kill -HUP "${pids[new]}"
    cat backup >&5
    exec 5>&-
    eventually answers new
    eventually grep -q 'ignoring SIGHUP' new.log
}

@test "root may check the settings of a node that another user runs" {
    [ "$(id -u)" = 0 ] || skip "only root can give a directory away"
    chown nobody "$DISTDB_RUNTIME_DIR"
    expect 0 check --listen 127.0.0.1:0 --bootstrap
    [[ $stderr == *'only if the daemon is started as root'* ]]
}

@test "no log level hides a warning about a setting" {
    DISTDB_HISTORY_MAX_DAYS=1 expect 0 check --listen 127.0.0.1:0 --bootstrap --log-level error
    [[ $stderr == *'did you mean DISTDB_HISTORY_'* ]]
}
