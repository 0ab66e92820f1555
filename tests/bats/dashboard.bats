#!/usr/bin/env bats
# Runs the queries of the Grafana dashboard in a real Prometheus, which scrapes a real cluster.
# Grafana itself does not run: the helpers below fill in its variables, and map values to words.

load common
load agents

mode=raft
dashboard=$root/distdbd/dashboard.json

# Starts three members. node1 reads the size of its machine's memory from the file ./meminfo.
start_members() {
    local flags=(--metrics 0 --enable-faults --quota 1M) name
    cat /proc/meminfo >meminfo
    mkdir wrapped
    printf '#!/bin/bash\nexec unshare --mount sh -ec %q - %q "$@"\n' \
        'mount --bind meminfo /proc/meminfo; exec "$@"' "$bin/distdbd" >wrapped/distdbd
    chmod +x wrapped/distdbd
    bin=$dir/wrapped spawn_node node1 --bootstrap "${flags[@]}"
    eventually answers node1
    for name in node2 node3; do
        start_node "$name" --join "$(invite node1)" "${flags[@]}"
    done
    eventually has_voters node1 3
}

start_prometheus() {
    local targets
    targets=$(sed -n 's/.*serving metrics.*:\([0-9]*\)$/"127.0.0.1:\1"/p' node?.log | paste -sd ,)
    echo "scrape_configs: [{job_name: east, scrape_interval: ${slowness}s,
        static_configs: [{targets: [$targets]}]}]" >prometheus.yml
    started_at=$EPOCHSECONDS
    background prometheus --config.file prometheus.yml --storage.tsdb.path tsdb \
        --web.listen-address 127.0.0.1:0 2>prometheus.log
    eventually grep -q 'msg="Listening on"' prometheus.log
    api=http://$(grep -oP 'msg="Listening on".* address=\K\S+' prometheus.log)/api/v1
}

# query ENDPOINT EXPRESSION [CURL_FLAG...]: prints Prometheus' answer.
query() {
    curl -s --noproxy '*' "$api/$1" --data-urlencode "query=${2//'$job'/east}" "${@:3}"
}

# Prints each query with the window that Grafana gives a rate: four times the query's minimum
# interval, which is 15 s by default. The scrape interval here stands for Prometheus' default, 1m.
expressions() {
    jq -r --argjson slowness "$slowness" '.panels[].targets[]
        | {"15s": 1, "1m": 4}[.interval // "15s"] as $scrapes
        | .expr | gsub("\\$__rate_interval"; "\($scrapes * $slowness)s")' "$dashboard"
}

# shows TITLE PATTERN: succeeds if the text in this panel of the top row matches the pattern.
shows() {
    local panel text
    panel=$(jq -c --arg title "$1" '.panels[] | select(.title == $title)' "$dashboard")
    text=$(query query "$(jq -r '.targets[0].expr' <<<"$panel")" |
        jq -r --argjson panel "$panel" '$panel.fieldConfig.defaults as $field
            | [.data.result[].value[1] | $field.mappings[0].options[.].text // .]
            | if . == [] then $field.noValue else join(" and ") end')
    echo "$1: $text"
    [[ $text =~ ^($2)$ ]]
}

# Succeeds if the expression has had a value other than NaN since Prometheus started.
has_result() {
    query query_range "$1" -d "start=$started_at" -d "end=$EPOCHSECONDS" -d step=0.5 |
        grep -qE ',"-?[0-9][0-9.e+-]*"\]'
}

@test "each query has a result, and the top row follows the cluster through its faults" {
    command -v prometheus >/dev/null || skip 'prometheus is not installed'
    unshare --mount mount -t tmpfs tmpfs /run 2>/dev/null || skip 'mounting takes root'
    export DISTDB_NODE=node1
    start_members
    start_prometheus

    # A new and idle cluster. A rate needs two scrapes, or Prometheus would miss the first failure.
    eventually has_result 'count(rate(distdb_request_failures_total{code="quota"}[1m])) == 3'
    eventually shows Leader elected
    for title in 'Not ready' 'Failures, 5 min' Behind 'Low on memory' 'Agents away'; do
        eventually shows "$title" 0
    done
    eventually shows 'Write time' 'no writes'
    eventually shows 'Backup age' never
    job_query=$(jq -r '.templating.list[] | select(.name == "job").query' "$dashboard")
    [[ $job_query =~ ^label_values\((.*),\ job\)$ ]]
    eventually has_result "${BASH_REMATCH[1]}{job=\"east\"}"

    # These faults leave a majority. The put after the fault gives node3 a write to stall on.
    start_agent web1 --join "$(invite node1 --agent web)"
    ctl backup saved
    [ "$(leader node1)" != node3 ] || ctl member transfer node1
    ctl --node node3 fault disk 60s
    ctl put key value
    kill_node web1
    head -c 1000000 /dev/zero >value
    ctl put large <value
    expect 75 ctl put over-quota <value
    echo 'MemTotal: 1024 kB' >meminfo
    for title in 'Not ready' Behind 'Low on memory' 'Agents away'; do
        eventually shows "$title" 1
    done
    eventually shows 'Failures, 5 min' '[1-9][0-9]*'
    eventually shows 'Write time' '[0-9.]+'
    eventually shows 'Backup age' '[0-9]+'

    # A dead member is counted once.
    kill_node node3
    eventually shows Behind 0
    eventually shows 'Not ready' 1

    kill_node node2
    eventually shows Leader none
    eventually shows 'Agents away' unknown
    mapfile -t expressions < <(expressions)
    [ ${#expressions[@]} -ge 20 ]
    for expression in "${expressions[@]}"; do
        eventually has_result "$expression"
    done

    # When no member answers, the top row must not show 0, or that there never was a backup.
    kill_node node1
    eventually shows 'Not ready' 3
    for title in Leader Behind 'Low on memory' 'Backup age'; do
        eventually shows "$title" unknown
    done
}

@test "each query uses the selected data source and job" {
    jq -e '[.. | .datasource? | objects | .uid] | unique == ["${datasource}"]' "$dashboard"
    jq -r '.panels[].targets[].expr' "$dashboard" >expressions
    refute grep -P '\b(up|(distdb|process)_\w+)\b(?!\{job="\$job")' expressions
}

@test "each rate is taken over several of Prometheus' default scrape intervals" {
    jq -e '[.panels[].targets[] | select(.expr | contains("$__rate_interval")).interval]
        | unique == ["1m"]' "$dashboard"
}

@test "the manual describes each panel" {
    diff <(jq -r '.panels[].title' "$dashboard") \
        <(sed -n '/^## Dashboard/,/^## Alerts/ s/^| \*\*\([^*]*\)\*\*.*/\1/p' "$root/distdbctl/manual/monitoring.md")
}
