# The filer of SeaweedFS keeps its directories in keys, with a zero byte before each name.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

filer() {
    http --fail-with-body "http://127.0.0.1:$filer_port/$1" "${@:2}"
}

upload() {
    echo "$2" >content
    eventually prints '*"size":*' filer "$1" --upload-file content
}

names() {
    filer "$1" --header 'Accept: application/json' | jq -r '.Entries[]?.FullPath'
}

start_cluster
pick_ports {master,volume,filer}_{port,grpc}
mkdir volumes
cat >filer.toml <<CONFIG
[etcd]
enabled = true
servers = "${endpoints//http:\/\//}"
key_prefix = "seaweedfs."
timeout = "20s"
CONFIG
serve weed "$programs/weed" server -dir volumes -ip 127.0.0.1 -ip.bind 127.0.0.1 -filer \
    -master.telemetry=false -master.volumeSizeLimitMB 16 -volume.max 32 -volume.minFreeSpace 0 \
    -master.port "$master_port" -master.port.grpc "$master_grpc" \
    -volume.port "$volume_port" -volume.port.grpc "$volume_grpc" \
    -filer.port "$filer_port" -filer.port.grpc "$filer_grpc" -filer.localSocket "$dir/filer.sock"
eventually is_listening "$filer_port"

step 'files are stored, and listed in pages'
for name in docs/{b,a,c,old/d} docs2/e; do
    upload "$name" "text of $name"
done
expect 'text of docs/a' filer docs/a
expect '/docs/a /docs/b /docs/c /docs/old' names docs/
expect '/docs/b /docs/c' names 'docs/?lastFileName=a&limit=2'
expect '*"seaweedfs./docs\\x00a"*' field Key get seaweedfs./docs --prefix --keys-only

kill_leader
step 'files are replaced, renamed and deleted'
upload docs/b replaced
expect replaced filer docs/b
expect '' filer 'docs/z?mv.from=/docs/a' --request POST
expect '' filer 'docs/old?recursive=true' --request DELETE
expect '/docs/b /docs/c /docs/z' names docs/
expect 'text of docs/a' filer docs/z
expect /docs2/e names docs2/
