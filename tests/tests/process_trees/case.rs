//! What one seed runs: a wrapper, a tree under it, and a way to stop them.

use std::time::Duration;

use nix::sys::signal::Signal::{self, SIGINT, SIGTERM, SIGUSR2};
use nix::unistd::geteuid;
use tests::cluster::slowness::scaled;
use tests::sim::dice::Dice;

use crate::process_trees::tree::Tree;

#[derive(Debug)]
pub(super) struct Case {
    /// The seed, or the name of a fixed case.
    pub(super) label: String,
    pub(super) wrapper: Wrapper,
    pub(super) stop: Stop,
    pub(super) stop_signal: Option<Signal>,
    /// With a controlling terminal, CMD shares the wrapper's process group.
    pub(super) has_terminal: bool,
    /// Whether the tree has a process that the wrapper may not signal. Only root can arrange that.
    pub(super) has_survivor: bool,
    pub(super) tree: Tree,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrapper {
    Lock,
    Once,
    Queue,
    Elect,
    Register,
    Exec,
    ExecAroundRegister,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Term,
    Int,
    TermTwice,
    /// After TERM, the processes stay for longer than the TTL, so the lease must be renewed.
    TermBeyondTtl,
    /// After TERM, the processes stay for longer than distdb waits after CMD's end.
    TermBeyondLimit,
    /// After TERM, the node becomes unreachable.
    TermThenDisconnect,
    /// A key changes, and `--kill-after` is an hour.
    Restart,
    /// A key changes, and `--kill-after` is short.
    RestartWithDeadline,
    /// The node becomes unreachable, so the lease can't be renewed.
    Disconnect,
    /// The holder gets STOP, so the lease can't be renewed.
    PauseHolder,
    RevokeLease,
    /// The holder of the lease gets KILL. Under `exec`, that is `register`.
    KillHolder,
    /// `exec` gets KILL. Its command, `register`, then gets TERM, and stops CMD.
    KillExec,
    KillGuard,
    CmdEnds,
}

const WRAPPERS: [Wrapper; 7] = [
    Wrapper::Lock,
    Wrapper::Once,
    Wrapper::Queue,
    Wrapper::Elect,
    Wrapper::Register,
    Wrapper::Exec,
    Wrapper::ExecAroundRegister,
];

const HOUR: Duration = Duration::from_secs(3_600);

impl Case {
    pub(super) fn draw(seed: u64) -> Self {
        let index = usize::try_from(seed % Self::combination_count()).expect("a small number");
        let (wrapper, stop, has_stop_signal) = combinations()[index];
        let mut dice = Dice::new(seed);
        let stop_signal = has_stop_signal.then(|| dice.pick(&[SIGTERM, SIGINT, SIGUSR2]));
        // The wrapper leads the session, so its death would hang up the terminal in mid-stop.
        let has_terminal = dice.chance(0.3) && stop != Stop::KillExec;
        let mut tree = Tree::draw(&mut dice);
        // In the other stops, a lease expires or nothing is left to wait for the survivor.
        let is_awaited = matches!(stop, Stop::Term | Stop::RestartWithDeadline)
            || stop == Stop::CmdEnds && matches!(wrapper, Wrapper::Elect | Wrapper::Register);
        let has_survivor = is_awaited && dice.chance(0.5) && geteuid().is_root();
        if has_survivor {
            tree.add_survivor();
        }
        let label = seed.to_string();
        Self { label, wrapper, stop, stop_signal, has_terminal, has_survivor, tree }
    }

    pub(super) fn combination_count() -> u64 {
        combinations().len() as u64
    }

    /// For each wrapper, a stop whose orphan ignores TERM for over a minute.
    pub(super) fn waiting_for_the_limit() -> impl Iterator<Item = Self> {
        WRAPPERS.into_iter().map(|wrapper| Self {
            label: format!("limit of {wrapper:?}"),
            wrapper,
            stop: Stop::TermBeyondLimit,
            stop_signal: None,
            has_terminal: false,
            has_survivor: false,
            tree: Tree::script_whose_child_ignores_term(),
        })
    }

    /// The wrapper's command line. `$NAME` is unique to the run, and CMD is the script `start`.
    pub(super) fn wrapper_line(&self) -> String {
        let ttl = format!("--ttl {}ms", self.ttl().as_millis());
        let exec = format!("exec $NAME/ --restart --kill-after {}s", self.kill_after().as_secs());
        let words = match self.wrapper {
            Wrapper::Lock => format!("lock $NAME {ttl}"),
            Wrapper::Once => format!("once $NAME --per 1d {ttl}"),
            Wrapper::Queue => format!("queue take $NAME {ttl}"),
            Wrapper::Elect => format!("elect $NAME v {ttl}"),
            Wrapper::Register => "register $NAME v".to_owned(),
            Wrapper::Exec => exec,
            Wrapper::ExecAroundRegister => format!("{exec} -- distdbctl register $NAME v"),
        };
        let flag = self.stop_signal.map(|signal| format!(" --stop-signal {signal}"));
        let limits =
            if self.has_survivor { "setpriv --bounding-set -kill --inh-caps -kill " } else { "" };
        format!("{limits}distdbctl {words}{} -- sh start", flag.unwrap_or_default())
    }

