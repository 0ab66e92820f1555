# Machines with systemd, for the shell that runs an example. A machine is a directory, an address of
# the loopback, and the processes whose DESTDIR is that directory. All share one working directory,
# so files need not be copied between them.
# shellcheck shell=bash disable=SC2154  # common.bash and examples.bash have the variables.

unset DISTDB_DATA_DIR

# The following commands run on this machine. $network stands for the manual's "10.0.0.".
use() {
    HOSTNAME=$1
    case $1 in
        db*) machine_address=$network${1#db} ;;
        web*) machine_address=${network}1${1#web} ;;
        *) machine_address=${network}20 ;;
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

# start_members COUNT [SETTING...]: a cluster of db1 and so on, as in the tutorial. It ends on db1.
start_members() {
    local n
    (umask 077 && distdbctl secret >./secret)
    for ((n = $1; n > 0; n--)); do
        use "db$n"
        install -m 0400 secret "$DESTDIR/etc/distdb.secret"
        printf '%s\n' "DISTDB_SECRET_FILE=$DESTDIR/etc/distdb.secret" "DISTDB_JOIN=${network}1" "${@:2}" \
            >"$DESTDIR/etc/distdb/db$n.env"
        systemctl enable --now "distdbd@db$n"
    done
    distdbctl init
    distdbctl wait "members=$1" --timeout 1m
    eventually distdbctl health
}

# start_agent MACHINE ROLE: enrols it through the member in use.
start_agent() {
    local member=$HOSTNAME
    (umask 077 && distdbctl member invite --agent "$2" >token)
    use "$1"
    install -m 0400 token "$DESTDIR/etc/distdb.token"
    printf '%s\n' DISTDB_AGENT=true "DISTDB_JOIN_FILE=$DESTDIR/etc/distdb.token" >"$DESTDIR/etc/distdb/$1.env"
    systemctl enable --now "distdbd@$1"
    distdbctl wait synced
    use "$member"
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

# The programs under test are in PATH already. Other examples test the installation.
apt() {
    :
}

# Everything runs as the user of the test, so this only checks that the file exists.
chown() {
    [ -e "${*: -1}" ]
}

useradd() {
    mkdir -p "$DESTDIR/home/${*: -1}"
}

# Only checks that the package creates this user.
userdel() {
    grep -q "^u $1 " "$root/distdbd/systemd/distdb.sysusers"
}

# The machine of the test may have that group, and must keep it.
groupdel() {
    userdel "$1"
}

hostname() {
    echo "$machine_address "
}

dig() {
    command dig "${@/#@127.0.0.1/@$machine_address}"
}

# Lets `distdbctl --host USER@MACHINE` reach the machine in use. As sshd does, it runs the command
# that authorized_keys forces. A test may put a change of the user into $LOGIN.
start_sshd() {
    mkdir "$EXAMPLE/bin"
    cat >"$EXAMPLE/bin/ssh" <<END
#!/bin/sh
forced=\$(sed -n 's/^restrict,command="\(.*\)" ssh-.*/\1/p' "$DESTDIR/home/\${3%@$HOSTNAME}/.ssh/authorized_keys")
exec env -u DISTDB_HOST DISTDB_RUNTIME_DIR="$DISTDB_RUNTIME_DIR" ${LOGIN:-} sh -c "\${forced:?}"
END
    chmod +x "$EXAMPLE/bin/ssh"
    PATH=$EXAMPLE/bin:$PATH
}

systemctl() {
    local unit verb=$1
    shift
    [ "$1" != --now ] || { verb+=' --now' && shift; }
    for unit; do
        case $verb in
            'enable --now') echo "$unit" >>"$DESTDIR/enabled" && start_unit "$unit" ;;
            'disable --now') sed -i "/^$unit\$/d" "$DESTDIR/enabled" && stop_units "$unit" ;;
            start) start_unit "$unit" ;;
            stop) stop_units "$unit" ;;
            restart) stop_units "$unit" && start_unit "$unit" ;;
            *) false ;;
        esac || return
    done
}

# Runs the ExecStart of a packaged unit, or of one that the example has written.
start_unit() {
    local file=$DESTDIR/etc/systemd/system/$1.service text settings=() command
    if [[ $1 == *.timer ]]; then
        [ -e "$root/distdbd/systemd/${1%@*}@.timer" ]
        return
    elif [[ $1 == *@* ]]; then
        text=$(sed "s|%i|${1#*@}|g; s|/usr/local/bin/||; s#\([= ]-\?\)/\(etc\|var\)/#\1$DESTDIR/\2/#g
            s| /run/distdb| $DISTDB_RUNTIME_DIR|" "$root/distdbd/systemd/${1%@*}@.service")
    else
        text=$(<"$file")
        mapfile -t settings < <(sed -n 's/^Environment=//p' <<<"$text" | xargs -r printf '%s\n')
    fi
    file=$(sed -n 's/^EnvironmentFile=//p' <<<"$text")
    if [[ $file == /* || -e ${file#-} ]]; then
        mapfile -t settings <"${file#-}" || return
    fi
    # xargs removes quotes, as systemd does.
    mapfile -t command < <(sed -n 's/^ExecStart=//p' <<<"$text" | xargs printf '%s\n')
    env "DISTDB_LISTEN=$machine_address:7101" "DISTDB_DNS_LISTEN=$machine_address:8600" \
        "${settings[@]}" "${command[@]}" </dev/null >>"$DESTDIR/$1.log" 2>&1 &
    echo $! >"$DESTDIR/$1.pid"
    disown
    [[ $1 != distdbd@* ]] || eventually distdbctl --node "${1#*@}" live &>/dev/null
}

# Takes a name or a pattern.
stop_units() {
    local file
    for file in "$DESTDIR"/${1%.service}.pid; do
        [ -e "$file" ] || continue
        kill "$(<"$file")" 2>/dev/null || true
        eventually refute kill -0 "$(<"$file")" 2>/dev/null || return
        rm "$file"
    done
}
