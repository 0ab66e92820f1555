# Ports and background processes of a scenario. sweep.sh ends whatever is left.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

declare -A pids=() servers=()

# Below the ports that Linux gives to outgoing connections. The random start keeps runs apart.
next_port=$((10000 + SRANDOM % 22000))

is_listening() {
    local port
    printf -v port %04X "$1"
    grep -qsE "^ *[0-9]+: [0-9A-F]+:$port [0-9A-F:]+ 0A " /proc/net/tcp /proc/net/tcp6
}

# Sets each of the named variables to a free port.
pick_ports() {
    local variable
    for variable; do
        while is_listening $((++next_port)); do :; done
        printf -v "$variable" %d $next_port
    done
}

# Starts a program that may end by itself. It writes to NAME.log, and reads $input if that is set.
background() {
    local name=$1
    shift
    : >>"$dir/$name.log"
    "$@" >>"$dir/$name.log" 2>&1 <"${input:-/dev/null}" &
    pids[$name]=$!
    disown
}

# Starts a program that must run until it is stopped.
serve() {
    background "$@"
    servers[$1]=yes
}

has_ended() {
    ! kill -0 "${pids[$1]}" 2>/dev/null
}

check_servers() {
    local name
    for name in "${!servers[@]}"; do
        ! has_ended "$name" || fail "$name has ended by itself"
    done
}

# stop SIGNAL NAME
stop() {
    check_servers
    unset "servers[$2]"
    kill "-$1" "${pids[$2]}"
    eventually has_ended "$2"
}
