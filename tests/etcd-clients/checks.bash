# How a scenario states what it expects. Nothing waits for a fixed time.
# shellcheck shell=bash disable=SC2154,SC2034  # scenario.sh shares its variables.

# Of everything that is awaited. Machines may be slow.
WAIT_SECONDS_MAX=60

current_step=start

step() {
    current_step=$1
    printf '%4d s  %s\n' $SECONDS "$1"
}

# Ends the scenario. The message is printed last, below the logs.
fail() {
    local frame
    {
        printf '%s\n' "$@" | cut -c 1-1000
        for ((frame = 1; frame < ${#FUNCNAME[@]} - 1; frame++)); do
            echo "  at ${BASH_SOURCE[frame]##*/}:${BASH_LINENO[frame - 1]}"
        done
    } >>"$dir/failure"
    exit 1
}

# Whether the command succeeds, and its lines, joined by spaces, match the pattern of the shell.
# Empty lines are dropped. The joined lines are left in $output.
prints() {
    local pattern=$1 status=0 lines
    shift
    output=$("$@" 2>"$dir/stderr") || status=$?
    IFS=$'\n' read -rd '' -a lines <<<"$output" || true
    output=${lines[*]}
    mismatch=("expected: $pattern" "     got: $output" "exit $status: $(tail -n 3 "$dir/stderr")")
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $status = 0 && $output == $pattern ]]
}

expect() {
    prints "$@" || fail "${*:2}" "${mismatch[@]}"
}

# Expects the command to fail with this text.
refused() {
    local text=$1
    shift
    ! output=$("$@" 2>&1) || fail "$*" "expected the error: $text" "but it succeeded: $output"
    [[ $output == *"$text"* ]] || fail "$*" "expected the error: $text" "got: $output"
}

# Repeats the command until it succeeds, after the first tries only four times a second.
eventually() {
    local deadline=$((SECONDS + WAIT_SECONDS_MAX)) pauses=(0.02 0.05 0.1 0.1 0.15) try=0
    mismatch=()
    until "$@"; do
        check_servers
        [ $SECONDS -lt $deadline ] || fail "never became true: $*" "${mismatch[@]}"
        sleep "${pauses[try++]:-0.25}"
    done
}

not() {
    ! "$@"
}

http() {
    curl --silent --show-error --max-time 20 "$@"
}
