# Machines with one configuration. Machine N has the address $net.N, and runs nodeN.
# shellcheck shell=bash disable=SC2154,SC2034  # common.bash shares its variables.

mode=raft

prepare() {
    net=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
    seeds=$net.1,$net.2,$net.3
    new_secret secret
}

new_secret() {
    (umask 077 && ctl secret >"$1")
}

# boot N [FLAG...]
boot() {
    listen=$net.$1:7101 start_node "node$1" --secret-file "${secret:-secret}" --join "$seeds" "${@:2}"
}

# Creates a cluster of three machines, with these flags.
form() {
    local n
    for n in 1 2 3; do
        boot $n "$@"
    done
    ctl --node node1 init
    await_members 1 2 3
}

await_members() {
    local n
    for n; do
        wait_for "node$n" "members=$#"
    done
}

wipe() {
    kill_node "node$1"
    rm -r "data-node$1"
}

# says N TEXT: whether `explain` has it.
says() {
    [[ $(ctl --node "node$1" explain || true) == *"$2"* ]]
}

is_empty() {
    [ "$(of "node$1" status cluster)" = null ] && [ ! -e "data-node$1/node" ]
}
