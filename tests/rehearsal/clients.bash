# The cluster's users. They record what they see in the directory `shared`, for judges.bash:
#   writes       TIME acknowledged|refused|unknown KEY [ERROR]; each key is written once
#   job          TIME TOKEN MACHINE, five times a second
#   watch-NAME   put KEY ..., for each event
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

CONFIGMAPS=/api/v1/namespaces/load/configmaps
CONFIGMAP_KEYS=/registry/configmaps/load/
# Enough to keep a write in flight at each gateway.
RUSH_WRITERS=12
# The writes of one curl.
BATCH=20

# The prefix that each watch follows.
declare -A watches=()

start_clients() {
    local n
    step 'kube-apiserver and Patroni start'
    # It compacts more often than by default, so that the quiet watches outlast their history.
    programs=$kubernetes start_apiserver "$endpoints" --etcd-compaction-interval 3m \
        --etcd-cafile ca.crt --etcd-certfile client.crt --etcd-keyfile client.key
    programs=$kubernetes create_objects
    programs=$kubernetes expect '*created' kubectl create namespace load
    start_primary_and_replica "$endpoints" \
        "protocol: https, cacert: $dir/ca.crt, cert: $dir/client.crt, key: $dir/client.key"

    step 'the watches, the writers and the job start'
    install -m 0666 /dev/null shared/writes
    install -m 0666 /dev/null shared/job
    touch shared/writing
    first_revision=$(field Revision put begin now)
    watches+=([kubernetes]=$CONFIGMAP_KEYS [etcdctl]=socket/ [etcdctl-quiet]=quiet/)
    background watch-kubernetes resume kubernetes configmap_events
    background watch-etcdctl resume etcdctl gateway_events socket/
    background watch-etcdctl-quiet resume etcdctl-quiet gateway_events quiet/
    for n in "${running[@]}"; do
        start_local_clients "$n"
    done
    serve steady write_configmaps steady shared/writing --rate 10/s
    for ((n = 1; n <= RUSH_WRITERS; n++)); do
        serve "rush$n" write_configmaps "rush$n" rush
    done
    expect OK etcdctl put quiet/first quiet/first
    all_writers_succeed
    job_runs
}

# They run as an ordinary member of the group distdb. Only the job is ever restarted.
start_local_clients() {
    local run="systemd-run --uid app -E DISTDB_RUNTIME_DIR=/run/distdb -E DISTDB_NODE=node$1"
    local watch="-p StandardError=journal distdbctl watch --prefix --from $first_revision"
    watches+=([machine$1]=socket/ [machine$1-quiet]=quiet/)
    operate "$1" <<END
useradd --groups distdb app
$run --unit watch -p StandardOutput=append:/srv/watch-machine$1 $watch socket/
$run --unit quiet -p StandardOutput=append:/srv/watch-machine$1-quiet $watch quiet/
$run --unit writer /opt/writer.sh
sed "s/@HOSTNAME@/\$(hostname)/" /opt/job.service >/etc/systemd/system/job.service
systemctl start job
END
}

# write_configmaps NAME FILE [FLAG OF curl...]: creates ConfigMaps whenever the file exists.
write_configmaps() {
    local first=0 name status outcome error
    while [ -e shared/writing ]; do
        [ -e "$2" ] || { sleep 0.5 && continue; }
        while read -r name status; do
            outcome=acknowledged error=
            if [ "$status" != 201 ]; then
                outcome=unknown error="$status $(jq -c .message "/run/$1-$((${name#*-} - first))" || true)"
                [[ ! $error =~ etcdserver:\ (no leader|server stopped|too many requests) ]] || outcome=refused
            fi
            echo "$EPOCHREALTIME $outcome $CONFIGMAP_KEYS$name $error" >>shared/writes
        done < <(post_batch "$1" $first "${@:3}" 2>&1 || true)
        first=$((first + BATCH))
    done
}

# post_batch NAME FIRST [FLAG OF curl...]: prints each object's name and HTTP status to stderr.
post_batch() {
    local n name requests=()
    for ((n = 0; n < BATCH; n++)); do
        name=$1-$(($2 + n))
        requests+=(--next "${CURL[@]:1}" --no-show-error --max-time 60 "$server$CONFIGMAPS"
            --json "{\"metadata\": {\"name\": \"$name\"}}" --output "/run/$1-$n"
            --write-out "%{stderr}$name %{http_code}\n")
    done
    curl "${@:3}" "${requests[@]:1}"
}

# Runs a command while Kubernetes writes as fast as it can.
in_rush() {
    touch rush
    eventually has_written "$(wc -l <shared/writes)" "${CONFIGMAP_KEYS}rush$RUSH_WRITERS-"
    "$@"
    rm rush
}

# has_written LINE PREFIX: whether a write was acknowledged after that line of the record.
has_written() {
    grep -qF " acknowledged $2" < <(tail -n "+$(($1 + 1))" shared/writes || true)
}

# write_ballast N MEGABYTES: random values, which nothing can compress.
write_ballast() {
    operate "$1" "for _ in {1..$(($2 * 4))}; do
        head -c 250000 /dev/urandom | distdbctl --timeout 1m put ballast -; done"
}

stop_writers() {
    local name n
    check_servers
    rm shared/writing
    for name in steady $(seq -f 'rush%.0f' $RUSH_WRITERS); do
        unset "servers[$name]"
    done
    for name in steady $(seq -f 'rush%.0f' $RUSH_WRITERS); do
        eventually has_ended "$name"
    done
    for n in "${running[@]}" "${agents[@]}"; do
        eventually prints inactive property "$n" writer ActiveState
    done
}

# resume NAME COMMAND: a watch of etcd ends when its member has no leader, and applications resume it.
# The command gets the last revision seen, and prints "put KEY REVISION" or "progress - REVISION".
resume() {
    local revision
    echo "progress - $first_revision" >"shared/watch-$1"
    for _ in {1..100}; do
        revision=$(tail -n 1 "shared/watch-$1" | cut -d ' ' -f 3)
        echo "$(date -u +%T) watching after revision $revision"
        "${@:2}" "$revision" >>"shared/watch-$1" || true
        sleep 1
    done
}

# The apiserver has no cache of ConfigMaps, so this watch reaches the store.
configmap_events() {
    "${CURL[@]}" "$server$CONFIGMAPS?watch=true&resourceVersion=$1" |
        jq --unbuffered -r --arg prefix $CONFIGMAP_KEYS 'if .type != "ADDED" then error(tojson) else
            .object.metadata | "put \($prefix)\(.name) \(.resourceVersion)" end'
}

# gateway_events PREFIX REVISION
gateway_events() {
    etcdctl watch --prefix "$1" --rev $(($2 + 1)) --progress-notify --write-out json |
        jq --unbuffered -rR 'if startswith("progress notify: ") then sub("notify:"; "-") else
            fromjson | .Events[]?.kv | "put \(.key | @base64d) \(.mod_revision)" end'
}
