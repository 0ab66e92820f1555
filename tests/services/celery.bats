#!/usr/bin/env bats
# Celery with a pool of worker processes. After SIGTERM, its main process lets the running tasks
# finish and returns the others to the queue. A worker that gets SIGTERM itself loses its task.

load ../bats/common
load service

prepare() {
    prepare_service
    mkdir queue
    server=(celery --app tasks worker --concurrency 2 --pidfile server.pid
        --without-mingle --without-gossip --without-heartbeat)
    check='test -s ready'
}

# Enqueues a task. Celery's own client takes a second to start, and lets workers see partial files.
request() {
    cat >"$1.part" <<END
{"body": "[[\"$1\"], {}, {}]", "content-type": "application/json", "content-encoding": "utf-8",
 "headers": {"task": "tasks.work", "id": "$1"},
 "properties": {"delivery_tag": "$1", "delivery_info": {"exchange": "", "routing_key": "celery"}}}
END
    mv "$1.part" "queue/$1.celery.msg"
}

slow_work() {
    local name=slow$BASHPID
    request "$name"
    eventually grep -qsx "$name" finished
}

is_shutting_down() {
    [ ! -e ready ]
}

# After SIGHUP, Celery waits for its tasks, and only then executes itself again.
reload_during_work() {
    begin_slow_work
    reload
    eventually grep -q 'Restarting celery worker' server.log
    sleep "$SHUTDOWN_SECONDS"
    finish_slow_work
    eventually grep -qsx 2 ready
    serves_more_requests
}

# Each task has run exactly once, or is still in the queue.
check_stored_data() {
    diff <(sort succeeded) <({ grep -v slow finished && queued_tasks; } | sort)
}

queued_tasks() {
    find queue -name '*.msg' -exec jq -r .headers.id {} +
}

@test "Celery, run directly, loses nothing in a reload, a restart and a stop" {
    run_directly
    reload_during_work
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "Celery loses nothing in a reload and a stop" {
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}

@test "Celery loses nothing in a restart" {
    run_in_unit
    restart_during_work
    stop
    nothing_is_lost
}

@test "Celery behind a script without exec loses nothing in a restart and a stop" {
    printf '%s\n' "${server[*]}" 'echo "Celery has ended"' >start.sh
    server=(sh start.sh)
    exit_code=143
    run_in_unit
    restart_during_work
    stop_during_work
    nothing_is_lost
}
