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
    pub(super) gone_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct LoggedSignal {
    pub(super) signal: Signal,
    pub(super) sender: Pid,
    /// The receiver's parent when it read the signal.
    pub(super) parent: Pid,
    pub(super) was_cmd_running: bool,
    /// Whether the receiver's stdin was a pipe with a writer.
    pub(super) was_fed: bool,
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
    /// Whether its session is neither the wrapper's, nor one that CMD has created.
    pub(super) is_daemon: bool,
}

impl Member {
    pub(super) fn read(pid: Pid, wrapper: Pid, cmd: Pid) -> Self {
        Self {
            parent: procfs::parent(pid),
            is_shell: procfs::is_shell(pid),
            reads_pipe: procfs::reads_pipe(pid),
            is_daemon: procfs::session(pid)
                .is_some_and(|session| ![wrapper, cmd].contains(&session)),
        }
    }
}

impl Baseline {
    /// The process `pid` and its ancestors in the tree, from the bottom up.
    pub(super) fn lineage(&self, pid: Pid) -> Vec<(&Pid, &Member)> {
        let first = self.members.get_key_value(&pid);
        iter::successors(first, |(_, member)| self.members.get_key_value(&member.parent?)).collect()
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
                gone_at: None,
            }),
            [own, "signal", signal, sender, parent, was_cmd_running, was_fed] => {
                self.find(pid(own)).signals.push(LoggedSignal {
                    signal: signal.parse().expect("a signal's name"),
                    sender: pid(sender),
                    parent: pid(parent),
                    was_cmd_running: was_cmd_running == "true",
                    was_fed: was_fed == "true",
                    seen_at: Instant::now(),
                });
            }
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
