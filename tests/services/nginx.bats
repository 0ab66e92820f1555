#!/usr/bin/env bats
# nginx finishes its requests after SIGQUIT, and cuts them off after SIGTERM.

load ../bats/common
load service

# More than the buffers of a connection hold, so nginx is still sending while the client pauses.
DOWNLOAD_BYTES=$((64 * 1024 * 1024))

prepare() {
    prepare_service
    server=(nginx -e stderr -c "$dir/nginx.conf")
    stop_signal=QUIT
    truncate --size $DOWNLOAD_BYTES download
    configure 1
}

# Root's workers would run as the user `nobody`, who can't read the directory of the test.
configure() {
    cat >nginx.conf <<END
$([ "$(id -u)" != 0 ] || echo 'user root;')
daemon off;
worker_processes 2;
pid $dir/server.pid;
error_log stderr;
events {}
http {
    access_log off;
$(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $dir/$kind;"; done)
    server {
        listen $host:8080;
        location / { return 200 $1; }
        location /download { root $dir; }
    }
}
END
}

slow_work() {
    slow_download $DOWNLOAD_BYTES
}

@test "nginx, run directly, loses nothing in a reload, a restart and a stop" {
    run_directly
    reload_during_work
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "nginx loses nothing in a reload and a stop" {
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}

@test "nginx loses nothing in a restart" {
    run_in_unit
    restart_during_work
    stop
    nothing_is_lost
}
