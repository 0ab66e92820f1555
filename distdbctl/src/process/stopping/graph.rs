//! The facts about a run's processes on which the rules of [`super`] decide.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use crate::process::signal_number::SignalNumber;

/// What a program does about its children when it is asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::process) enum Role {
    /// It signals no child, and runs a trap only after its foreground child has ended.
    Shell,
    /// It forwards TERM to its children, and waits for them, as make and sudo do.
    Relay,
    /// It forwards a signal to the whole process group that it leads, as timeout(1) does.
    GroupRelay,
    /// It is a nested `distdbctl` or its guard, and so applies these rules itself.
    Wrapper,
    /// It is left to stop its children in its own way.
    Other,
}

/// The stdin of a process that has outlived a job's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::process) enum StdinState {
    /// /dev/null, or a file or pipe that the command has inherited.
    Inherited,
    PipeWithWriter,
    PipeWithoutWriter,
    /// Any other file; also a stdin that is closed, or can't be examined.
    Other,
}

/// A set of signals as /proc shows it: signal 1 is the lowest bit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::process) struct SignalMask(pub(in crate::process) u128);

impl SignalMask {
    pub(super) fn contains(self, signal: SignalNumber) -> bool {
        self.0 >> (signal.as_raw() - 1) & 1 == 1
    }
}

/// What the rules need to know about one process of a run. It names only pipes that the run has
/// created.
#[derive(Debug, Clone)]
pub(in crate::process) struct Process {
    pub(in crate::process) pid: Pid,
    /// `None` for the command and for the orphans, which are the children of the supervisor.
    pub(in crate::process) parent: Option<Pid>,
    /// `None` if the process has just ended.
    pub(in crate::process) session: Option<Pid>,
    pub(in crate::process) group: Option<Pid>,
    pub(in crate::process) is_runnable: bool,
    pub(in crate::process) is_paused: bool,
    pub(in crate::process) ignores: SignalMask,
    pub(in crate::process) catches: SignalMask,
    pub(in crate::process) role: Role,
    pub(in crate::process) stdin: StdinState,
    /// The pipe that is its stdin.
    pub(in crate::process) stdin_pipe: Option<PathBuf>,
    /// For a shell, the other pipes that it reads, such as that of a `$(...)`.
    pub(in crate::process) other_read_pipes: Vec<PathBuf>,
    /// The pipes that it has open only for writing.
    pub(in crate::process) write_ends: Vec<PathBuf>,
    /// The pipes that it was given to read, as its stdin or as an argument such as `<(...)`.
    pub(in crate::process) given_inputs: Vec<PathBuf>,
    /// The pipes that it was given to write, as its stdout or as an argument; for a shell, all. A
    /// pipe that a program has created for its own child is not among them.
    pub(in crate::process) given_outputs: Vec<PathBuf>,
    pub(in crate::process) stderr: Option<PathBuf>,
}

impl Process {
    pub(in crate::process) fn new(pid: Pid, parent: Option<Pid>) -> Self {
        Self {
            pid,
            parent,
            session: None,
            group: None,
            is_runnable: false,
            is_paused: false,
            ignores: SignalMask::default(),
            catches: SignalMask::default(),
            role: Role::Other,
            stdin: StdinState::Other,
            stdin_pipe: None,
            other_read_pipes: Vec::new(),
            write_ends: Vec::new(),
            given_inputs: Vec::new(),
            given_outputs: Vec::new(),
            stderr: None,
        }
    }
}

/// The processes of a run, indexed so that no rule has to search them.
pub(super) struct ProcessGraph<'a> {
    pub(super) processes: BTreeMap<Pid, &'a Process>,
    children: BTreeMap<Pid, Vec<Pid>>,
    pub(super) writers: BTreeMap<&'a Path, Vec<Pid>>,
    /// For each pipe, the processes that have it among their [`Process::given_inputs`].
    pub(super) readers: BTreeMap<&'a Path, Vec<Pid>>,
    /// The pipes that are the stderr of a process.
    pub(super) logs: BTreeSet<&'a Path>,
    /// The results of [`Self::upstream`], because many processes may read one pipe.
    upstream: BTreeMap<PathBuf, BTreeSet<Pid>>,
}

