//! Chooses the processes that get a stop's signal, and when: rules 1 to 4 of [`super`].

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::process::boottime::BootClockInstant;
use crate::process::forward::{ForwardedSignal, SignalReach};
use crate::process::signal_number::SignalNumber;
use crate::process::stopping::graph::{Process, ProcessGraph, Role};
use crate::process::stopping::held_pipes::HeldPipes;

/// How long the reader of a pipe is spared after its last writer has gone. A logger or a compressor
/// needs that time to write what it has buffered, and then ends by itself.
pub(super) const PIPE_DRAIN_TIME: Duration = Duration::from_secs(2);

/// The time that a relay or a launcher gets to forward a signal to a shell, before the shell's
/// children get it. A shell whose child ended first would go on with its next command.
const RELAY_TIME: Duration = Duration::from_millis(500);

/// Signals to send now, each process before its children.
pub(in crate::process) type Deliveries = Vec<(Pid, SignalNumber)>;

/// Remembers which processes of a run have had TERM, and which have yet to get their signal.
#[derive(Debug)]
pub(super) struct Recipients {
    command: Pid,
    /// Whether a stop looks for a trap behind any program, and not only behind a relay.
    passes_launchers: bool,
    /// [`RELAY_TIME`], or less if KILL is near.
    relay_time: Duration,
    had_term: BTreeSet<Pid>,
    /// The readers of pipes whose signal is held back.
    spared: BTreeMap<Pid, SignalNumber>,
    /// The pipe for which each reader was spared. A shell may redirect its stdin while it finishes.
    spared_for: BTreeMap<Pid, PathBuf>,
    /// The processes below a relay or a launcher, each with its signal and the time when that is
    /// due.
    delayed: BTreeMap<Pid, (SignalNumber, BootClockInstant)>,
    /// The shells and relays behind a launcher, each with its signal and the time when that is due.
    /// They are paused until then, so that the signal merges with one that the launcher has
    /// forwarded: a second signal would end a shell in the middle of its trap.
    paused: BTreeMap<Pid, (SignalNumber, BootClockInstant)>,
    /// The shells that have had the signal while they were reading a pipe other than their stdin.
    blocked_shells: BTreeSet<Pid>,
    /// Each pipe that was seen with a writer, and since when it has had none.
    unwritten_since: BTreeMap<PathBuf, Option<BootClockInstant>>,
    pub(super) held: HeldPipes,
}

impl Recipients {
    pub(super) fn new(command: Pid, passes_launchers: bool) -> Self {
        Self {
            command,
            passes_launchers,
            relay_time: RELAY_TIME,
            had_term: BTreeSet::new(),
            spared: BTreeMap::new(),
            spared_for: BTreeMap::new(),
            delayed: BTreeMap::new(),
            paused: BTreeMap::new(),
            blocked_shells: BTreeSet::new(),
            unwritten_since: BTreeMap::new(),
            held: HeldPipes::new(),
        }
    }

    /// Prepares for a KILL of the whole run after `time`, most of which a trap should get.
    pub(super) fn shorten_waits(&mut self, time: Duration) {
        self.relay_time = self.relay_time.min(time / 3);
        self.held.shorten_drain_time(time);
    }

    /// Whether the signal of a pipe's reader is being held back.
    pub(super) fn spares_any(&self) -> bool {
        !self.spared.is_empty() || self.held.pipes().next().is_some()
    }

    /// Whether [`Self::due`] may return a signal even while the command runs.
    pub(super) fn has_pending(&self) -> bool {
        let has_delayed = !self.delayed.is_empty() || !self.paused.is_empty();
        self.spares_any() || has_delayed || !self.blocked_shells.is_empty()
    }

    /// Returns the recipients of a signal that asks the command to stop (rule 1). The command is
    /// the first to get it.
    pub(super) fn of_stop_signal(
        &mut self,
        now: BootClockInstant,
        ForwardedSignal { signal, reach }: ForwardedSignal,
        run: &[Process],
    ) -> Deliveries {
        let mut graph = self.observe(now, run);
        if reach != SignalReach::ThroughShells {
            self.held.hold_outputs_of(&[(self.command, signal)], &mut graph);
            return vec![(self.command, signal)];
        }
        // A further signal is the user's own, so it also goes to those that have had TERM.
        let earlier = std::mem::take(&mut self.had_term);
        let deliveries = self.descend(now, vec![(self.command, signal)], &mut graph, None);
        self.had_term.extend(earlier);
        deliveries
    }

