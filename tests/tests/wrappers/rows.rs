//! The shell lines, and their expected results. A read of the named pipe `gate` blocks until it is
//! written to, and a read of `never` blocks forever.

use nix::sys::signal::Signal::{self, SIGCONT, SIGHUP, SIGSTOP, SIGTERM, SIGUSR1, SIGUSR2};

use self::Step::{Await, HangUp, OpenGate, Send, Settle, Type};

pub(super) struct Row {
    pub(super) name: &'static str,
    /// The wrappers for which it holds.
    pub(super) among: &'static [&'static str],
    /// Whether the shell has a controlling terminal, for each run.
    pub(super) terminal: &'static [bool],
    pub(super) line: &'static str,
    pub(super) job: &'static str,
    pub(super) steps: &'static [Step],
    /// What is said, in any order, and the signal that kills the shell.
    pub(super) notes: &'static [&'static str],
}

/// What the user does.
pub(super) enum Step {
    Await(&'static str),
    Type(&'static str),
    HangUp,
    /// To the wrapper alone.
    Send(Signal),
    /// Waits until the wrapper has read its signals.
    Settle,
    OpenGate,
}

/// Runs a command as process 1 of a new PID namespace.
pub(super) const CONTAINER: &str = "unshare --user --map-root-user --pid --fork";

const ALL: &[&str] =
    &["flock", "lock", "elect", "once", "queue", "register", "exec", "watch", "reload", "check"];
/// A check that fails has an exit code of its own.
const PASSING: &[&str] =
    &["flock", "lock", "elect", "once", "queue", "register", "exec", "watch", "reload"];
const OURS: &[&str] =
    &["lock", "elect", "once", "queue", "register", "exec", "watch", "reload", "check"];
/// After a signal, the others don't always end with the exit code of their command.
const SERVING: &[&str] = &["lock", "elect", "once", "queue", "register", "exec", "reload"];
const GUARDED: &[&str] = &["lock", "elect", "once", "queue", "register"];
const LEASED: &[&str] = &["lock", "elect", "once", "queue"];

const TERMINAL: &[bool] = &[true];
const NO_TERMINAL: &[bool] = &[false];
const BOTH: &[bool] = &[true, false];

const WAITS: &str = "say ready; read _ <never";
const READS: &str = "say ready; read line </dev/tty; say $line";
/// As sudo does.
const PROMPTS: &str = "exec </dev/tty; stty -echo; say ready; read word; stty echo; say $word";
/// A script that goes on only once its child has got the signal, too.
const HANGS_UP: &str = "trap : HUP; sh -c 'echo ready >>log; read _ <never'; say hup";
/// The daemon has its own session and no parent, ignores TERM, and has a name that is not UTF-8.
/// The file `mutex` is locked as long as it lives.
const DAEMONIZES: &str = r#"exec 9>mutex; flock 9; echo $PPID >guard; setsid --fork sh -c '
    trap "" TERM; printf "\377" >/proc/self/comm; echo >gate; read _ <never'; read _ <never"#;
/// Pauses the wrapper until the next holder has run, which says whether `mutex` is free.
const STOPS_GROUP: &str = "echo 'flock -n mutex echo alone >>log' >next; chmod +x next
    set -m; { TTL=$SHORT_TTL ./w; say $?; echo >gate; } & read _ <gate
    kill -STOP -$!; ./w ./next; kill -CONT -$!; read _ <gate";

pub(super) const ROWS: &[Row] = &[
    Row {
        name: "Ctrl-C ends a loop",
        among: ALL,
        terminal: TERMINAL,
        line: "for i in 1 2; do ./w; say next; done",
        job: WAITS,
        steps: &[Await("ready"), Type("\x03")],
        notes: &["ready", "shell dies of 2"],
    },
    Row {
        name: "Ctrl-C ends a loop whose command catches it",
        among: ALL,
        terminal: TERMINAL,
        line: "for i in 1 2; do ./w; say next; done",
        job: "trap '' HUP; trap 'say int; exit 0' INT; { say ready; read _ <gate; } & wait",
        steps: &[Await("ready"), Type("\x03")],
        notes: &["ready", "int", "shell dies of 2"],
    },
    // The wrapper is held up, so that a second signal would not merge with the first.
    Row {
        name: "Ctrl-C arrives once",
        among: ALL,
        terminal: TERMINAL,
        line: "trap : INT; ./w; say $?",
        job: "trap 'say int' INT; { say ready; read _ <gate; } & until wait $!; do :; done",
        steps: &[
            Await("ready"),
            Send(SIGSTOP),
            Type("\x03"),
            Await("int"),
            Send(SIGCONT),
            Settle,
            OpenGate,
        ],
        notes: &["ready", "int", "130"],
    },
    Row {
        name: "Ctrl-C ends a command that has left the group",
        among: ALL,
        terminal: TERMINAL,
        line: "trap : INT; ./w; say $?",
        job: "exec setsid sh -c 'echo ready >>log; read _ <never'",
        steps: &[Await("ready"), Type("\x03")],
        notes: &["ready", "130"],
    },
    Row {
        name: "Ctrl-C spares the background of a script",
        among: ALL,
        terminal: TERMINAL,
        line: "trap : INT; sh -c './w; echo $? >>log' & wait; wait",
        job: "say ready; read _ <gate; say finished",
        steps: &[Await("ready"), Type("\x03"), Settle, OpenGate],
        notes: &["ready", "finished", "0"],
    },
    Row {
        name: "Ctrl-\\ quits",
        among: ALL,
        terminal: TERMINAL,
        line: "trap : QUIT; ./w; say $?",
        job: WAITS,
        steps: &[Await("ready"), Type("\x1c")],
        notes: &["ready", "131"],
    },
    Row {
        name: "Ctrl-Z stops it, and fg resumes it",
        among: ALL,
        terminal: TERMINAL,
        line: "set -m; ./w; say $?; fg; say $?",
        job: READS,
        steps: &[Await("ready"), Type("\x1a"), Await("148"), Type("hello\n")],
        notes: &["ready", "148", "hello", "0"],
    },
    Row {
        name: "Ctrl-Z does nothing without a shell that could resume it",
        among: ALL,
        terminal: TERMINAL,
        line: "./w; say $?",
        job: READS,
        steps: &[Await("ready"), Type("\x1a"), Type("hello\n")],
        notes: &["ready", "hello", "0"],
    },
    Row {
        name: "a background job that reads the terminal waits for fg",
        among: ALL,
        terminal: TERMINAL,
        line: "set -m; ./w & wait $!; say $?; fg; say $?",
        job: READS,
        steps: &[Await("149"), Type("hello\n")],
        notes: &["ready", "149", "hello", "0"],
    },
    Row {
        name: "a pager has the keyboard",
        among: ALL,
        terminal: TERMINAL,
        line: "set -m; ./w 2>&1 | { read a; say $a; read b </dev/tty; say $b; echo >gate; cat; }
            say ${PIPESTATUS[*]}",
        job: "echo page; read _ <gate; echo more",
        steps: &[Await("page"), Type("hello\n")],
        notes: &["page", "hello", "0 0"],
    },
    Row {
        name: "a password prompt in a pipeline is answered",
        among: ALL,
        terminal: TERMINAL,
        line: "set -m; echo x | ./w; say $?",
        job: PROMPTS,
        steps: &[Await("ready"), Type("hello\n")],
        notes: &["ready", "hello", "0"],
    },
    Row {
        name: "a hangup ends the shell and the command",
        among: ALL,
        terminal: TERMINAL,
        line: "./w; say next",
        job: HANGS_UP,
        steps: &[Await("ready"), HangUp],
        notes: &["ready", "hup", "shell dies of 1"],
    },
    Row {
        name: "a hangup reaches all if the wrapper leads the session",
        among: ALL,
        terminal: TERMINAL,
        line: "exec ./w",
        job: HANGS_UP,
        steps: &[Await("ready"), HangUp],
        notes: &["ready", "hup", "shell dies of 1"],
    },
    Row {
        name: "the exit code is passed on",
        among: PASSING,
        terminal: NO_TERMINAL,
        line: "./w; say $?",
        job: "exit 42",
        steps: &[],
        notes: &["42"],
    },
    Row {
        name: "a command that interrupts only itself ends no script",
        among: PASSING,
        terminal: BOTH,
        line: "./w; say $?",
        job: "kill -INT $$",
        steps: &[],
        notes: &["130"],
    },
    Row {
        name: "a closed pipe ends the command",
        among: PASSING,
        terminal: NO_TERMINAL,
        line: "./w | read _; say ${PIPESTATUS[0]}",
        job: "exec yes",
        steps: &[],
        notes: &["141"],
    },
    Row {
        name: "an interrupt of a script's group ends its loop",
        among: ALL,
        terminal: BOTH,
        line: "for i in 1 2; do SHELL_PID=$$ ./w; say next; done",
        job: "kill -INT -$SHELL_PID; read _ <never",
        steps: &[],
        notes: &["shell dies of 2"],
    },
    Row {
        name: "ignored and blocked signals stay so",
        among: ALL,
        terminal: NO_TERMINAL,
        line: "env --ignore-signal=HUP,TERM --block-signal=INT,USR1 ./w; say $?",
        job: "read w <pid; kill -HUP $w; kill -TERM $w; kill -INT $w
            while read k v; do case $k in SigBlk:|SigIgn:) say $k ${v#????????????}; esac
            done </proc/self/status",
        steps: &[],
        notes: &["SigBlk: 0202", "SigIgn: 4001", "0"],
    },
    Row {
        name: "process 1 of a container has the terminal",
        among: ALL,
        terminal: TERMINAL,
        line: "$CONTAINER --mount-proc ./w; say $?",
        job: PROMPTS,
        steps: &[Await("ready"), Type("hello\n")],
        notes: &["ready", "hello", "0"],
    },
    Row {
        name: "Ctrl-C ends a container",
        among: ALL,
        terminal: TERMINAL,
        line: "trap : INT; $CONTAINER --mount-proc ./w; say $?",
        job: WAITS,
        steps: &[Await("ready"), Type("\x03")],
        notes: &["ready", "130"],
    },
    // From here on, flock does less.
    Row {
        name: "TERM to process 1 ends a container",
        among: OURS,
        terminal: NO_TERMINAL,
        line: "$CONTAINER --mount-proc ./w; say $?",
        job: "kill 1; read _ <never",
        steps: &[],
        notes: &["143"],
    },
    Row {
        name: "TERM reaches the command's children, and not the caller",
        among: SERVING,
        terminal: BOTH,
        line: "./w; say $?",
        job: "trap : TERM; sh -c 'echo ready >>log; read _ <never'; say child $?; exit 5",
        steps: &[Await("ready"), Send(SIGTERM)],
        notes: &["ready", "child 143", "5"],
    },
    // A parent that is not a shell can tell an exit code from a death by a signal.
    Row {
        name: "a forwarded TERM that kills the command does not kill the wrapper",
        among: &["lock", "elect", "once", "queue", "register", "exec", "watch"],
        terminal: NO_TERMINAL,
        line: "exec ./w",
        job: WAITS,
        steps: &[Await("ready"), Send(SIGTERM)],
        notes: &["ready"],
    },
    Row {
        name: "render takes the shell's HUP for a hangup only if the terminal is gone",
        among: &["reload"],
        terminal: TERMINAL,
        line: "trap 'kill -HUP $!; wait $!; say $?; exit' HUP
            distdbctl render template file --reload 'cat file >>log' &
            read _ <gate; echo again >template; kill -HUP $!; wait",
        job: "",
        steps: &[Await("v"), OpenGate, Await("again"), HangUp],
        notes: &["v", "again", "129"],
    },
    Row {
        name: "HUP, USR1 and USR2 spare the workers of a server",
        among: SERVING,
        terminal: BOTH,
        line: "./w; say $?",
        job: "for s in HUP USR1 USR2; do trap \"say $s\" $s; done
            { say ready; read _ <gate; say worker; } & until wait $!; do :; done; exit 5",
        steps: &[
            Await("ready"),
            Send(SIGHUP),
            Await("HUP"),
            Send(SIGUSR1),
            Await("USR1"),
            Send(SIGUSR2),
            Await("USR2"),
            OpenGate,
        ],
        notes: &["ready", "HUP", "USR1", "USR2", "worker", "5"],
    },
    Row {
        name: "without a terminal, the command leads a group",
        among: OURS,
        terminal: NO_TERMINAL,
        line: "./w",
        job: "read _ _ _ _ group _ </proc/self/stat; say $((group - $$))",
        steps: &[],
        notes: &["0"],
    },
    Row {
        name: "daemons end with a leader's command, also below a foreign /proc",
        among: &["elect"],
        terminal: TERMINAL,
        line: "$CONTAINER sh -c './w & read _ <gate; kill -HUP $!; wait; flock -n mutex true'
            say $?",
        job: DAEMONIZES,
        steps: &[],
        notes: &["0"],
    },
    Row {
        name: "a stop reaches a leader's daemon, also below a foreign /proc",
        among: &["elect"],
        terminal: BOTH,
        line: "$CONTAINER sh -c './w & read _ <gate; kill $!; wait'; say $?",
        job: r#"setsid sh -c 'trap "echo term >>log; exit" TERM; (read _ <never) & echo >gate; wait'
            say never"#,
        steps: &[],
        notes: &["term", "0"],
    },
    Row {
        name: "a stop spares a job's daemon, also below a foreign /proc",
        among: &["lock", "once", "queue"],
        terminal: BOTH,
        line: "$CONTAINER sh -c './w & read _ <gate; kill $!; wait; flock -n mutex true'; say $?",
        job: DAEMONIZES,
        steps: &[],
        notes: &["1"],
    },
    Row {
        name: "a second Ctrl-C kills the leftovers that a stop waits for",
        among: GUARDED,
        terminal: TERMINAL,
        line: "trap : INT; ./w; say $?; flock -n mutex true; say $?",
        job: r#"exec 9>mutex; flock 9; sh -c 'trap "echo term >>log" TERM
            echo ready >>log; while :; do read _ <never; done' & read _ <never"#,
        steps: &[Await("ready"), Type("\x03"), Await("term"), Type("\x03")],
        notes: &["ready", "term", "130", "0"],
    },
    Row {
        name: "daemons die when the caller's group is killed",
        among: GUARDED,
        terminal: BOTH,
        line: "set -m; ./w & read _ <gate; kill -KILL -$!; flock mutex true; say $?",
        job: DAEMONIZES,
        steps: &[],
        notes: &["0"],
    },
    Row {
        name: "a leader's daemons die before the next one leads when the caller's group is stopped",
        among: &["elect"],
        terminal: BOTH,
        line: STOPS_GROUP,
        job: DAEMONIZES,
        steps: &[],
        notes: &["alone", "6"],
    },
    Row {
        name: "orphans die before the next holder when the caller's group is stopped",
        among: LEASED,
        terminal: BOTH,
        line: STOPS_GROUP,
        job: r#"exec 9>mutex; flock 9
            (timeout 1h sh -c 'trap "" TERM HUP; echo >gate; read _ <never' &); read _ <never"#,
        steps: &[],
        notes: &["alone", "6"],
    },
    Row {
        name: "daemons die when the guard is killed, and the caller lives",
        among: GUARDED,
        terminal: TERMINAL,
        line: "./w & read _ <gate; kill -KILL $(<guard); wait $!; say $?
            flock -n mutex true; say $?",
        job: DAEMONIZES,
        steps: &[],
        notes: &["70", "0"],
    },
    Row {
        name: "the wrapper's inherited children live on when the guard is killed",
        among: GUARDED,
        terminal: NO_TERMINAL,
        line: "sh -c '{ read _ <gate; echo alive >>log; } & exec ./w'; say $?
            flock -n mutex true; say $?; echo >gate",
        job: "exec 9>mutex; flock 9; { kill -KILL $PPID; read _ <never; } & wait",
        steps: &[],
        notes: &["70", "0", "alive"],
    },
    Row {
        name: "the caller gets the terminal back from a shell that was killed",
        among: &["lock"],
        terminal: TERMINAL,
        line: "./w; say $?; read line; say $line",
        job: r#"GUARD=$PPID exec bash -mc 'sh -c "kill -KILL $GUARD; read _ <never"; true'"#,
        steps: &[Await("70"), Type("hello\n")],
        notes: &["70", "hello"],
    },
    Row {
        name: "the command dies when the wrapper and its guard are killed",
        among: &["lock"],
        terminal: BOTH,
        line: "./w & read _ <gate; kill -STOP $! $(<guard); kill -KILL $! $(<guard)
            flock mutex true; say $?",
        job: "exec 9>mutex; flock 9; echo $PPID >guard; echo >gate; read _ <never",
        steps: &[],
        notes: &["0"],
    },
];
