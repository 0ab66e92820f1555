# Prometheus scrapes the client ports, with queries like those of etcd's alerts and dashboard.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

query() {
    http "http://127.0.0.1:$port/api/v1/query" --data-urlencode "query=$1" |
        jq -r '.data.result[].value[1]'
}

start_cluster
pick_ports port
cat >rules.yml <<RULES
groups: [{name: etcd, rules: [{alert: NoLeader, expr: etcd_server_has_leader == 0, for: 2s}]}]
RULES
cat >prometheus.yml <<CONFIG
global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [rules.yml]
scrape_configs:
  - job_name: etcd
    static_configs:
      - targets: [$(printf '"127.0.0.1:%s", ' "${client_ports[@]}")]
CONFIG
serve prometheus prometheus --config.file prometheus.yml --storage.tsdb.path series \
    --web.listen-address "127.0.0.1:$port"
firing='count(ALERTS{alertname="NoLeader",alertstate="firing"})'

step 'a sound cluster has the series, and no alert'
background watcher etcdctl watch k
eventually prints 3 query 'sum(etcd_server_has_leader)'
eventually prints 1 query 'sum(etcd_server_is_leader)'
expect OK etcdctl put k v
eventually prints 1 query 'sum(grpc_server_handled_total{grpc_method="Put",grpc_code="OK"})'
watches='{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}'
eventually prints 1 query "sum(grpc_server_started_total$watches) - sum(grpc_server_handled_total$watches)"
eventually prints 3 query 'count(etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes < 0.1)'
eventually prints 3 query 'count(histogram_quantile(0.99, etcd_disk_wal_fsync_duration_seconds_bucket) > 0)'
eventually prints 6 query 'count(histogram_quantile(0.99, etcd_network_peer_round_trip_time_seconds_bucket) > 0)'
expect '' query "$firing"

kill_leader
eventually prints 2 query 'count(changes(etcd_server_leader_changes_seen_total[5m]) > 0 and up == 1)'
step 'the alert fires when the majority is lost, and ends when it returns'
stop KILL "$store$follower"
unset "running[follower]"
eventually prints 1 query "$firing"
restart_killed
eventually prints '' query "$firing"
