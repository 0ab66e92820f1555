# A kube-apiserver, and the objects that the scenarios keep in it.
# ConfigMaps are read from the store directly; all other kinds go through the watch cache.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# Together, the ConfigMaps fill several of distdb's pages.
OBJECTS=30
CONFIGMAP_BYTES=30000
# The most that Kubernetes accepts.
SECRET_BYTES=1048576

pick_ports api_port
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >tokens.csv
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=apiserver \
    -addext subjectAltName=IP:127.0.0.1 -keyout api.key -out api.crt 2>/dev/null
CURL=(curl --silent --show-error --no-buffer --cacert api.crt --header "Authorization: Bearer $token")
server=https://127.0.0.1:$api_port

kubectl() {
    "$programs/kubectl" --server "$server" --certificate-authority api.crt --token "$token" \
        --request-timeout 30s "$@"
}

# api PATH [ARGUMENT...]: cheaper than kubectl, and it never repeats a request.
api() {
    "${CURL[@]}" --max-time 30 "$server$1" "${@:2}"
}

# query PATH FILTER
query() {
    api "$1" | jq -r "$2"
}

# start_apiserver ENDPOINTS [FLAG...]: a second one needs its own $apiserver (a name) and $api_port.
start_apiserver() {
    # Collecting garbage less often saves much of the CPU time of a start.
    GOGC=400 serve "${apiserver:-apiserver}" "$programs/kube-apiserver" --etcd-servers "$1" "${@:2}" \
        --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$api_port" \
        --endpoint-reconciler-type none --service-cluster-ip-range 10.0.0.0/24 \
        --tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens.csv \
        --service-account-key-file api.crt --service-account-signing-key-file api.key \
        --service-account-issuer "$server" --watch-cache-sizes 'configmaps#0'
    eventually is_listening "$api_port"
    eventually prints ok api /readyz
}

widget_definition() {
    cat <<'YAML'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.distdb.test}
spec:
  group: distdb.test
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
YAML
}

# Events are the objects that have a lease.
objects() {
    jq -n --argjson count $OBJECTS --argjson bytes $CONFIGMAP_BYTES '
        {apiVersion: "v1", kind: "List", items: [
            (range($count) | {metadata: {name: "item\(100 + .)"}} |
                . + {apiVersion: "v1", kind: "ConfigMap", data: {text: ("x" * $bytes)}},
                . + {apiVersion: "distdb.test/v1", kind: "Widget", spec: {size: 1}}),
            {apiVersion: "v1", kind: "Event", metadata: {name: "opened"},
                involvedObject: {namespace: "shop"}}]}'
}

create_objects() {
    step 'a namespace, a CRD, a Secret of 1 MiB, and other objects'
    expect '*created' kubectl create namespace shop
    expect '*created' kubectl create --validate=false -f <(widget_definition)
    eventually prints widgets query /apis/distdb.test/v1 '.resources[0].name'
    eventually prints '*widgets*' kubectl api-resources --api-group distdb.test
    head -c $SECRET_BYTES /dev/urandom >secret
    expect '*created' kubectl -n shop create secret generic large --from-file secret
    expect '*opened created' kubectl -n shop create --validate=false -f <(objects)
    check_secret
}

check_secret() {
    kubectl -n shop get secret large -o 'jsonpath={.data.secret}' | base64 -d | cmp - secret
}

declare -A PATHS=([configmap]=/api/v1/namespaces/shop/configmaps
    [widget]=/apis/distdb.test/v1/namespaces/shop/widgets)

list_version() {
    query "${PATHS[$1]}?limit=1" .metadata.resourceVersion
}

# start_watch KIND VERSION
start_watch() {
    background "watch-$1" "${CURL[@]}" "$server${PATHS[$1]}?watch=true&resourceVersion=$2"
}

# Waits until the watch of a kind has had exactly these events.
watched() {
    eventually prints "$2" jq -r '.type, .object.metadata.name // .object.message' "watch-$1.log"
}
