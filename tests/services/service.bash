# Runs a real server under load, either directly or in the unit of the manual (commands/jobs.md,
# "Rolling out changes"), and reloads, restarts and stops it. Load it after ../bats/common.
#
# The file of a server sets these variables in `prepare`, after `prepare_service`:
#   server        the command, as an array
#   check         a shell command that succeeds while the server is healthy
#   stop_signal   the value of --stop-signal; empty if the server stops on SIGTERM
#   exit_code     how the command exits after a stop
#   pid_file      where the server writes its process id
#   has_launcher  true if the command starts the server as a child, and dies of SIGHUP
#   has_script    true if that command is a script without `exec`, which forwards no signal
# It may replace the functions under "A web server" below, and any step that its server does differently.
# shellcheck shell=bash
# The variables are shared with common.bash and the tests.
# shellcheck disable=SC2034,SC2154

mode=raft
programs=$root/tests/services/programs

DRAIN_SECONDS=$slowness
# A shutdown lasts this long. That is more than the 1 s that a service's leftovers get, and the 2 s of
# a pipe's reader.
SHUTDOWN_SECONDS=3
# The load ends after this many requests, even if a test hangs.
REQUESTS_MAX=2000

prepare_service() {
    export no_proxy='*' PYTHONPATH=$programs PYTHONDONTWRITEBYTECODE=1 TMPDIR=$dir
    host=127.$((RANDOM % 250 + 1)).$((RANDOM % 250)).$((RANDOM % 250 + 1))
    url=http://$host:8080
    check="curl -fs $url/"
    pid_file=server.pid
    stop_signal=''
    exit_code=0
    has_launcher=false
    has_script=false
    echo 1 >version
    touch succeeded failed
}

teardown() {
    stop_service
}

stop_service() {
    touch finish
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 25 server.log failed || true
    stop_nodes
}

# --- A web server

# request NUMBER: one short request of the load.
request() {
    curl -fsS -m "$WAIT_SECONDS_MAX" -o /dev/null "$url/"
}

# Work that creates the file `began`, and succeeds some time after the file `finish` appears.
slow_work() {
    curl -fsS -o /dev/null "$url/slow"
}

# slow_download BYTES: other slow work, for a server of files. It pauses in mid-download.
slow_download() {
    [ "$(curl -fsS "$url/download" | count_bytes_after_pause)" = "$1" ]
}

count_bytes_after_pause() {
    dd bs=1 count=1 status=none >began.part
    mv began.part began
    eventually test -e finish
    cat began - | wc -c
}

is_shutting_down() {
    ! curl -s -m 1 -o /dev/null "$url/"
}

# configure VERSION: changes what the server reads in a reload.
configure() {
    echo "$1" >version
}

is_reloaded() {
    [ "$(curl -fs "$url/")" = 2 ]
}

# Checks what only this kind of server can lose, after it has stopped.
check_stored_data() {
    :
}

# --- The two ways to run a server. $main_pid is the process that a service manager would signal.

run_directly() {
    runner=direct
    start_directly
    start_load
}

# The file `registered` stands in for the key of `register`.
start_directly() {
    background "${server[@]}" >>server.log 2>&1
    main_pid=$helper
    eventually sh -c "$check" >/dev/null
    touch registered
}

run_in_unit() {
    runner=unit
    start_single
    export DISTDB_NODE=node1
    ctl put config/web/RELEASE 1
    background "$bin/distdbctl" exec config/web/ --or-stale --restart \
        --rollout web --check "$check" --check-timeout "${WAIT_SECONDS_MAX}s" \
        --kill-after "${WAIT_SECONDS_MAX}s" -- \
        "$bin/distdbctl" register web "$host" --start-anyway \
        --check "$check" --drain "${DRAIN_SECONDS}s" ${stop_signal:+--stop-signal "$stop_signal"} -- \
        "${server[@]}" >>server.log 2>&1
    main_pid=$helper
    ctl wait rollout web
    start_load
}

