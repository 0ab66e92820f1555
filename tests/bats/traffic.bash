# Helpers for tests that count requests and bytes. Load it after common.
# shellcheck shell=bash

# Relays the socket `relay.sock` to a node, and appends all lines to `sent` and `received`.
start_relay() {
    echo "tee -a sent | socat - 'UNIX-CONNECT:$(socket "$1")' | tee -a received" >relay
    reset_traffic
    background socat UNIX-LISTEN:relay.sock,fork EXEC:'sh relay' 2>/dev/null
    eventually test -S relay.sock
}

reset_traffic() {
    : >sent
    : >received
}

# Fails unless both directions together had fewer bytes than this.
traffic_is_below() {
    local bytes
    bytes=$(cat sent received | wc -c)
    echo "$bytes bytes"
    [ "$bytes" -lt "$1" ]
}

# The requests with this operation.
requests() {
    grep "\"op\":\"$1\"" sent || true
}

# has_requests COUNT OPERATION: whether there were at least so many.
has_requests() {
    [ "$(requests "$2" | wc -l)" -ge "$1" ]
}
