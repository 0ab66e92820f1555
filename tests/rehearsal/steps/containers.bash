# Three containers of the image form a second cluster. systemd-nspawn runs them, with the user,
# entry point, variables and volumes that the image declares, and with a read-only root.
# shellcheck shell=bash disable=SC2154  # rehearse.sh shares its variables.

# A host has a network, an unpacked image, and volumes that start as copies of its directories.
add_host() {
    mkdir -p "hosts/$1"/{rootfs,volumes}
    tar -xf "hosts/$(jq -r '.[0].Layers[0]' hosts/manifest.json)" -C "hosts/$1/rootfs"
    jq -r '.config.Volumes | keys[] | .[1:]' "$image_config" |
        env -C "hosts/$1/rootfs" xargs cp -a --parents -t ../volumes
    ip netns add "host$1"
    ip link add name "port$1" up master switch type veth peer name eth0 netns "host$1"
    printf '%s\n' "address add $NET.$1/24 dev eth0" 'link set '{lo,eth0}' up' | ip -netns "host$1" -batch -
}

# start_container N HOSTNAME
start_container() {
    jq --arg host "$dir/hosts/$1" --arg name "$2" --arg flags "$(recipe --secret-file | xargs)" '.config | {
        ociVersion: "1.0.0",
        hostname: $name,
        root: {path: "rootfs", readonly: true},
        process: {
            user: (.User / ":" | map(tonumber) | {uid: .[0], gid: .[1]}),
            args: (.Entrypoint + $flags / " "),
            env: .Env,
            noNewPrivileges: true
        },
        mounts: [
            (.Volumes | keys[] | {destination: ., source: "\($host)/volumes\(.)"}),
            {destination: "/run/secrets/distdb", source: "\($host)/../secret"}
            | .type = "bind"
        ]
    }' "$image_config" >"hosts/$1/config.json"
    serve "container$1" exec_bundle "$1"
    eventually prints '*distdb_ready*' http "http://$NET.$1:9101/metrics"
}

exec_bundle() {
    enter_cgroup "$1"
    exec nsenter --net="/run/netns/host$1" systemd-nspawn --oci-bundle "$dir/hosts/$1" --machine "host$1" \
        --register=no --keep-unit --console=pipe --kill-signal=TERM --link-journal=no --resolv-conf=off
}

daemon_of() {
    pgrep -P "${pids[container$1]}" -x distdbd
}

# in_container N ARGUMENT...: runs the image's distdbctl, as an engine's `exec` would.
in_container() {
    local variables
    mapfile -t variables < <(jq -r '.config.Env[]' "$image_config")
    env -i "${variables[@]}" nsenter --all --target "$(daemon_of "$1")" --setuid 65532 --setgid 65532 \
        distdbctl --timeout 1m "${@:2}"
}

three_containers_form_a_cluster() {
    expect 'created*' in_container 32 init
    for n in 31 32 33; do
        eventually prints '*3 of 3*' in_container $n health
    done
    expect '' in_container 31 put deployed yes
    expect yes in_container 33 get deployed
    expect 65532 ps -o uid:1= "$(daemon_of 31)"
}

a_new_container_continues_with_the_volume() {
    eventually prints '*3 of 3*' in_container 31 health
    expect '*"node":"host31"*"incarnation":2,*' in_container 31 call status
}

mkdir hosts
tar -xf shared/image.tar -C hosts
image_config=hosts/$(jq -r '.[0].Config' hosts/manifest.json)
for n in 31 32 33; do
    add_host $n
done
install -o 65532 -m 0400 <(hosts/31/rootfs/usr/bin/distdbctl secret) hosts/secret
for n in 31 32 33; do
    start_container $n host$n
done
judge three_containers_form_a_cluster

stop TERM container31
start_container 31 renamed
judge a_new_container_continues_with_the_volume

for n in 31 32 33; do
    stop TERM container$n
done
