# A private PostgreSQL on the address $host. Load it after service.
# shellcheck shell=bash
# The variables are shared with service.bash and the tests.
# shellcheck disable=SC2034,SC2154

# Debian keeps the server's programs out of PATH, in a directory for each version.
if ! command -v initdb >/dev/null; then
    PATH=$(printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort -V | tail -n 1 | xargs dirname):$PATH
fi

prepare_postgresql() {
    # PostgreSQL refuses to run as root, and the user `nobody` can't reach the test's directory.
    data=$(mktemp -d /tmp/distdb-postgresql-XXXXXX)
    prepare_service
    unset "${!PG@}"
    as_owner=(env --chdir "$data")
    if [ "$(id -u)" = 0 ]; then
        chown nobody "$data"
        as_owner+=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)
    fi
    export PGHOST=$host PGPORT=5432 PGUSER=postgres PGDATABASE=postgres LC_ALL=C
    # Without a password, each user of this machine could run programs as the server's owner.
    export PGPASSWORD=$SRANDOM$SRANDOM$SRANDOM
    "${as_owner[@]}" tee password <<<"$PGPASSWORD" >/dev/null
    "${as_owner[@]}" initdb --no-sync --username postgres --auth scram-sha-256 --pwfile password \
        --pgdata cluster >/dev/null
    echo 'host all all 127.0.0.0/8 scram-sha-256' >"$data/cluster/pg_hba.conf"
    server=("${as_owner[@]}" postgres -D cluster -h "$host" -k '')
    check=pg_isready
    pid_file=$data/cluster/postmaster.pid
    stop_signal=INT
}

teardown() {
    local pid
    # After SIGKILL, the server's shared memory would stay allocated.
    if pid=$(head -n 1 "$pid_file" 2>/dev/null) && kill -QUIT "$pid" 2>/dev/null; then
        eventually has_ended "$pid" || true
    fi
    rm -rf "$data"
    stop_service
}

sql() {
    psql --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 "$@"
}