    /// Returns the signals that have become due since the stop began (rules 2 to 4).
    pub(super) fn due(
        &mut self,
        now: BootClockInstant,
        command_ended_at: Option<BootClockInstant>,
        run: &[Process],
    ) -> Deliveries {
        let mut graph = self.observe(now, run);
        let mut roots = std::mem::take(&mut self.spared);
        let overdue = self.delayed.extract_if(.., |_, (_, at)| *at <= now);
        roots.extend(overdue.map(|(pid, (signal, _))| (pid, signal)));
        let had_term = |pid| self.had_term.contains(&pid);
        let (readers, kills): (Deliveries, _) = self
            .held
            .due(now, &graph, &self.unwritten_since, had_term)
            .into_iter()
            .partition(|(_, signal)| *signal == Signal::SIGTERM);
        roots.extend(readers);
        let mut resumed = Vec::new();
        for (paused, (signal, _)) in self.paused.extract_if(.., |_, (_, at)| *at <= now) {
            // A launcher that has resumed the process has also signalled it.
            let process = graph.processes.get(&paused);
            if process.is_some_and(|process| process.is_paused || process.is_runnable) {
                roots.insert(paused, signal);
            }
            // A launcher such as script(1) pauses itself when its child is paused.
            resumed.extend(successors(process.map(|_| paused), |pid| graph.parent_of(*pid)));
        }
        roots.retain(|pid, _| graph.processes.contains_key(pid));
        self.blocked_shells.retain(|pid| !graph.awaited_by(*pid).is_empty());
        let mut orphans: BTreeSet<_> = run
            .iter()
            .filter(|process| process.parent.is_none())
            .map(|orphan| orphan.pid)
            .collect();
        if command_ended_at.is_none() {
            let of_shells = self.blocked_shells.iter().flat_map(|pid| graph.awaited_by(*pid));
            let of_readers = roots.keys().filter_map(|pid| graph.stdin_of(*pid));
            let pipes = of_readers.chain(of_shells.map(PathBuf::as_path)).collect();
            let blocking = graph.detached_writers(pipes, self.command);
            orphans.retain(|pid| blocking.contains(pid));
        }
        roots.extend(orphans.into_iter().map(|pid| (pid, Signal::SIGTERM.into())));
        // Take parents first: a shell whose child ended first would go on with its next command.
        let roots =
            run.iter().rev().filter_map(|process| roots.remove_entry(&process.pid)).collect();
        let mut deliveries = self.descend(now, roots, &mut graph, command_ended_at);
        self.held.hold_outputs_of(&kills, &mut graph);
        deliveries.extend(kills);
        deliveries.extend(resumed.into_iter().map(|pid| (pid, Signal::SIGCONT.into())));
        deliveries
    }

