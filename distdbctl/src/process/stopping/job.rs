//! Which processes belong to a job of `lock`, `once` or `queue take`: rules 5 and 7 of [`super`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nix::unistd::Pid;

use crate::process::boottime::BootClockInstant;
use crate::process::stopping::graph::{Process, Role, StdinState};

/// bash can exit before its child has made the pipe of `>(...)` its stdin. So a job with leftovers
/// ends only after two looks, this far apart, at which none was runnable.
pub(super) const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// How long a busy leftover, such as a server that is starting, can delay the end of a job.
pub(super) const LOOKING_MAX: Duration = Duration::from_secs(1);

/// Finds out when the output of a job's command is written.
#[derive(Debug, Default)]
pub(super) struct JobEnd {
    /// The processes that are reading the rest of the command's output.
    pub(super) readers: BTreeSet<Pid>,
    /// The first of the latest looks that found no reader.
    looking_since: Option<BootClockInstant>,
    /// The first of the latest looks that found no reader, and no runnable process.
    idle_since: Option<BootClockInstant>,
}

impl JobEnd {
    /// Takes one look at the `leftovers` in the command's session, and returns whether that ends
    /// the job.
    pub(super) fn has_ended(&mut self, now: BootClockInstant, leftovers: &[&Process]) -> bool {
        let is_reader = |process: &&&Process| match process.stdin {
            // A reader with a parent is that parent's work, such as a command in a background loop.
            StdinState::PipeWithoutWriter => process.parent.is_none(),
            // A program may close its stdin before it has written its result.
            StdinState::Other => process.role != Role::Shell && self.readers.contains(&process.pid),
            StdinState::Inherited | StdinState::PipeWithWriter => false,
        };
        self.readers = leftovers.iter().filter(is_reader).map(|process| process.pid).collect();
        let has_readers = !self.readers.is_empty();
        if has_readers || leftovers.iter().any(|process| process.is_runnable) {
            self.idle_since = None;
        } else {
            self.idle_since.get_or_insert(now);
        }
        if has_readers {
            self.looking_since = None;
            return false;
        }
        now >= *self.looking_since.get_or_insert(now) + LOOKING_MAX
            || self.idle_since.is_some_and(|since| now >= since + LOOK_PAUSE)
    }
}

/// Whether [`sort_sessions`] can find a daemon. Unlike that, this needs no roles.
pub(in crate::process) fn may_have_daemons(run: &[Process], own_sessions: &BTreeSet<Pid>) -> bool {
    run.iter().any(|process| process.session.is_none_or(|session| !own_sessions.contains(&session)))
}

/// Returns the sessions of the daemons that a job has started, and then the job's other sessions.
/// `own_sessions` are known to be the job's.
///
/// A process in another session is no daemon if a program such as `su` or `sudo` waits for it. Its
/// whole session then belongs to the job.
pub(in crate::process) fn sort_sessions(
    run: &[Process],
    own_sessions: &BTreeSet<Pid>,
) -> [BTreeSet<Pid>; 2] {
    let mut job = BTreeMap::<Pid, &Process>::new();
    let mut sessions = BTreeSet::new();
    for process in run {
        let has_left = process.session.is_some_and(|session| !own_sessions.contains(&session));
        let is_daemon = match process.parent.map(|parent| job.get(&parent)) {
            None => has_left,
            // The parent is a daemon.
            Some(None) => true,
            Some(Some(parent)) => {
                // A nested guard adopts orphans, and has a session of its own on a terminal.
                let is_adopted = parent.role == Role::Wrapper && process.role != Role::Wrapper;
                let is_detached = parent.role == Role::Shell || is_adopted;
                has_left && is_detached && process.session != parent.session
            }
        };
        if is_daemon {
            sessions.extend(process.session);
        } else {
            job.insert(process.pid, process);
        }
    }
    let mut of_job = own_sessions.clone();
    of_job.extend(job.values().filter_map(|process| process.session));
    [&sessions - &of_job, of_job]
}
