# shellcheck shell=bash
# The rows of bench/shell.sh for templates and DNS. That script sources this file.

: "${scene:?}" "${subnet:?}" "${IDLE_SECONDS:?}"

CHANGES=10

# write_templates PREFIX COUNT: stores keys, and writes a template that names each of them, and one
# that has their prefix.
write_templates() {
    store "$1%.0f" "$2" 192.0.2.1:80
    seq -f "{{$1%.0f}}" "$2" >"$scene/name.tmpl"
    printf '%s\n' "{{#each $1}}" '{{value}}' '{{/each}}' >"$scene/prefix.tmpl"
}

# change KEY VALUE: returns when the rendered file has the value.
change() {
    distdbctl put "$1" "$2"
    POLL_SECONDS=0.02 eventually grep -qx "$2" "$scene/rendered"
}

# start_render TEMPLATE KEY FLAG...: returns when it follows the changes of a key.
start_render() {
    launch distdbctl "${@:3}" render "$scene/$1.tmpl" "$scene/rendered"
    render=$!
    change "$2" "first-$render"
    change "$2" "second-$render"
}

# change_often KEY
change_often() {
    local n
    for ((n = 1; n <= CHANGES; n++)); do change "$1" "change-$n"; done
}

stop_render() {
    kill "$render"
    wait "$render" || true
}

change_cpu_rows() {
    local by before
    write_templates "of$1/" "$1"
    for by in name prefix; do
        start_render $by "of$1/1" --node node2
        before=$(sample_servers)
        change_often "of$1/1"
        row "a change of a template by $by, the members' CPU, ms" "$1 keys" \
            "$(figure "$(servers_us_since "$before") / 1000 / $CHANGES")"
        stop_render
    done
}

change_bytes_row() {
    local before
    write_templates "services/of$1/" "$1"
    start_render prefix "services/of$1/1" --socket "$scene/render.sock"
    before=$(relayed_bytes render)
    change_often "services/of$1/1"
    row 'a change of one instance, KB for a machine that renders all' "$1 instances" \
        "$(figure "($(relayed_bytes render) - $before) / 1000 / $CHANGES")"
    stop_render
}

far_render_rows() {
    local by began
    write_templates "far$1/" "$1"
    for by in name prefix; do
        began=$(now_us)
        distdbctl --node node2 render "$scene/$by.tmpl" "$scene/rendered" --once --quiet
        row "render --once by $by, members 20 ms apart, ms" "$1 keys" "$((($(now_us) - began) / 1000))"
    done
}

templates_rows() {
    local count render
    start_distdb
    start_relay render node2
    for count in 100 1000; do change_cpu_rows $count; done
    for count in 500 5000; do change_bytes_row $count; done
    set_round_trip 20
    for count in 15 150; do far_render_rows $count; done
}

# resolves ADDRESS SERVICE
resolves() {
    dig -r "@$1" -p 8600 +short +tcp +time=1 "$2.service.distdb" | grep -q ^192
}

# Each size has its own service, role, agent and distdb-dns, so that both rest at the same time.
dns_rows() {
    local sizes=(200 2000) before=() n name
    start_distdb
    for n in "${!sizes[@]}"; do
        name=of${sizes[n]}
        store "services/$name/%.0f" "${sizes[n]}" 192.0.2.1:80
        distdbctl access allow "role:$name" read "services/$name/" >/dev/null
        start_agent "$name" "$name"
        start_relay "$name" "$name"
        launch env -u DISTDB_NODE distdb-dns --socket "$scene/$name.sock" --listen "$subnet.$((n + 1)):8600"
        eventually resolves "$subnet.$((n + 1))" "$name"
    done
    for n in "${!sizes[@]}"; do before[n]=$(relayed_bytes "of${sizes[n]}"); done
    sleep "$IDLE_SECONDS"
    for n in "${!sizes[@]}"; do
        row 'distdb-dns that may read one service, KB in 10 s at rest' "${sizes[n]} instances" \
            "$(figure "($(relayed_bytes "of${sizes[n]}") - ${before[n]}) / 100 / $IDLE_SECONDS")"
    done
}
