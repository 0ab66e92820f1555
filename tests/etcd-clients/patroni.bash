# Patroni with two PostgreSQL servers, pg1 and pg2.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

LEADER_KEY=/service/shop/leader

# PostgreSQL refuses root, so root runs it as nobody. The programs are in root's home and work
# only there, so nobody keeps the capability to read; the securebit makes access(2) honor it.
as_user=()
mkdir postgres
if [ "$(id -u)" = 0 ]; then
    chown nobody postgres
    as_user=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups --securebits +no_setuid_fixup
        --inh-caps +dac_read_search --ambient-caps +dac_read_search)
fi
export PGPASSWORD
PGPASSWORD=$(openssl rand -hex 16)

# configure N ENDPOINTS [SETTINGS OF etcd3]. The TTL is the shortest that Patroni accepts.
configure() {
    local hosts=${2//https:/http:}
    cat >"postgres/pg$1.yml" <<YAML
scope: shop
name: pg$1
etcd3: {hosts: "${hosts//http:\/\//}", username: patroni, password: patroni-password${3:+, $3}}
restapi: {listen: "127.0.0.1:${rest_ports[$1]}", connect_address: "127.0.0.1:${rest_ports[$1]}"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 9}
  initdb: [no-sync, {locale: C}]
postgresql:
  listen: 127.0.0.1:${sql_ports[$1]}
  connect_address: 127.0.0.1:${sql_ports[$1]}
  bin_dir: $programs
  data_dir: $dir/postgres/pg$1
  pgpass: $dir/postgres/pg$1.pgpass
  authentication:
    superuser: {username: postgres, password: "$PGPASSWORD"}
    replication: {username: replicator, password: "$PGPASSWORD"}
  pg_hba: [host all all 127.0.0.1/32 md5, host replication all 127.0.0.1/32 md5]
  basebackup: [no-sync, {checkpoint: fast}]
  parameters:
    {fsync: "off", shared_buffers: 8MB, unix_socket_directories: "", dynamic_shared_memory_type: mmap}
watchdog: {mode: "off"}
YAML
}

start_patroni() {
    configure "$@"
    HOME=$dir/postgres TMPDIR=$dir/postgres TZ=GMT \
        serve "pg$1" "${as_user[@]}" "$programs/patroni" "$dir/postgres/pg$1.yml"
}

rest() {
    http "http://127.0.0.1:${rest_ports[$1]}$2" "${@:3}"
}

sql() {
    "$programs/psql" -XAtq -h 127.0.0.1 -p "${sql_ports[$1]}" -U postgres -c "$2"
}

await_primary() {
    eventually prints '*' rest "$1" /primary --fail
    eventually prints f sql "$1" 'select pg_is_in_recovery()'
    expect "pg$1" etcdctl get $LEADER_KEY --print-value-only
}

# replicates FROM TO: adds a row.
replicates() {
    sql "$1" "insert into orders values ($((++rows)))"
    eventually prints "$rows" sql "$2" 'select count(*) from orders'
}

# The leader key never lapsed, and pg1 never gave up its role.
check_steady() {
    await_primary 1
    expect "$elected" field CreateRevision get $LEADER_KEY
    expect '*"timeline": 1[,}]*' rest 1 /patroni
    ! grep -i demot pg1.log || fail 'pg1 was demoted'
    replicates 1 2
}

# start_primary_and_replica ENDPOINTS [SETTINGS OF etcd3]
start_primary_and_replica() {
    pick_ports 'rest_ports[1]' 'rest_ports[2]' 'sql_ports[1]' 'sql_ports[2]'
    start_patroni 1 "$@"
    await_primary 1
    start_patroni 2 "$@"
    sql 1 'create table orders (id int)'
    rows=0
    replicates 1 2
    eventually prints '*' rest 2 /replica --fail
    elected=$(field CreateRevision get $LEADER_KEY)
}
