# Helpers for the tests of commands that run a program. Load it after common, locks and jobs.
# shellcheck shell=bash
# The variables are shared with common.bash and the tests, and the inner shell expands its own.
# shellcheck disable=SC2016,SC2034,SC2154

JOB_WRAPPERS=('lock l' 'once n --per 1d' 'queue take jobs')
WRAPPERS=('lock l' 'once n --force' 'elect e v' 'register s v' 'queue take jobs' 'exec app/ --restart')
SERVICES=('elect e v' 'register s v' 'exec app/ --restart')

start_nodes() {
    start_single
    ctl put app/A 1
    # A server that logs its signals, and after one ends as soon as the file `go` exists.
    cat >server <<'END'
#!/bin/bash
for signal in TERM INT QUIT HUP USR1 ALRM PWR RTMIN WINCH; do
    trap "echo $signal >>got-$1" $signal
done
echo $$ >"pid-$1"
until [ -s "got-$1" ] && [ -e go ]; do read -rt 0.02 <>never; done
echo "$1" >>finished
END
    chmod +x server
}

# wrap WRAPPER ARGUMENTS...: starts distdbctl without a terminal; its pid is in $wrapper.
wrap() {
    rm -f got-* pid-* go finished said wrapper.pid
    ctl queue push jobs item
    # shellcheck disable=SC2086  # These are words.
    background setsid --wait sh -c 'echo $$ >wrapper.pid; exec env --default-signal "$@"' - \
        "$bin/distdbctl" $1 "${@:2}" 2>>said
    eventually test -s wrapper.pid
    wrapper=$(<wrapper.pid)
    helpers+=("$wrapper")
}

has_got() {
    [ "$(xargs <"got-$1")" = "$2" ]
} 2>/dev/null