is_registered() {
    case $runner in
        direct) [ -e registered ] ;;
        unit) holds node1 services/web/node1 "$host" ;;
    esac
}

begin_stop() {
    server_pid=$(head -n 1 "$pid_file")
    if [ "$runner" = unit ]; then
        kill -TERM "$main_pid"
        return
    fi
    rm registered
    sleep "$DRAIN_SECONDS"
    kill "-${stop_signal:-TERM}" "$main_pid"
    ! $has_script || kill -TERM "$server_pid"
}

await_stop() {
    local status=0
    eventually has_ended "$main_pid"
    wait "$main_pid" || status=$?
    [ "$status" = "$exit_code" ] || { echo "exit code $status, not $exit_code" && false; }
    case $runner in
        # A start script without `exec` ends before its server.
        direct) eventually has_ended "$server_pid" ;;
        unit) has_ended "$server_pid" && lacks node1 services/web/node1 ;;
    esac
}

begin_restart() {
    case $runner in
        direct) begin_stop ;;
        unit)
            server_pid=$(head -n 1 "$pid_file")
            ctl put config/web/RELEASE 2
            ;;
    esac
}

await_restart() {
    case $runner in
        direct)
            await_stop
            start_directly
            ;;
        unit) ctl wait rollout web ;;
    esac
    has_ended "$server_pid"
    has_successor
}

# Sends SIGHUP as the manual's ExecReload does, unless that would only kill a launcher.
reload() {
    configure 2
    if $has_launcher; then
        kill -HUP "$(head -n 1 "$pid_file")"
    else
        kill -HUP "$main_pid"
    fi
}

has_ended() {
    ! grep -qs '^State:.[^Z]' "/proc/$1/status"
}

# Whether a server has started after the one that is being stopped.
has_successor() {
    [ -s "$pid_file" ] && [ "$(head -n 1 "$pid_file")" != "$server_pid" ]
}

# --- The load

start_load() {
    background send_requests
    load_pid=$helper
    serves_more_requests
}

# Like a load balancer, this sends requests only while the server is registered.
send_requests() {
    local number
    for ((number = 1; number <= REQUESTS_MAX; number++)); do
        [ ! -e enough ] || return 0
        if is_registered; then
            if request "$number" 2>>failed; then
                echo "$number" >>succeeded
            else
                echo "request $number failed" >>failed
            fi
        fi
        sleep 0.05
    done
    echo 'the load ended before the test' >>failed
}

serves_more_requests() {
    eventually has_served $(($(wc -l <succeeded) + 10))
}

has_served() {
    (($(wc -l <succeeded) >= $1))
}

begin_slow_work() {
    rm -f began finish
    background slow_work
    slow_pid=$helper
    eventually test -e began
}

finish_slow_work() {
    touch finish
    eventually has_ended "$slow_pid"
    wait "$slow_pid"
}

# Keeps the server in its shutdown, during which nothing may kill it or start its successor.
prolong_shutdown() {
    eventually is_shutting_down
    sleep "$SHUTDOWN_SECONDS"
    refute has_ended "$server_pid"
    refute has_successor
    [ "$runner" = direct ] || refute has_ended "$main_pid"
    finish_slow_work
}

# --- What the tests do. Each ends with a stop, and then with `nothing_is_lost`.

reload_during_work() {
    begin_slow_work
    reload
    eventually is_reloaded
    finish_slow_work
    serves_more_requests
}

restart_during_work() {
    begin_slow_work
    begin_restart
    prolong_shutdown
    await_restart
    serves_more_requests
}

stop_during_work() {
    begin_slow_work
    begin_stop
    prolong_shutdown
    await_stop
}

stop() {
    begin_stop
    await_stop
}

nothing_is_lost() {
    touch enough
    wait "$load_pid"
    [ ! -s failed ]
    check_stored_data
}
