# Helpers for tests with agents. Load it after common.
# shellcheck shell=bash
# The variables are shared with common.bash and the tests.
# shellcheck disable=SC2004,SC2034,SC2154

# spawn_agent NAME [FLAG...]
spawn_agent() {
    "$bin/distdbd" --agent --node "$1" --data-dir "$dir/data-$1" "${@:2}" \
        >>"$dir/$1.log" 2>&1 </dev/null 3>&- 4>&- &
    pids[$1]=$!
}

# The same, and waits until it serves, and could be killed without forgetting the members.
start_agent() {
    spawn_agent "$@"
    wait_for "$1" synced
    eventually grep -qs address "$dir/data-$1/agent.json"
}

# The member that an agent uses.
member_of() {
    ctl --node "$1" call status | grep -oP 'is connected to \K\w+'
}
