# kube-apiserver and kubectl: objects, paged lists, watches, a failover, and compaction.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# shellcheck source=tests/etcd-clients/kubernetes.bash
source "$here/kubernetes.bash"

# The pages of a list show the state at its first page.
check_pages() {
    local kind=$1 path=${PATHS[$1]} next
    expect "$(seq -s ' ' -f 'item%.0f' 100 $((99 + OBJECTS)))" \
        kubectl -n shop get "$kind" --chunk-size 7 --no-headers -o custom-columns=:.metadata.name
    api "$path?limit=10" >page.json
    expect "10 $((OBJECTS - 10))" jq '(.items | length), .metadata.remainingItemCount' page.json
    next=$(jq -r .metadata.continue page.json)
    expect '*deleted*' kubectl -n shop delete "$kind" item110
    expect "$((OBJECTS - 10)) item110" query "$path?continue=$next" '.items | length, .[0].metadata.name'
    expect $((OBJECTS - 1)) query "$path" '.items | length'
}

# A write of another kind leaves the cache behind, until it requests the store's progress.
list_comes_from_cache() {
    api "${PATHS[configmap]}/item100" --request PATCH --output /dev/null \
        --header 'Content-Type: application/merge-patch+json' --data "{\"data\":{\"n\":\"$RANDOM\"}}"
    expect $((OBJECTS - 1)) query "${PATHS[widget]}" '.items | length'
    api /metrics >metrics
    grep -qE '^apiserver_watch_cache_consistent_read_total.*fallback="false".*"widgets".*success="true"' metrics
}

# change KIND NAME: a creation, an update and a deletion
change() {
    local path=${PATHS[$1]} json=(--header 'Content-Type: application/json') version
    api "$path/item101" | jq "{apiVersion, kind, metadata: {name: \"$2\"}}" >new.json
    api "$path" "${json[@]}" --data @new.json >created.json
    version=$(jq -r .metadata.resourceVersion created.json)
    refused_with AlreadyExists "$path" "${json[@]}" --data @new.json
    expect '*labeled' kubectl -n shop label "$1" "$2" color=red --resource-version "$version"
    refused_with Conflict "$path/$2" --request PUT "${json[@]}" --data @created.json
    expect '*"Success"*' api "$path/$2" --request DELETE
}

refused_with() {
    expect "*\"reason\":*\"$1\"*" api "${@:2}"
}

start_cluster
step 'the apiserver gets ready'
start_apiserver "$endpoints"
create_objects
expect '[1-9]*' field Lease get /registry/events/shop/opened
expect '*labeled' kubectl -n shop label secret large color=red
old_version=$(list_version configmap)

step 'paged lists, and a consistent list from the cache'
check_pages configmap
check_pages widget
eventually list_comes_from_cache

step 'watches without and with the cache'
for kind in configmap widget; do
    start_watch $kind "$(list_version $kind)"
    change $kind early
    watched $kind 'ADDED early MODIFIED early DELETED early'
done

kill_leader
step 'the same watches go on'
for kind in configmap widget; do
    change $kind late
    watched $kind 'ADDED early MODIFIED early DELETED early ADDED late MODIFIED late DELETED late'
done
eventually prints ok api /readyz

# Compacting this often would have cut short the lists and watches above.
step 'a restarted apiserver compacts the history'
stop KILL apiserver
start_apiserver "$endpoints" --etcd-compaction-interval 1s
eventually prints Expired \
    query "${PATHS[configmap]}?limit=1&resourceVersionMatch=Exact&resourceVersion=$old_version" .reason
expect '*"code":410*' api "${PATHS[configmap]}?watch=true&resourceVersion=$old_version"
expect $((OBJECTS - 1)) query "${PATHS[configmap]}" '.items | length'
eventually prints $((OBJECTS - 1)) query "${PATHS[widget]}" '.items | length'
check_secret
