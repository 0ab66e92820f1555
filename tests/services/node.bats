#!/usr/bin/env bats
# Node's `cluster`, started by `npm start`. npm forwards SIGTERM, and the primary stops its worker.
# A signal for the process group would reach the primary twice, and kill the worker.

load ../bats/common
load service

prepare() {
    prepare_service
    export npm_config_cache=$dir/npm npm_config_update_notifier=false
    cp "$programs/server.js" .
    # Without `exec`, npm forwards signals to a shell, and not to Node.
    start_script "exec node server.js $host"
    server=(npm start)
    has_launcher=true
}

start_script() {
    echo "{\"scripts\": {\"start\": \"$1\"}}" >package.json
}

@test "npm start, run directly, loses nothing in a reload, a restart and a stop" {
    run_directly
    reload_during_work
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "npm start loses nothing in a reload and a stop" {
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}

@test "npm start loses nothing in a restart" {
    run_in_unit
    restart_during_work
    stop
    nothing_is_lost
}

@test "Node without npm loses nothing in a reload through the unit and a stop" {
    server=(node server.js "$host")
    has_launcher=false
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}

@test "npm start loses nothing in a restart if its shell ends before Node" {
    start_script "node server.js $host; echo 'Node has ended'"
    exit_code=143
    run_in_unit
    restart_during_work
    stop_during_work
    nothing_is_lost
}
