//! Chooses the processes that get a stop's signal, and when: rules 1 to 3 of [`super`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::process::boottime::BootClockInstant;
use crate::process::signal_number::SignalNumber;

/// How long the reader of a pipe is spared after its last writer has gone. A logger or a compressor
/// needs that time to write what it has buffered, and then ends by itself.
pub(super) const PIPE_DRAIN_TIME: Duration = Duration::from_secs(2);

/// The time that a [`Role::Relay`] gets to forward a signal to a shell, before the shell's children
/// get it. A shell whose child ended first would go on with its next command.
const RELAY_TIME: Duration = Duration::from_millis(500);

/// What a program does about its children when it is asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::process) enum Role {
    /// It signals no child, and runs a trap only after its foreground child has ended.
    Shell,
    /// It forwards TERM to its children, and waits for them, as make and sudo do.
    Relay,
    /// It is left to stop its children in its own way.
    Other,
}

/// What the rules need to know about one process of a run.
#[derive(Debug, Clone)]
pub(in crate::process) struct Process {
    pub(in crate::process) pid: Pid,
    /// `None` for the command and for the orphans, which are the children of the supervisor.
    pub(in crate::process) parent: Option<Pid>,
    /// `None` if the process has just ended.
    pub(in crate::process) session: Option<Pid>,
    pub(in crate::process) role: Role,
    /// The pipe that is its stdin, unless that is the stdin of `distdbctl`.
    pub(in crate::process) reads: Option<PathBuf>,
    /// For a shell, the other pipes that it reads, such as that of a `$(...)`.
    pub(in crate::process) awaits: Vec<PathBuf>,
    /// The pipes that it has open only for writing, among those that a process of the run reads.
    pub(in crate::process) writes: Vec<PathBuf>,
}

impl Process {
    pub(in crate::process) fn new(pid: Pid, parent: Option<Pid>) -> Self {
        Self {
            pid,
            parent,
            session: None,
            role: Role::Other,
            reads: None,
            awaits: Vec::new(),
            writes: Vec::new(),
        }
    }
}

/// Signals to send now, each process before its children.
pub(in crate::process) type Deliveries = Vec<(Pid, SignalNumber)>;

/// Remembers which processes of a run have had TERM, and which have yet to get their signal.
#[derive(Debug)]
pub(super) struct Recipients {
    command: Pid,
    had_term: BTreeSet<Pid>,
    /// The readers of pipes whose signal is held back.
    spared: BTreeMap<Pid, SignalNumber>,
    /// The pipe for which each reader was spared. A shell may redirect its stdin while it finishes.
    spared_for: BTreeMap<Pid, PathBuf>,
    /// The children of shells below a relay, each with its signal and the time at which that is due.
    delayed: BTreeMap<Pid, (SignalNumber, BootClockInstant)>,
    /// The shells that have had the signal while they were reading a pipe other than their stdin.
    blocked_shells: BTreeSet<Pid>,
    /// Each pipe that was seen with a writer, and since when it has had none.
    unwritten_since: BTreeMap<PathBuf, Option<BootClockInstant>>,
}

impl Recipients {
    pub(super) fn new(command: Pid) -> Self {
        Self {
            command,
            had_term: BTreeSet::new(),
            spared: BTreeMap::new(),
            spared_for: BTreeMap::new(),
            delayed: BTreeMap::new(),
            blocked_shells: BTreeSet::new(),
            unwritten_since: BTreeMap::new(),
        }
    }

    /// Whether the signal of a pipe's reader is being held back.
    pub(super) fn spares_any(&self) -> bool {
        !self.spared.is_empty()
    }

    /// Whether [`Self::due`] may return a signal even while the command runs.
    pub(super) fn has_pending(&self) -> bool {
        self.spares_any() || !self.delayed.is_empty() || !self.blocked_shells.is_empty()
    }

    /// Returns the recipients of a signal that asks the command to stop (rule 1). The command is
    /// always the first.
    pub(super) fn of_stop_signal(
        &mut self,
        now: BootClockInstant,
        signal: SignalNumber,
        run: &[Process],
    ) -> Deliveries {
        let mut graph = self.observe(now, run);
        // A further signal is the user's own, so it also goes to those that have had TERM.
        let earlier = std::mem::take(&mut self.had_term);
        let deliveries = self.descend(now, vec![(self.command, signal)], &mut graph, None);
        self.had_term.extend(earlier);
        deliveries
    }

