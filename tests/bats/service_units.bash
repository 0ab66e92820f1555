# More of systemd and of the package than machines.bash has, for the runbooks about an
# administrator's own services: `Environment=`, drop-ins, groups and upgrades. A page loads this
# file after `machines`. Unlike there, a service gets no DISTDB_NODE unless its unit sets that.
# shellcheck shell=bash disable=SC2154  # machines.bash and examples.bash have the variables.

# The ids of the manual's users, and of their groups. The machine of the test needs no such accounts.
declare -A ACCOUNT_IDS=([distdb]=61000 [shop]=61001 [www-data]=61002)

# machines.bash still starts the package's units, and handles the verbs that it knows.
eval "basic_$(declare -f start_unit)"
eval "basic_$(declare -f systemctl)"

systemctl() {
    [ "$1" = daemon-reload ] || basic_systemctl "$@"
}

# unit_setting UNIT NAME: a line for each value in the administrator's unit file and its drop-ins.
unit_setting() {
    cat "$DESTDIR/etc/systemd/system/$1".service{,.d/*.conf} 2>/dev/null |
        sed -n "s/^$2=//p"
}

# Each unit's process gets RELEASE, the version of the package that was installed at its start.
start_unit() {
    local -x RELEASE=''
    [ ! -e "$DESTDIR/release" ] || RELEASE=$(<"$DESTDIR/release")
    case $1 in
        distdbd@*) basic_start_unit "$1" && give_socket_to_group "$1" ;;
        *@*) basic_start_unit "$1" ;;
        *) start_service "$1" ;;
    esac
}

# Under systemd, the socket and its directory belong to the unit's `Group=`.
give_socket_to_group() {
    local group mode directory=$DISTDB_RUNTIME_DIR/${1#*@}
    can_switch_users || return 0
    group=$(unit_setting "$1" Group)
    mode=$(sed -n 's/^RuntimeDirectoryMode=//p' "$root/distdbd/systemd/distdbd@.service")
    chgrp -R "${ACCOUNT_IDS[${group:-distdb}]}" "$directory"
    chmod "$mode" "$directory"
}

start_service() {
    local settings command user group as_user=()
    mapfile -t settings < <(unit_setting "$1" Environment)
    mapfile -t command < <(unit_setting "$1" ExecStart | xargs printf '%s\n')
    user=$(unit_setting "$1" User)
    if [ -n "$user" ] && can_switch_users; then
        group=$(unit_setting "$1" SupplementaryGroups)
        as_user=(setpriv --reuid "${ACCOUNT_IDS[$user]}" --regid "${ACCOUNT_IDS[$user]}"
            --groups "${ACCOUNT_IDS[${group:-$user}]}")
    fi
    env "${settings[@]}" "${as_user[@]}" "${command[@]}" </dev/null >>"$DESTDIR/$1.log" 2>&1 &
    echo $! >"$DESTDIR/$1.pid"
    disown
}

# Only root can, and other users must be able to reach the programs and the example's directory.
can_switch_users() {
    setpriv --reuid 61000 --regid 61000 --clear-groups \
        test -x "$bin/distdbctl" -a -x "$EXAMPLE" 2>/dev/null
}

# allow_by_uid role:ROLE/USER: repeats that user's rules for its uid, which has no name here.
allow_by_uid() {
    local rights prefix
    distdbctl access list -o json |
        jq -r --arg who "$1" 'select(.who == $who) | "\(.rights | join(",")) \(.prefix)"' |
        while read -r rights prefix; do
            distdbctl access allow "${1%/*}/${ACCOUNT_IDS[${1#*/}]}" "$rights" "$prefix" >/dev/null
        done
}

# runuser -u USER [-g GROUP] -- COMMAND...
runuser() {
    local user=$2 group=$2
    shift 2
    [ "$1" != -g ] || { group=$2 && shift 2; }
    setpriv --reuid "${ACCOUNT_IDS[$user]}" --regid "${ACCOUNT_IDS[$group]}" --clear-groups "$@"
}

# Installs ./distdb_VERSION_*.deb as apt does: an older version only with --allow-downgrades. Like
# the package, it restarts the daemon, and no service of the administrator's.
apt() {
    local version installed=0
    version=$(cut -d _ -f 2 <<<"${*: -1}")
    [ ! -e "$DESTDIR/release" ] || installed=$(<"$DESTDIR/release")
    [[ $* == *--allow-downgrades* ]] || printf '%s\n' "$installed" "$version" | sort -CV || return
    echo "$version" >"$DESTDIR/release"
    systemctl restart "distdbd@$HOSTNAME"
    distdbctl wait synced --timeout 1m >/dev/null
}

# ps -C PROGRAM -o unit=
ps() {
    local file
    for file in "$DESTDIR"/*.pid; do
        [ "$(<"/proc/$(<"$file")/comm")" != "$2" ] || echo "$(basename "$file" .pid).service"
    done
}

# Starts the unit `web` on the machine in use, under `exec` and `register`, as the tutorial does.
# Unlike the tutorial's unit, this one does not name its node.
start_web_service() {
    cat >"$DESTDIR/etc/systemd/system/web.service" <<END
[Service]
ExecStart=distdbctl exec config/web/ --restart -- distdbctl register web 192.0.2.1:80 -- tail -f /dev/null
END
    systemctl enable --now web
    eventually has_web_service
}

has_web_service() {
    [ "$(distdbctl --node "$HOSTNAME" list services/web/ --count)" = 1 ]
}

# start_fleet: three members, and the agent web1 with the service `web`. It ends on db1.
start_fleet() {
    start_members 3
    distdbctl access allow role:web read config/web/
    distdbctl access allow role:web read,write services/web/
    distdbctl put config/web/port 80
    start_agent web1 web
    use web1
    start_web_service
    use db1
}

# Whether the units of all machines were started after the installation of this version.
all_units_run() {
    local file
    for file in "$EXAMPLE"/*/*.pid; do
        grep -qFzx "RELEASE=$1" "/proc/$(<"$file")/environ" || return
    done
}