    /// Notes which pipes have a writer.
    fn observe<'a>(&mut self, now: BootClockInstant, run: &'a [Process]) -> ProcessGraph<'a> {
        let graph = ProcessGraph::new(run);
        for since in self.unwritten_since.values_mut() {
            since.get_or_insert(now);
        }
        self.unwritten_since.extend(graph.writers.keys().map(|pipe| (pipe.to_path_buf(), None)));
        graph
    }

    /// Selects each of `pending`, and the children of each selected shell. It skips the processes
    /// that have had TERM, and spares the readers of pipes for a later call.
    fn descend(
        &mut self,
        now: BootClockInstant,
        mut pending: Deliveries,
        graph: &mut ProcessGraph<'_>,
        command_ended_at: Option<BootClockInstant>,
    ) -> Deliveries {
        let mut deliveries = Vec::new();
        let mut pauses = Vec::new();
        let mut visited = BTreeSet::new();
        while let Some((pid, signal)) = pending.pop() {
            if self.had_term.contains(&pid) || !visited.insert(pid) {
                continue;
            }
            if pid != self.command && self.is_reading(now, pid, graph, command_ended_at) {
                self.spared.insert(pid, signal);
                if let Some(pipe) = graph.stdin_of(pid) {
                    self.spared_for.entry(pid).or_insert_with(|| pipe.to_owned());
                }
                continue;
            }
            self.spared.remove(&pid);
            if signal == Signal::SIGTERM {
                self.had_term.insert(pid);
            }
            deliveries.push((pid, signal));
            let children = match graph.role_of(pid) {
                Role::Shell => self.children_of_shell(pid, graph),
                // A relay expects other signals to come from a terminal, which sends them to all.
                Role::Relay if signal != Signal::SIGTERM => graph.children_of(pid),
                Role::Relay | Role::GroupRelay | Role::Wrapper | Role::Other => {
                    pauses.extend(self.delay_below(now + self.relay_time, pid, signal, graph));
                    continue;
                }
            };
            pending.extend(children.iter().map(|child| (*child, signal)));
        }
        self.held.hold_outputs_of(&deliveries, graph);
        pauses.into_iter().map(|pid| (pid, Signal::SIGSTOP.into())).chain(deliveries).collect()
    }

    /// Schedules the signal for the children of each shell to which `top` forwards it. A launcher
    /// may or may not forward it, so what is behind a launcher is scheduled, too. Returns the
    /// processes that must be paused before `top` gets the signal.
    fn delay_below(
        &mut self,
        at: BootClockInstant,
        top: Pid,
        signal: SignalNumber,
        graph: &mut ProcessGraph<'_>,
    ) -> Vec<Pid> {
        let mut pauses = Vec::new();
        let mut reached = BTreeSet::new();
        let mut pending = vec![top];
        while let Some(pid) = pending.pop() {
            match graph.role_of(pid) {
                Role::Shell => {
                    let children = self.children_of_shell(pid, graph).iter();
                    let unreached = children.filter(|child| !reached.contains(*child));
                    self.delayed.extend(unreached.map(|child| (*child, (signal, at))));
                }
                Role::Relay => pending.extend(graph.children_of(pid)),
                Role::GroupRelay => {
                    let members = graph.group_of(pid);
                    let forwarded = Vec::from_iter(members.iter().map(|member| (*member, signal)));
                    self.held.hold_outputs_of(&forwarded, graph);
                    self.had_term.extend(members.iter().filter(|_| signal == Signal::SIGTERM));
                    reached.extend(members);
                    // A trap may also wait for a child in another group, such as a second timeout.
                    let is_shell = |next: &Pid| graph.role_of(*next) == Role::Shell;
                    let shell = graph.way_to_trap(pid, signal).filter(is_shell);
                    pending.extend(shell.filter(|_| self.passes_launchers));
                }
                Role::Other if self.passes_launchers => {
                    let Some(next) = graph.way_to_trap(pid, signal) else { continue };
                    let role = graph.role_of(next);
                    if role == Role::GroupRelay {
                        // It forwards a signal only once, so it needs no pause.
                        self.delayed.insert(next, (signal, at));
                    } else if graph.has_own_group(next, self.command) {
                        // A launcher creates a process group in order to signal it. And if that
                        // group lost its parent, the kernel would send SIGHUP to a paused member.
                        continue;
                    } else if let Entry::Vacant(entry) = self.paused.entry(next) {
                        entry.insert((signal, at));
                        pauses.push(next);
                    }
                    // A paused relay forwards nothing yet, so its shell's children must wait.
                    pending.extend((role != Role::Relay).then_some(next));
                }
                Role::Wrapper | Role::Other => {}
            }
        }
        pauses
    }

    /// Returns the children of a shell that gets the signal, and notes whether it waits for a pipe.
    fn children_of_shell<'a>(&mut self, shell: Pid, graph: &'a ProcessGraph<'_>) -> &'a [Pid] {
        if !graph.awaited_by(shell).is_empty() {
            self.blocked_shells.insert(shell);
        }
        graph.children_of(shell)
    }

    /// Whether the process may still get input from another process of the run (rule 3).
    fn is_reading(
        &self,
        now: BootClockInstant,
        pid: Pid,
        graph: &mut ProcessGraph<'_>,
        command_ended_at: Option<BootClockInstant>,
    ) -> bool {
        let remembered = self.spared_for.get(&pid).map(PathBuf::as_path);
        let Some(pipe) = remembered.or(graph.stdin_of(pid)) else { return false };
        let since = match self.unwritten_since.get(pipe) {
            // A reader is not spared if its writer's signal depends on its own, as in
            // `server < <(tail -f FILE)`, where tail is the server's child.
            Some(None) => return !graph.upstream(pipe).contains(&pid),
            Some(since) => *since,
            // No writer was ever seen, but the command may have been one until it ended.
            None => command_ended_at,
        };
        since.is_some_and(|since| now < since + self.held.drain_time_of(pipe))
    }
}
