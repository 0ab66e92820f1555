//! The descendants of this process, whichever process groups and sessions they have joined. As a
//! subreaper, this process becomes the parent of all orphans among them.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, getpid};

use crate::process::boottime::BootClockInstant;

/// How often to check whether all have exited.
const LOOK: Duration = Duration::from_millis(2);

/// What can't be killed by then is another user's, or waits for a disk.
const KILL_MAX: Duration = Duration::from_secs(2);

/// A message stays one line, however many workers a server has.
const NAMES_MAX: usize = 5;

/// Ends all of them: with SIGTERM until `kill_at`, and then with SIGKILL.
pub(crate) fn end(kill_at: BootClockInstant) {
    if !reap() && BootClockInstant::now() < kill_at {
        signal(Signal::SIGTERM);
        // A stopped process could not end.
        signal(Signal::SIGCONT);
        while !reap() && BootClockInstant::now() < kill_at {
            std::thread::sleep(LOOK);
        }
    }
    kill_except(&[]);
}

/// The descendants that exist now. Without children, this does not read /proc.
pub(crate) fn present() -> Vec<Pid> {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    if waitid(Id::All, flags) == Err(Errno::ECHILD) { Vec::new() } else { of(getpid()) }
}

/// The names and pids of those that are running, for a message.
pub(crate) fn describe() -> Option<String> {
    if reap() {
        return None;
    }
    let own = numbers("self").first().copied().unwrap_or_else(getpid);
    let mut running = descendants(own, &parents());
    running.retain(|pid| !read(&format!("/proc/{pid}/status")).contains("\nState:\tZ"));
    let name = |pid: &Pid| format!("{} (pid {pid})", read(&format!("/proc/{pid}/comm")).trim_end());
    let mut names: Vec<_> = running.iter().take(NAMES_MAX).map(name).collect();
    if running.len() > NAMES_MAX {
        names.push(format!("and {} more", running.len() - NAMES_MAX));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Kills all of them except `spared` and their descendants, and waits until they are gone.
pub(crate) fn kill_except(spared: &[Pid]) {
    let mut first_kill = None;
    while !reap() {
        let mut doomed = of(getpid());
        let younger: Vec<_> = spared.iter().flat_map(|pid| of(*pid)).collect();
        doomed.retain(|pid| !spared.contains(pid) && !younger.contains(pid));
        if doomed.is_empty() && !spared.is_empty() {
            return;
        }
        for pid in doomed {
            let _ = kill(pid, Signal::SIGKILL);
        }
        // The limit is checked after the kill, because this process may be paused at any time.
        let now = BootClockInstant::now();
        if now >= *first_kill.get_or_insert(now) + KILL_MAX {
            return;
        }
        std::thread::sleep(LOOK);
    }
}

/// Sends a signal to each of them.
pub(crate) fn signal(signal: Signal) {
    for pid in of(getpid()) {
        let _ = kill(pid, signal);
    }
}

/// The descendants of `ancestor`, which is this process or one of its descendants.
pub(crate) fn of(ancestor: Pid) -> Vec<Pid> {
    // In a PID namespace without its own /proc, the numbers there are not those of kill(2).
    let parents = parents();
    let own = numbers("self");
    let Some(depth) = own.len().checked_sub(1).filter(|depth| *depth > 0) else {
        return descendants(ancestor, &parents);
    };
    let local = |pid: &Pid| numbers(&pid.to_string()).get(depth).copied();
    let mut ours = [own[0]].into_iter().chain(descendants(own[0], &parents));
    let ancestor = ours.find(|pid| local(pid) == Some(ancestor));
    ancestor.iter().flat_map(|it| descendants(*it, &parents)).filter_map(|it| local(&it)).collect()
}

/// Reaps exited processes. Returns whether none is left.
pub(crate) fn reap() -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            // nix reports a death by a real-time signal as EINVAL.
            Err(Errno::EINTR | Errno::EINVAL) => {}
            Err(_) => return true,
            Ok(WaitStatus::StillAlive) => return false,
            Ok(_) => {}
        }
    }
}

/// Of each process, its parent.
fn parents() -> BTreeMap<Pid, Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let parent = |pid| parent(&read(&format!("/proc/{pid}/stat")));
    pids.filter_map(|pid| Some((Pid::from_raw(pid), parent(pid)?))).collect()
}

/// The pids of a process, from the namespace of /proc down to its own.
fn numbers(process: &str) -> Vec<Pid> {
    let status = read(&format!("/proc/{process}/status"));
    let line = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    line.split_whitespace().filter_map(|it| it.parse().ok()).map(Pid::from_raw).collect()
}

/// Empty if the process is gone. Its name is cut after 15 bytes, so it need not be UTF-8.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// The fourth field of proc_pid_stat(5). The second is a name in parentheses, which may have
/// spaces and parentheses in it.
fn parent(stat: &str) -> Option<Pid> {
    let (_, behind) = stat.rsplit_once(')')?;
    behind.split_whitespace().nth(1)?.parse().ok().map(Pid::from_raw)
}

fn descendants(of: Pid, parents: &BTreeMap<Pid, Pid>) -> Vec<Pid> {
    let is_descendant = |pid: &Pid| {
        // A chain is no longer than there are processes, even if it was read while it changed.
        let mut chain = std::iter::successors(parents.get(pid), |pid| parents.get(pid));
        chain.by_ref().take(parents.len()).any(|parent| *parent == of)
    };
    parents.keys().copied().filter(is_descendant).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_look_like_anything() {
        assert_eq!(parent("7 (a) R 1 2) S 42 7 7 0"), Some(Pid::from_raw(42)));
        assert_eq!(parent("7 (sh) S"), None);
        assert_eq!(parent(""), None);
    }

    #[test]
    fn children_of_children_are_descendants() {
        let pids = [(1, 0), (2, 1), (3, 2), (4, 3), (5, 1), (6, 7), (7, 6)];
        let parents = pids.map(|(pid, parent)| (Pid::from_raw(pid), Pid::from_raw(parent)));
        let found = descendants(Pid::from_raw(2), &BTreeMap::from(parents));
        assert_eq!(found, [Pid::from_raw(3), Pid::from_raw(4)]);
    }
}
