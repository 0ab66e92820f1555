# What the tutorial's hidden lines check on its machines.
# shellcheck shell=bash disable=SC2154  # common.bash and examples.bash have the variables.

export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1

agents_connected() {
    [[ $(distdbctl call status) == *"\"agents\":{\"connected\":$1,"* ]]
}

registered() {
    [ "$(distdbctl list services/web/ --count)" = "$1" ]
}

# Each answer has one of the addresses, so this asks often enough to get them all.
in_dns() {
    local names
    mapfile -t names < <(printf 'web.service.distdb\n%.0s' {1..200})
    [ "$(dig @127.0.0.1 -p 8600 +short "${names[@]}" | sort -u | grep -c "^$network")" = "$1" ]
}

explains() {
    [[ $(distdbctl explain) == *"$1"* ]]
}

machines_that_failed() {
    grep -l 'GREETING: is not set' "$EXAMPLE"/web?/web.log | wc -l
}