    /// The command line of a client that waits for the wrapper's lock or item, and runs `start`.
    pub(super) fn successor_line(&self) -> Option<String> {
        // A revoked lease frees the lock before the holder knows, and a killed holder's lease
        // lasts for an hour here.
        if matches!(self.stop, Stop::RevokeLease | Stop::KillHolder) {
            return None;
        }
        let words = match self.wrapper {
            Wrapper::Lock => "lock $NAME",
            Wrapper::Once => "once $NAME --force",
            Wrapper::Queue => "queue take $NAME",
            Wrapper::Elect => "elect $NAME w",
            Wrapper::Register | Wrapper::Exec | Wrapper::ExecAroundRegister => return None,
        };
        Some(format!("distdbctl {words} --ttl 1h -- sh start"))
    }

    pub(super) fn ttl(&self) -> Duration {
        let is_short = self.stop.expires_lease()
            || matches!(self.stop, Stop::TermBeyondTtl | Stop::RevokeLease);
        // The guard has a quarter of the TTL for its stop, while all other cases compete with it.
        if is_short { scaled(Duration::from_secs(12)) } else { HOUR }
    }

    /// Also short in stops that are no restart, where it must have no effect.
    pub(super) fn kill_after(&self) -> Duration {
        if self.stop == Stop::Restart { HOUR } else { Duration::from_secs(2) }
    }

    /// How long the test lets processes stay in a stop before it makes them exit, one by one.
    /// `None` if distdb must end them.
    pub(super) fn linger_time(&self) -> Option<Duration> {
        // Longer than each short delay after which distdb kills in other situations.
        let usual = Duration::from_millis(3_500);
        match self.stop {
            Stop::Term | Stop::Int | Stop::TermTwice | Stop::Restart | Stop::KillExec => {
                Some(usual)
            }
            Stop::CmdEnds if self.wrapper.runs_jobs() => Some(usual),
            Stop::TermBeyondTtl => Some(self.ttl()),
            Stop::TermBeyondLimit => self.wrapper.registers().then_some(Duration::from_secs(65)),
            Stop::TermThenDisconnect
            | Stop::RestartWithDeadline
            | Stop::Disconnect
            | Stop::PauseHolder
            | Stop::RevokeLease
            | Stop::KillHolder
            | Stop::KillGuard
            | Stop::CmdEnds => None,
        }
    }

    /// The signal with which the stop begins.
    pub(super) fn first_signal(&self) -> Signal {
        self.stop_signal.unwrap_or(if self.stop == Stop::Int { SIGINT } else { SIGTERM })
    }

    /// Whether this is a job's stop, and not a kill.
    pub(super) fn spares_daemons(&self) -> bool {
        self.wrapper.runs_jobs() && !matches!(self.stop, Stop::KillHolder | Stop::KillGuard)
    }

    /// Whether distdb must send no signal at all, as for a job or `exec` whose CMD ends by itself.
    pub(super) fn spares_leftovers(&self) -> bool {
        self.stop == Stop::CmdEnds && (self.wrapper == Wrapper::Exec || self.wrapper.runs_jobs())
    }
}

impl Wrapper {
    pub(super) fn registers(self) -> bool {
        matches!(self, Self::Register | Self::ExecAroundRegister)
    }

    pub(super) fn restarts(self) -> bool {
        matches!(self, Self::Exec | Self::ExecAroundRegister)
    }

    /// Whether the wrapper runs jobs that end, rather than a service.
    pub(super) fn runs_jobs(self) -> bool {
        matches!(self, Self::Lock | Self::Once | Self::Queue)
    }

    fn stops(self) -> Vec<Stop> {
        let mut stops = vec![Stop::Term, Stop::Int, Stop::TermTwice, Stop::CmdEnds];
        // `exec` has no guard. If it is killed, only its own command gets a signal.
        if self != Self::Exec {
            stops.extend([Stop::KillHolder, Stop::KillGuard]);
        }
        if self.restarts() {
            stops.extend([Stop::Restart, Stop::RestartWithDeadline]);
        }
        if self == Self::ExecAroundRegister {
            stops.push(Stop::KillExec);
        }
        if self.runs_jobs() || self == Self::Elect {
            stops.extend([Stop::TermBeyondTtl, Stop::TermThenDisconnect, Stop::Disconnect]);
            stops.extend([Stop::PauseHolder, Stop::RevokeLease]);
        }
        stops
    }
}

impl Stop {
    pub(super) fn disconnects(self) -> bool {
        matches!(self, Self::Disconnect | Self::TermThenDisconnect)
    }

    pub(super) fn expires_lease(self) -> bool {
        self.disconnects() || self == Self::PauseHolder
    }

    pub(super) fn restarts(self) -> bool {
        matches!(self, Self::Restart | Self::RestartWithDeadline)
    }

    /// How often the user asks for the stop.
    pub(super) fn request_count(self) -> usize {
        if self == Self::TermTwice { 2 } else { 1 }
    }
}

/// Each wrapper with each of its stops, and whether it gets `--stop-signal`.
fn combinations() -> Vec<(Wrapper, Stop, bool)> {
    let mut combinations = Vec::new();
    for wrapper in WRAPPERS {
        for stop in wrapper.stops() {
            combinations.push((wrapper, stop, false));
            if !wrapper.runs_jobs() {
                combinations.push((wrapper, stop, true));
            }
        }
    }
    combinations
}
