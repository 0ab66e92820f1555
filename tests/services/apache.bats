#!/usr/bin/env bats
# Apache's prefork module finishes its requests after SIGWINCH. Whenever it stops, it sends SIGTERM to
# its own process group, which on a terminal includes distdbctl.

load ../bats/common
load service

# More than the buffers of a connection hold, so Apache is still sending while the client pauses.
DOWNLOAD_BYTES=$((64 * 1024 * 1024))

prepare() {
    # Root's workers run as the user `nobody`, who can't reach the test's directory.
    site=$(mktemp -d /tmp/distdb-apache-XXXXXX)
    prepare_service
    chmod 755 "$site"
    truncate --size $DOWNLOAD_BYTES "$site/download"
    echo 1 >"$site/version"
    chmod 644 "$site"/*
    cat >apache.conf <<END
LoadModule mpm_prefork_module /usr/lib/apache2/modules/mod_mpm_prefork.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
ServerName test
ServerRoot $dir
DefaultRuntimeDir $dir
PidFile server.pid
ErrorLog server.log
Listen $host:8080
DocumentRoot $site
$([ "$(id -u)" != 0 ] || printf 'User nobody\nGroup #%s\n' "$(id -g nobody)")
END
    server=(apache2 -f "$dir/apache.conf" -DFOREGROUND)
    check="curl -fs $url/version"
    stop_signal=WINCH
}

teardown() {
    rm -rf "$site"
    stop_service
}

request() {
    curl -fsS -m "$WAIT_SECONDS_MAX" -o /dev/null "$url/version"
}

slow_work() {
    slow_download $DOWNLOAD_BYTES
}

@test "Apache, run directly, loses nothing in a restart and a stop" {
    run_directly
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "Apache loses nothing in a restart and a stop" {
    run_in_unit
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "Apache serves again after a restart on a terminal" {
    start_single
    ctl put config/web/RELEASE 1
    background env SHELL=bash script -qec \
        "echo \$\$ >exec.pid; exec $bin/distdbctl exec config/web/ --restart -- ${server[*]}" /dev/null
    eventually sh -c "$check"
    server_pid=$(<server.pid)
    ctl put config/web/RELEASE 2
    eventually has_successor
    eventually sh -c "$check"
    kill "$(<exec.pid)"
    wait "$helper"
}
