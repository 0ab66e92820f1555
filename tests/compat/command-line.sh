#!/usr/bin/env bash
# Finds out which commands, flags and enumerated values the programs in BIN accept. It asks their
# parsers, so hidden flags and aliases count. Each probe ends with -h: no command is carried out.
#   command-line.sh accepted BIN     prints those lines of stdin that the programs accept
#   command-line.sh list BIN TREE    prints all that they accept; TREE has their sources
#
# The lines are:
#   command distdbctl lease grant
#   switch distdbctl put --if-absent
#   option distdbctl put --ttl
#   value distdbctl get --read stale
set -euo pipefail

bin=$2

# Whether the parser takes the words as the kind of thing that is named.
accepts() {
    local kind=$1 program=$2 said status=0
    shift 2
    said=$("$bin/$program" "$@" -h 2>&1 </dev/null) || status=$?
    case $kind in
        # A mistyped subcommand may be taken for an operand: `backup show` is also `backup FILE`.
        command) [ $status = 0 ] && ! is_help_of_parent "$said" "$program" "$@" ;;
        switch | value) [ $status = 0 ] ;;
        option) [[ $said == *'a value is required'* ]] ;;
    esac
}

is_help_of_parent() {
    [ $# -gt 3 ] && [ "$1" = "$("$bin/$2" "${@:3:$#-3}" -h 2>&1)" ]
}

probed() {
    local words
    while read -ra words; do
        if accepts "${words[@]}"; then
            echo "${words[*]}"
        fi
    done
}

# Hundreds of probes take seconds. So they are spared for what the parsers declare themselves.
accepted() {
    local asked known
    asked=$(cat)
    known=$(in_completion && in_help distdbd && in_help distdbd recover &&
        in_help distdb-etcd && in_help distdb-etcd migrate && in_help distdb-etcd passwd &&
        in_help distdb-dns)
    grep -xF "$known" <<<"$asked" || true
    { grep -vxF "$known" <<<"$asked" || true; } | probed
}

# clap generates the script from the parser. It has a section for each command, with all its flags
# in `opts`, and a case for each that takes a value.
in_completion() {
    "$bin/distdbctl" completion bash | awk '
        { label = $1; sub(/\)$/, "", label); gsub(/__subcmd__|,/, " ", label) }
        /^ *distdbctl[a-z_-]*,[a-z-]+\)$/ { print "command " label }
        /^ *distdbctl[a-z_-]*\)$/ { command = label }
        /^ *opts="-/ {
            gsub(/opts=|"/, "")
            for (i = 1; i <= NF; i++) if ($i ~ /^-/) kind[command " " $i] = "switch"
        }
        /^ *-[a-zA-Z-]+\)$/ { flag = command " " label; kind[flag] = "option" }
        flag && split($0, quoted, "\"") && /compgen -W/ {
            for (i = split(quoted[2], values, " "); i; i--) print "value " flag " " values[i]
        }
        /;;/ { flag = "" }
        END { for (flag in kind) print kind[flag] " " flag }'
}

in_help() {
    "$bin/$1" "${@:2}" --help |
        sed -nE "s/^ {6}(--[a-z-]+) <.*/option $* \1/p; s/^ {6}(--[a-z-]+)$/switch $* \1/p"
}

# Candidates for a command's flags and values, from its help and from the sources, which also have
# the hidden ones. `list` keeps those that the parser accepts.
candidates() {
    local help flag value
    help=$("$bin/$1" "${@:2}" -h)
    # The short help of the programs themselves leaves out most flags.
    [[ $* == 'distdbctl '* ]] || help=$("$bin/$1" "${@:2}" --help)
    for flag in $(grep -owE -- '--[a-z][a-z0-9-]*|-[a-zA-Z]' <<<"$help -V --version" | sort -u) \
        "${hidden[@]/#/--}" "${hidden_shorts[@]}"; do
        # The flags of all commands are listed once, for the program.
        [[ $* == 'distdbctl '* && " ${global[*]} " == *" $flag "* ]] && continue
        if accepts switch "$@" "$flag"; then
            echo "switch $* $flag"
        elif accepts option "$@" "$flag"; then
            echo "option $* $flag"
        else
            continue
        fi
        for value in $(possible_values "$@" "$flag=?"); do echo "value $* $flag $value"; done
    done
    for value in $(possible_values "$@" '?'); do echo "value $* $value"; done
    for value in $(possible_values "$@" first '?'); do echo "value $* first $value"; done
}

# Of an enumeration. Its aliases are among the hidden words.
possible_values() {
    { "$bin/$1" "${@:2}" -h 2>&1 >/dev/null || true; } |
        sed -n "s/.*\[possible values: \(.*\)\].*/\1 ${hidden[*]}/p" | tr -d ,
}

# The words that the completion script offers after a command, and the aliases in the sources.
subcommands() {
    local parent=$*
    grep -oP "^ *${parent// /__subcmd__},\K[a-z-]+" <<<"$completion" || return 0
    printf '%s\n' "${hidden[@]}"
}

# A command of distdbctl, and all below it.
descend() {
    local word
    candidates "$@"
    for word in $(subcommands "$@" | sort -u); do
        accepts command "$@" "$word" || continue
        echo "command $* $word"
        # The help of an alias names its command, whose flags are listed already.
        [[ $("$bin/$1" "${@:2}" "$word" -h) != *"$* $word"* ]] || descend "$@" "$word"
    done
}

list() {
    local tree=$1 sources completion hidden hidden_shorts global=()
    sources=$(find "$tree"/distdb{ctl,d,d/gateway,d/dns}/src -name '*.rs' -exec cat {} +)
    mapfile -t hidden < <({
        grep -oP 'alias = "\K[^"]+' <<<"$sources"
        grep -A 1 'hide = true' <<<"$sources" | grep -oP '\b[a-z_]+(?=: )' | tr _ -
    } | sort -u)
    mapfile -t hidden_shorts < <(sed -n "s/.*short_alias = '\(.\)'.*/-\1/p" <<<"$sources")
    completion=$("$bin/distdbctl" completion bash)
    mapfile -t global < <(candidates distdbctl | awk '$1 != "value" { print $3 }')
    echo 'command distdbd recover'
    candidates distdbd
    candidates distdbd recover
    echo 'command distdb-etcd migrate'
    candidates distdb-etcd
    candidates distdb-etcd migrate
    echo 'command distdb-etcd passwd'
    candidates distdb-etcd passwd
    candidates distdb-dns
    descend distdbctl
}

case $1 in
    accepted) accepted ;;
    list) list "$3" | probed ;;
esac
