# Runs the examples of the README and the manual, from their own text.
#
# Each `##` section runs in a shell and a directory of its own. Unless it starts daemons itself, it
# gets a new cluster of node1 to node3, with DISTDB_NODE=node1.
#
#   ```sh               every command must succeed
#   ```console          so must every `$ command`, and print the lines below it; `...` is any text,
#                       and all white space counts as one blank
#   <!-- test: CMD -->  prepares or checks something, unseen by readers
#
# A runbook for systemd begins with `<!-- test: machines 10.0.0. -->`; see machines.bash.
# shellcheck shell=bash disable=SC2154  # common.bash has the variables.

pages() {
    echo "$root/README.md"
    find "$root/distdbctl/manual" -name '*.md' | sort
}

# Writes a script for each section with examples into the folder $1. Other machines become addresses
# of the loopback, and the system's directories lie below the section's own.
extract_examples() {
    local files
    # tutorial.bats runs the tutorial, which needs twelve machines.
    mapfile -t files < <(pages | grep -v '/tutorial\.md$')
    mkdir "$1"
    awk -v folder="$1" -v net="127.$((RANDOM % 250 + 1)).$((RANDOM % 250))." '
        function emit(line) {
            if (!file) print "# " FILENAME ": " title > (file = sprintf("%s/%03d", folder, ++count))
            gsub(/10\.0\.0\./, net, line)
            while (match(line, /[ =>]\/(etc\/(distdb|systemd|prometheus)|usr\/local\/bin\/|var\/lib\/|home\/)/))
                line = substr(line, 1, RSTART) "$DESTDIR" substr(line, RSTART + 1)
            gsub(/ \/run\/distdb/, " $DISTDB_RUNTIME_DIR", line)
            if (line ~ /^([{] )?install /) sub(/ -o [a-z]+ /, " ", line)
            print line > file
        }
        function end_command() { if (command) emit("PRINTED"); command = 0 }
        function command_line(line) {
            emit(line)
            if (!(goes_on = line ~ /[\\|]$/)) emit("} >.printed 2>&1; printed <<\\PRINTED")
        }
        /^```/ { end_command(); fence = fence ? "" : $0; next }
        !fence && (FNR == 1 || /^## /) { if (file) close(file); file = ""; title = $0 }
        !fence && sub(/^<!-- test: /, "") { sub(/ -->$/, ""); emit($0) }
        fence == "```sh" { emit($0) }
        fence == "```console" {
            if (goes_on) command_line($0)
            else if (sub(/^\$ /, "")) { end_command(); command = 1; command_line("{ " $0) }
            else emit($0)
        }' "${files[@]}"
}

# Runs every N-th section, beginning with the K-th: run_examples K N.
run_examples() {
    local scripts at failed=0
    extract_examples "$dir/examples"
    scripts=("$dir"/examples/*)
    [ ${#scripts[@]} -gt 40 ]
    for ((at = $1 - 1; at < ${#scripts[@]}; at += $2)); do
        run_example "${scripts[at]}" || failed=1
    done
    return $failed
}

run_example() {
    local home=$dir/${1##*/} status=0
    mkdir "$home"
    export root bin slowness WAIT_SECONDS_MAX
    export -f example eventually refute printed squeezed machines make apt systemctl systemd-sysusers
    # shellcheck disable=SC2016  # It is the inner shell's.
    background bash -ec 'example "$@"' - "$1" "$home" >"$home.log" 2>&1
    wait "$helper" || status=$?
    # Not all are in the process group: those of `make cluster` and the commands of `lock` aren't.
    # Any of them may have ended by itself before it is killed.
    grep -lsFzx "EXAMPLE=$home" /proc/[0-9]*/environ | cut -d/ -f3 | xargs -r kill -KILL 2>/dev/null || true
    kill -KILL -- "-$helper" 2>/dev/null || true
    [ $status = 0 ] || { head -n 1 "$1" && tail -n 20 "$home.log" "$home/.printed"; }
    return $status
}

example() {
    cd "$2" || return
    export EXAMPLE=$2 PATH=$bin:$PATH DESTDIR=$2/root TMPDIR=$2
    export DISTDB_RUN=$2/run DISTDB_RUNTIME_DIR=$2/run DISTDB_DATA_DIR=$2/data
    if ! grep -qE '^(\{ )?(distdbd|make|apt|machines) ' "$1"; then
        make cluster >/dev/null
        export DISTDB_NODE=node1
    fi
    trap 'echo "failed: $BASH_COMMAND"' ERR
    # shellcheck disable=SC1090
    source "$1"
}

# Whether the last command has printed what stdin has.
printed() {
    local expected pattern
    expected=$(squeezed)
    # shellcheck disable=SC2001
    pattern=$(sed 's/[][\\*?(]/\\&/g; s/\.\.\./*/g' <<<"$expected")
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $(squeezed <.printed) == $pattern ]]
}

squeezed() {
    tr -s '[:space:]' ' ' | sed 's/^ //; s/ $//'
}

# Gives the section several machines, with their addresses in this network.
machines() {
    # shellcheck disable=SC2034  # It is for that file.
    network=$1
    # shellcheck source=tests/bats/machines.bash
    source "$root/tests/bats/machines.bash"
}

# The Makefile's own recipes, with the binaries under test instead of a new build.
make() {
    mkdir -p target/release
    ln -sf "$bin"/{distdbd,distdbctl,distdb-etcd,distdb-dns} target/release
    touch target/release/{crates,licenses}.txt
    MAKEFLAGS='' command make -s -C "$root" -o build MAKE=true RELEASE="$PWD/target/release" "$@"
}

# Tests must not change the machine's users, and have no systemd of their own. These stand in for
# it: they use the files that were installed, and start the unit's own command.
apt() {
    make install
}

systemd-sysusers() {
    grep -q '^u distdb ' "$DESTDIR/usr/local/lib/sysusers.d/distdb.conf"
}

systemctl() {
    local unit
    [ "$*" != daemon-reload ] || return 0
    [ "$1 $2" = 'enable --now' ]
    unit=$(sed "s|%i|${3#*@}|g; s|\([= ]\)/|\1$DESTDIR/|g; s|$DESTDIR/run/distdb|$DISTDB_RUNTIME_DIR|" \
        "$DESTDIR/usr/local/lib/systemd/system/${3%@*}@.service")
    # shellcheck disable=SC2046  # Settings, and the words of a command line.
    env -u DISTDB_DATA_DIR $(cat "$(sed -n 's/^EnvironmentFile=//p' <<<"$unit")") $(sed -n 's/^ExecStart=//p' <<<"$unit") &
    eventually distdbctl --node "${3#*@}" live
}
