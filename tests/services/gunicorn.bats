#!/usr/bin/env bats
# gunicorn behind a start script without `exec`. SIGTERM ends the script at once, while gunicorn and
# its workers finish their requests.

load ../bats/common
load service

prepare() {
    prepare_service
    gunicorn=(gunicorn --bind "$host:8080" --workers 2 --pid server.pid --no-control-socket web)
    printf '%s\n' "${gunicorn[*]}" 'echo "gunicorn has ended"' >start.sh
    server=(sh start.sh)
    exit_code=143
    has_launcher=true
    has_script=true
}

@test "gunicorn behind a script, run directly, loses nothing in a reload, a restart and a stop" {
    run_directly
    reload_during_work
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "gunicorn behind a script loses nothing in a reload and a stop" {
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}

@test "gunicorn behind a script loses nothing in a restart" {
    run_in_unit
    restart_during_work
    stop
    nothing_is_lost
}

@test "gunicorn without a script loses nothing in a reload through the unit and a stop" {
    server=("${gunicorn[@]}")
    exit_code=0
    has_launcher=false
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}