    /// Returns the signals that have become due since the stop began (rules 2 and 3).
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
        self.descend(now, roots.into_iter().collect(), &mut graph, command_ended_at)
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
        while let Some((pid, signal)) = pending.pop() {
            if self.had_term.contains(&pid) {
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
                Role::Relay => {
                    self.delay_below_relay(now + RELAY_TIME, pid, signal, graph);
                    continue;
                }
                Role::Other => continue,
            };
            pending.extend(children.iter().map(|child| (*child, signal)));
        }
        deliveries
    }

    /// Schedules the signal for the children of each shell to which `relay` forwards it.
    fn delay_below_relay(
        &mut self,
        at: BootClockInstant,
        relay: Pid,
        signal: SignalNumber,
        graph: &ProcessGraph<'_>,
    ) {
        let mut pending = graph.children_of(relay).to_vec();
        while let Some(pid) = pending.pop() {
            match graph.role_of(pid) {
                Role::Shell => {
                    let children = self.children_of_shell(pid, graph);
                    self.delayed.extend(children.iter().map(|child| (*child, (signal, at))));
                }
                Role::Relay => pending.extend(graph.children_of(pid)),
                Role::Other => {}
            }
        }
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
        since.is_some_and(|since| now < since + PIPE_DRAIN_TIME)
    }
}

/// The processes of a run, indexed so that no rule has to search them.
struct ProcessGraph<'a> {
    processes: BTreeMap<Pid, &'a Process>,
    children: BTreeMap<Pid, Vec<Pid>>,
    writers: BTreeMap<&'a Path, Vec<Pid>>,
    /// The results of [`Self::upstream`], because many processes may read one pipe.
    upstream: BTreeMap<PathBuf, BTreeSet<Pid>>,
}

impl<'a> ProcessGraph<'a> {
    fn new(run: &'a [Process]) -> Self {
        let mut children = BTreeMap::<_, Vec<_>>::new();
        let mut writers = BTreeMap::<_, Vec<_>>::new();
        for process in run {
            if let Some(parent) = process.parent {
                children.entry(parent).or_default().push(process.pid);
            }
            for pipe in &process.writes {
                writers.entry(pipe.as_path()).or_default().push(process.pid);
            }
        }
        let processes = run.iter().map(|process| (process.pid, process)).collect();
        Self { processes, children, writers, upstream: BTreeMap::new() }
    }

    fn role_of(&self, pid: Pid) -> Role {
        self.processes.get(&pid).map_or(Role::Other, |process| process.role)
    }

    fn children_of(&self, pid: Pid) -> &[Pid] {
        self.children.get(&pid).map_or(&[], Vec::as_slice)
    }

    fn awaited_by(&self, pid: Pid) -> &'a [PathBuf] {
        self.processes.get(&pid).map_or(&[], |process| &process.awaits)
    }

    fn stdin_of(&self, pid: Pid) -> Option<&'a Path> {
        self.processes.get(&pid)?.reads.as_deref()
    }

    /// Returns the processes through which a stop must travel before `pipe` is closed: its writers,
    /// their ancestors, the writers of the pipes that these read, and so on.
    fn upstream(&mut self, pipe: &Path) -> &BTreeSet<Pid> {
        let Self { processes, writers, upstream, .. } = self;
        upstream.entry(pipe.to_owned()).or_insert_with(|| {
            let mut found = BTreeSet::new();
            let mut pipes = BTreeSet::from([pipe]);
            let mut pending = writers.get(pipe).cloned().unwrap_or_default();
            while let Some(pid) = pending.pop() {
                let Some(process) = processes.get(&pid).filter(|_| found.insert(pid)) else {
                    continue;
                };
                pending.extend(process.parent);
                if let Some(pipe) = process.reads.as_deref().filter(|pipe| pipes.insert(pipe)) {
                    pending.extend(writers.get(pipe).into_iter().flatten());
                }
            }
            found
        })
    }

    /// Returns what is upstream of each of `pipes` that only orphans and their descendants write. A
    /// shell's trap would wait for the end of such a pipe, and the orphans' signal for the shell's
    /// end.
    fn detached_writers(&mut self, pipes: BTreeSet<&Path>, command: Pid) -> BTreeSet<Pid> {
        let mut detached = BTreeSet::new();
        for pipe in pipes {
            let upstream = self.upstream(pipe);
            if !upstream.contains(&command) {
                detached.extend(upstream);
            }
        }
        detached
    }
}
