#!/usr/bin/env bats
# Detected addresses beside the daemons of a release, in DISTDB_RELEASED_BIN.

load ../bats/common
load ../bats/network

released=$DISTDB_RELEASED_BIN/distdbd

form_released() {
    daemon=$released form
}

@test "a rolling upgrade corrects the addresses of members whose private interfaces are late" {
    form_released
    read -r first second last < <(by_id)
    for n in "$last" "$second" "$first"; do
        halt "$n"
        remove_address "$n" "$PRIVATE.$n"
        boot "$n"
        advertises "$n" "$PUBLIC.$n"
        add_address "$n" "$PRIVATE.$n"
        settles_at "$PRIVATE".{1,2,3}
        # A released member would take it for a copy if their link had begun with the old address.
        for m in 1 2 3; do
            ctl --node node$m debug bundle - >reports
            refute grep -a 'a copy' reports
        done
    done
    ctl --node node1 upgrade finalize
}

@test "the only upgraded member follows a new lease, whoever dials" {
    form_released
    addresses=("$PRIVATE".{1,2,3})
    read -r first _ last < <(by_id)
    for n in "$first" "$last"; do
        halt "$n"
        boot "$n"
        settles_at "${addresses[@]}"
        remove_address "$n" "$PRIVATE.$n"
        add_address "$n" "$PRIVATE.1$n"
        addresses[n - 1]=$PRIVATE.1$n
        settles_at "${addresses[@]}"
        [ "$(moves "$n")" = 1 ]
        halt "$n"
        daemon=$released boot "$n"
    done
}

@test "an upgraded member reports a released one that it can't reach" {
    form_released
    read -r first n _ < <(by_id)
    halt "$n"
    boot "$n"
    halt "$first"
    daemon=$released boot "$first" --advertise "$OTHER.$first:7101"
    eventually reports "$n" "can't reach node$first at its advertised address $OTHER.$first:7101"
}
