//! What the stand-ins of a tree have logged, and when the test saw it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;
use std::{fs, iter};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::process_trees::procfs;

/// The stand-ins in the order of their start.
#[derive(Debug)]
pub(super) struct StandInLog {
    path: PathBuf,
    pub(super) stand_ins: Vec<StandIn>,
    pub(super) line_count: usize,
}

#[derive(Debug)]
pub(super) struct StandIn {
    pub(super) name: String,
    pub(super) pid: Pid,
    pub(super) signals: Vec<LoggedSignal>,
    /// A stand-in that is gone without having logged its exit was killed.
    pub(super) has_logged_exit: bool,
    pub(super) has_seen_end_of_input: bool,
    pub(super) gone_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct LoggedSignal {
    pub(super) signal: Signal,
    pub(super) sender: Pid,
    /// The receiver's parent when it read the signal.
    pub(super) parent: Pid,
    pub(super) was_cmd_running: bool,
    /// The processes of the tree that could write to the receiver's stdin.
    pub(super) writers: Vec<Pid>,
    pub(super) seen_at: Instant,
}

/// The tree just before the stop, and the times from which the rules count. No time is later than
/// the event that it stands for.
#[derive(Debug)]
pub(super) struct Baseline {
    pub(super) cmd: Pid,
    pub(super) cmd_wait_count: Option<u64>,
    /// All processes of the tree. A signal from any other process is from distdb.
    pub(super) members: BTreeMap<Pid, Member>,
    pub(super) wrapper_started_at: Instant,
    pub(super) stopped_at: Instant,
    pub(super) cmd_last_seen_at: Instant,
}

/// A process of the tree, just before the stop.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) parent: Option<Pid>,
    pub(super) is_shell: bool,
    pub(super) reads_pipe: bool,
    /// `None` if its session is the wrapper's, or one that CMD has created.
    pub(super) other_session: Option<Pid>,
}

impl Member {
    pub(super) fn read(pid: Pid, wrapper: Pid, cmd: Pid) -> Self {
        Self {
            parent: procfs::parent(pid),
            is_shell: procfs::is_shell(pid),
            reads_pipe: procfs::reads_pipe(pid),
            other_session: procfs::session(pid).filter(|session| ![wrapper, cmd].contains(session)),
        }
    }
}

impl Baseline {
    /// The process `pid` and its ancestors in the tree, from the bottom up.
    pub(super) fn lineage(&self, pid: Pid) -> Vec<(&Pid, &Member)> {
        let first = self.members.get_key_value(&pid);
        iter::successors(first, |(_, member)| self.members.get_key_value(&member.parent?)).collect()
    }

    /// Whether `pid` is in a session of which every process is an orphan, or was detached by a
    /// shell, or descends from such a process.
    pub(super) fn is_daemon(&self, pid: Pid) -> bool {
        let has_detached = |(_, member): &(&Pid, &Member)| {
            let parent = member.parent.and_then(|parent| self.members.get(&parent));
            let is_left =
                |parent: &Member| parent.is_shell && parent.other_session != member.other_session;
            member.other_session.is_some() && parent.is_none_or(is_left)
        };
        let session = self.members.get(&pid).and_then(|member| member.other_session);
        let mut others = self.members.iter().filter(|(_, other)| other.other_session == session);
        session.is_some() && others.all(|(other, _)| self.lineage(*other).iter().any(has_detached))
    }

    /// Whether `pid` is a shell's child, and each other ancestor is a shell, or has only one child.
    pub(super) fn is_behind_launchers(&self, pid: Pid) -> bool {
        let is_passed = |(ancestor, member): &(&Pid, &Member)| {
            let children =
                self.members.iter().filter(|(_, other)| other.parent == Some(**ancestor));
            member.is_shell || children.filter(|(child, _)| !self.is_daemon(**child)).count() == 1
        };
        let lineage = self.lineage(pid);
        lineage.get(1).is_some_and(|(_, parent)| parent.is_shell)
            && lineage[1..].iter().all(is_passed)
    }

    pub(super) fn is_below_reader(&self, pid: Pid) -> bool {
        self.lineage(pid).iter().any(|(_, member)| member.reads_pipe)
    }

    /// Whether `pid` is CMD, or descends from CMD through shells only.
    pub(super) fn is_below_shells(&self, pid: Pid) -> bool {
        let lineage = self.lineage(pid);
        lineage.last().is_some_and(|(top, _)| **top == self.cmd)
            && lineage.iter().skip(1).all(|(_, member)| member.is_shell)
    }
}

impl StandInLog {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, stand_ins: Vec::new(), line_count: 0 }
    }

    /// Notes which stand-ins are gone, and then reads the new lines. In this order, the lines of a
    /// stand-in that is gone are complete.
    pub(super) fn update(&mut self) {
        for stand_in in &mut self.stand_ins {
            if stand_in.gone_at.is_none() && !procfs::is_running(stand_in.pid) {
                stand_in.gone_at = Some(Instant::now());
            }
        }
        let text = fs::read_to_string(&self.path).unwrap_or_default();
        let complete_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        for line in complete_lines.skip(self.line_count) {
            self.add(line);
            self.line_count += 1;
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &StandIn> {
        self.stand_ins.iter().filter(|stand_in| stand_in.gone_at.is_none())
    }

    fn add(&mut self, line: &str) {
        let pid = |word: &str| Pid::from_raw(word.parse().expect("a pid"));
        match *line.split_whitespace().collect::<Vec<_>>() {
            [own, "start", name] => self.stand_ins.push(StandIn {
                name: name.to_owned(),
                pid: pid(own),
                signals: Vec::new(),
                has_logged_exit: false,
                has_seen_end_of_input: false,
                gone_at: None,
            }),
            [own, "signal", signal, sender, parent, was_cmd_running, ref writers @ ..] => {
                self.find(pid(own)).signals.push(LoggedSignal {
                    signal: signal.parse().expect("a signal's name"),
                    sender: pid(sender),
                    parent: pid(parent),
                    was_cmd_running: was_cmd_running == "true",
                    writers: writers.iter().copied().map(pid).collect(),
                    seen_at: Instant::now(),
                });
            }
            [own, "end-of-input"] => self.find(pid(own)).has_seen_end_of_input = true,
            [own, "exit"] => self.find(pid(own)).has_logged_exit = true,
            _ => panic!("a stand-in has logged {line:?}"),
        }
    }

    fn find(&mut self, pid: Pid) -> &mut StandIn {
        let found = self.stand_ins.iter_mut().rfind(|stand_in| stand_in.pid == pid);
        found.expect("a stand-in logs its start first")
    }
}

impl StandIn {
    /// How often it has got `signal`, from any sender.
    pub(super) fn count(&self, signal: Signal) -> usize {
        self.signals.iter().filter(|logged| logged.signal == signal).count()
    }
}