impl<'a> ProcessGraph<'a> {
    pub(super) fn new(run: &'a [Process]) -> Self {
        let mut children = BTreeMap::<_, Vec<_>>::new();
        let mut writers = BTreeMap::<_, Vec<_>>::new();
        let mut readers = BTreeMap::<_, Vec<_>>::new();
        for process in run {
            if let Some(parent) = process.parent {
                children.entry(parent).or_default().push(process.pid);
            }
            for pipe in &process.write_ends {
                writers.entry(pipe.as_path()).or_default().push(process.pid);
            }
            for pipe in &process.given_inputs {
                readers.entry(pipe.as_path()).or_default().push(process.pid);
            }
        }
        let logs = run.iter().filter_map(|process| process.stderr.as_deref()).collect();
        let processes = run.iter().map(|process| (process.pid, process)).collect();
        Self { processes, children, writers, readers, logs, upstream: BTreeMap::new() }
    }

    pub(super) fn role_of(&self, pid: Pid) -> Role {
        self.processes.get(&pid).map_or(Role::Other, |process| process.role)
    }

    pub(super) fn children_of(&self, pid: Pid) -> &[Pid] {
        self.children.get(&pid).map_or(&[], Vec::as_slice)
    }

    pub(super) fn parent_of(&self, pid: Pid) -> Option<Pid> {
        self.processes.get(&pid)?.parent
    }

    /// Whether `pid` is in the session of `command`, but in another process group.
    pub(super) fn has_own_group(&self, pid: Pid, command: Pid) -> bool {
        let both = self.processes.get(&pid).zip(self.processes.get(&command));
        both.is_some_and(|(one, other)| one.session == other.session && one.group != other.group)
    }

    /// The other members of the process group that `leader` leads.
    pub(super) fn group_of(&self, leader: Pid) -> Vec<Pid> {
        let members = self.processes.values().filter(|process| process.group == Some(leader));
        members.map(|process| process.pid).filter(|pid| *pid != leader).collect()
    }

    /// Follows sole children from `launcher` down to a shell that catches `signal`, and returns the
    /// first relay on the way, or else that shell. It does not pass a nested `distdbctl`.
    pub(super) fn way_to_trap(&self, mut launcher: Pid, signal: SignalNumber) -> Option<Pid> {
        let mut relay = None;
        while let [child] = *self.children_of(launcher) {
            match self.role_of(child) {
                Role::Shell if self.processes[&child].catches.contains(signal) => {
                    return relay.or(Some(child));
                }
                Role::Relay | Role::GroupRelay => relay = relay.or(Some(child)),
                Role::Shell | Role::Other => {}
                Role::Wrapper => break,
            }
            launcher = child;
        }
        None
    }

    pub(super) fn awaited_by(&self, pid: Pid) -> &'a [PathBuf] {
        self.processes.get(&pid).map_or(&[], |process| &process.other_read_pipes)
    }

    pub(super) fn stdin_of(&self, pid: Pid) -> Option<&'a Path> {
        self.processes.get(&pid)?.stdin_pipe.as_deref()
    }

    /// Returns the processes through which a stop must travel before `pipe` is closed: its writers,
    /// their ancestors, the writers of the pipes that these read, and so on.
    pub(super) fn upstream(&mut self, pipe: &Path) -> &BTreeSet<Pid> {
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
                if let Some(pipe) = process.stdin_pipe.as_deref().filter(|pipe| pipes.insert(pipe))
                {
                    pending.extend(writers.get(pipe).into_iter().flatten());
                }
            }
            found
        })
    }

    /// Returns what is upstream of each of `pipes` that only orphans and their descendants write. A
    /// shell's trap would wait for the end of such a pipe, and the orphans' signal for the shell's
    /// end.
    pub(super) fn detached_writers(
        &mut self,
        pipes: BTreeSet<&Path>,
        command: Pid,
    ) -> BTreeSet<Pid> {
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
