# One revision that changes 10,000 keys and more. Load it after common, agents and jobs.
# shellcheck shell=bash
# The variables are shared with common.bash and the tests.
# shellcheck disable=SC2154

# Prints YAML with 10,000 keys whose names begin with $1, and whose values have $2 bytes.
settings() {
    seq -f "$1%05g: $(printf "%0$2d" 1)" 10000
}

# Applies and reverts 10,000 keys in a cluster of three, and fails if that causes an election. The
# revision $before precedes them, and the file `wanted` has their export.
change_many_keys() {
    local term
    export DISTDB_NODE=node2
    term=$(of node1 status term)
    ((term > 0))
    ctl access allow role:deploy read,write app/
    start_agent agent --join "$(invite node1 --agent deploy)"
    before=$(ctl put app/first 1 -v)
    background "$bin/distdbctl" --node agent watch app/ --prefix --from $((before + 1)) -o json >events
    job backup --follow folder
    eventually ctl backup show folder

    settings a 330 >a.yaml
    ctl --node agent apply a.yaml app/ >changes
    has_lines changes 10000
    eventually has_lines events 10000
    [ "$(jq .revision events | uniq)" = $((before + 1)) ]
    ctl export app/ >wanted

    ctl delete app/first
    settings b 1 | ctl apply - app/ --from yaml --prune >changes
    has_lines changes 20000
    ctl put app/first 1
    ctl revert --prefix app/ $((before + 1)) >changes
    has_lines changes 20000
    ctl export app/ | cmp - wanted
    eventually have_one_state node1 node2 node3
    [ "$(of node1 status term)" = "$term" ]
}
