# shellcheck shell=bash
# What several benchmarks share. They source this file.

WAIT_SECONDS_MAX=120

# Repeats a command until it succeeds, and ends the script if it never does.
eventually() {
    local deadline=$((SECONDS + WAIT_SECONDS_MAX))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "bench/${0##*/}: never became true: $*" >&2 && exit 1; }
        sleep "${POLL_SECONDS:-0.1}"
    done
}

now_us() {
    echo "${EPOCHREALTIME/[.,]/}"
}

# cpu_sample PID...: the nanoseconds that each thread has run. Idle threads end at any time.
cpu_sample() {
    local pid files=()
    for pid; do files+=(/proc/"$pid"/task/*/schedstat); done
    grep -Hso '^[0-9]*' "${files[@]}" || true
}

# cpu_us_since SAMPLE PID...: the microseconds that these processes have run since their sample.
cpu_us_since() {
    awk -F: '
        NR == FNR { before[$1] = $2; next }
        { sum += $2 - before[$1] }
        END { printf "%.0f", sum / 1000 }' - <(cpu_sample "${@:2}") <<<"$1"
}
