# A slow link and a steady writer, for render_reloads.bats. Load it after common.
# shellcheck shell=bash

# Relays the socket `relay.sock` to a node, and delays the node's reports of progress. As on an
# agent behind a slow link, such a report is then older than the changes that arrive before it.
start_overtaking_relay() {
    cat >relay <<END
socat - 'UNIX-CONNECT:$(socket "$1")' | while IFS= read -r line; do
    case \$line in
        *'"fresh"'*) { sleep 0.3; printf '%s\n' "\$line"; } & ;;
        *) printf '%s\n' "\$line" ;;
    esac
done
END
    background socat UNIX-LISTEN:relay.sock,fork EXEC:'sh relay' 2>/dev/null
    eventually test -S relay.sock
}

change_steadily() {
    while ctl put "$1" $RANDOM; do sleep 0.05; done
}
