# The twelve machines of the tutorial, for the shell that runs its examples. A machine is a
# directory, an address of the loopback, and the processes whose DESTDIR is that directory. All
# share one working directory, so files need not be copied between them.
# shellcheck shell=bash disable=SC2154  # common.bash and examples.bash have the variables.

export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
unset DISTDB_DATA_DIR

# The following commands run on this machine. $network stands for the tutorial's "10.0.0.".
use() {
    HOSTNAME=$1
    case $1 in
        db*) machine_address=$network${1#db} ;;
        web*) machine_address=${network}1${1#web} ;;
    esac
    export DESTDIR=$EXAMPLE/$1 DISTDB_RUNTIME_DIR=$EXAMPLE/run/$1
    mkdir -p "$DISTDB_RUNTIME_DIR" "$DESTDIR"/{etc/distdb,etc/systemd/system,usr/local/bin,var/lib}
}

# Runs the function `step`, in which the page wraps an example, on each of these machines.
on_each() {
    local previous=$HOSTNAME machine
    for machine; do
        use "$machine"
        step
    done
    use "$previous"
}

power_off() {
    eventually kill_processes_of "$1"
}

# Succeeds once none was left to kill.
kill_processes_of() {
    local found
    found=$(grep -lsFzx "DESTDIR=$EXAMPLE/$1" /proc/[0-9]*/environ | cut -d/ -f3)
    [ -n "$found" ] || return 0
    xargs kill -KILL <<<"$found" 2>/dev/null
    return 1
}

power_on() {
    step() {
        local unit
        while read -r unit; do start_unit "$unit"; done <"$DESTDIR/enabled"
    }
    on_each "$@"
}

# The programs under test are in PATH already. manual.bats tests the installation.
apt() {
    :
}

hostname() {
    echo "$machine_address "
}

dig() {
    command dig "${@/#@127.0.0.1/@$machine_address}"
}

systemctl() {
    [ "$1 $2 $#" = 'enable --now 3' ]
    echo "$3" >>"$DESTDIR/enabled"
    start_unit "$3"
}

# Runs the ExecStart of a packaged unit, or of one that the tutorial has written.
start_unit() {
    local file=$DESTDIR/etc/systemd/system/$1.service text settings=() command
    if [[ $1 == *.timer ]]; then
        [ -e "$root/distdbd/systemd/${1%@*}@.timer" ]
        return
    elif [[ $1 == *@* ]]; then
        text=$(sed "s|%i|${1#*@}|g; s|/usr/local/bin/||; s#\([= ]\)/\(etc\|var\)/#\1$DESTDIR/\2/#g
            s| /run/distdb| $DISTDB_RUNTIME_DIR|" "$root/distdbd/systemd/${1%@*}@.service")
    else
        text=$(<"$file")
        # `register` would otherwise use the real host name.
        settings=("DISTDB_NODE=$HOSTNAME")
    fi
    file=$(sed -n 's/^EnvironmentFile=\//\//p' <<<"$text")
    [ -z "$file" ] || mapfile -t settings <"$file"
    # xargs removes quotes, as systemd does.
    mapfile -t command < <(sed -n 's/^ExecStart=//p' <<<"$text" | xargs printf '%s\n')
    env "DISTDB_LISTEN=$machine_address:7101" "DISTDB_DNS_LISTEN=$machine_address:8600" \
        "${settings[@]}" "${command[@]}" </dev/null >>"$DESTDIR/$1.log" 2>&1 &
    disown
    [[ $1 != distdbd@* ]] || eventually test -S "$DISTDB_RUNTIME_DIR/$HOSTNAME/control.sock"
}

agents_connected() {
    [[ $(distdbctl call status) == *"\"agents\":{\"connected\":$1,"* ]]
}

registered() {
    [ "$(distdbctl list services/web/ --count)" = "$1" ]
}

in_dns() {
    [ "$(dig @127.0.0.1 -p 8600 +short web.service.distdb | grep -c "^$network")" = "$1" ]
}

explains() {
    [[ $(distdbctl explain) == *"$1"* ]]
}

machines_that_failed() {
    grep -l 'GREETING: is not set' "$EXAMPLE"/web?/web.log | wc -l
}
