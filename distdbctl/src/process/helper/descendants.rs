//! Finds, signals and reaps the descendants of this process, whichever process groups and sessions
//! they have joined. As a subreaper, this process becomes the parent of all orphans among them.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, getpid};

use crate::process::boottime::BootClockInstant;
use crate::process::stopping::Leftover;
use crate::term::helper_processes;

/// The pause between two checks whether all descendants have exited.
const POLL_PAUSE: Duration = Duration::from_millis(2);

/// How long to wait for killed processes to disappear. One that survives SIGKILL longer belongs to
/// another user or waits for a disk, and is given up.
const KILL_MAX: Duration = Duration::from_secs(2);

/// A message names at most this many processes, however many workers a server has.
const NAMES_MAX: usize = 5;

/// Ends all descendants: sends them SIGTERM, and at `kill_at` SIGKILL.
pub(crate) fn end(kill_at: BootClockInstant) {
    if !reap() && BootClockInstant::now() < kill_at {
        signal(Signal::SIGTERM);
        // A stopped process can't act on SIGTERM until it is resumed.
        signal(Signal::SIGCONT);
        while !reap() && BootClockInstant::now() < kill_at {
            std::thread::sleep(POLL_PAUSE);
        }
    }
    kill_except(&[]);
}

/// Returns the current descendants of this process. It skips the scan of /proc if this process has
/// no children.
pub(crate) fn present() -> Vec<Pid> {
    if has_children() { of(getpid()) } else { Vec::new() }
}

/// Returns the names and pids of this process's running descendants, for a message; `None` if there
/// are none. It omits the processes in `bystanders` and distdbctl's own helper processes, as
/// [`except`] does.
pub(crate) fn describe(bystanders: &[Pid]) -> Option<String> {
    let mut running = in_proc_except(bystanders, &parents());
    running.retain(|pid| !read(&format!("/proc/{pid}/status")).contains("\nState:\tZ"));
    // Omit the guard process with which a nested `distdbctl` supervises its command. Its name would
    // show as just "exe", and the nested `distdbctl` is listed anyway.
    running.retain(|pid| !read(&format!("/proc/{pid}/cmdline")).starts_with("distdbctl\0__guard"));
    let name = |pid: &Pid| {
        // A process chooses its name, so control characters must not reach a terminal or a log.
        let name = read(&format!("/proc/{pid}/comm")).trim_end().replace(char::is_control, "?");
        format!("{name} (pid {pid})")
    };
    let mut names: Vec<_> = running.iter().take(NAMES_MAX).map(name).collect();
    if running.len() > NAMES_MAX {
        names.push(format!("and {} more", running.len() - NAMES_MAX));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Returns the descendants of this process that belong to the user's command, including zombies.
///
/// Two groups are left out, each with its descendants: the processes in `bystanders`, and
/// distdbctl's own helper processes. If this process has no children, /proc is not read.
pub(in crate::process) fn except(bystanders: &[Pid]) -> Vec<Leftover> {
    if !has_children() {
        return Vec::new();
    }
    let parents = parents();
    let own = own_pid_in_proc();
    let to_local = local_pids();
    let run = in_proc_except(bystanders, &parents);
    let wrappers = run.iter().filter(|pid| is_distdbctl(**pid));
    let nested: Vec<_> = wrappers.flat_map(|pid| descendants(*pid, &parents)).collect();
    let leftover = |pid: &Pid| {
        let is_orphan = parents.get(pid) == Some(&own);
        Some(Leftover { pid: to_local(*pid)?, is_orphan, is_nested: nested.contains(pid) })
    };
    run.iter().filter_map(leftover).collect()
}

/// Kills the descendants of this process, and waits until they are gone or `KILL_MAX` has passed.
/// It spares the processes in `bystanders` and distdbctl's own helper processes, as [`except`]
/// does.
pub(crate) fn kill_except(bystanders: &[Pid]) {
    let mut first_kill = None;
    loop {
        reap();
        let remaining = except(bystanders);
        if remaining.is_empty() {
            return;
        }
        for process in remaining {
            let _ = kill(process.pid, Signal::SIGKILL);
        }
        // Check the time limit only after sending SIGKILL. Otherwise, if this process was paused
        // for long, it could give up without having signalled the processes that it has just found.
        let now = BootClockInstant::now();
        if now >= *first_kill.get_or_insert(now) + KILL_MAX {
            return;
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

/// Whether the process is a `distdbctl`, which forwards signals to its own command.
pub(crate) fn is_distdbctl(pid: Pid) -> bool {
    read(&format!("/proc/{pid}/comm")).trim_end() == "distdbctl"
}

fn signal(signal: Signal) {
    for pid in of(getpid()) {
        let _ = kill(pid, signal);
    }
}

/// The descendants of `ancestor`, which is this process or one of its descendants.
pub(crate) fn of(ancestor: Pid) -> Vec<Pid> {
    let parents = parents();
    let own = own_pid_in_proc();
    let to_local = local_pids();
    let mut ours = [own].into_iter().chain(descendants(own, &parents));
    let Some(ancestor) = ours.find(|pid| to_local(*pid) == Some(ancestor)) else {
        return Vec::new();
    };
    descendants(ancestor, &parents).into_iter().filter_map(to_local).collect()
}

/// Reaps the exited children of the calling thread. On the main thread, these include the orphans
/// that this process has adopted. The children of other threads are left to those threads.
pub(crate) fn reap_children_of_this_thread() {
    reap_with(WaitPidFlag::__WNOTHREAD);
}

/// Reaps the exited children. Returns `true` if no child is left.
fn reap() -> bool {
    reap_with(WaitPidFlag::empty())
}

fn reap_with(flags: WaitPidFlag) -> bool {
    loop {
        match waitpid(None, Some(flags | WaitPidFlag::WNOHANG)) {
            // nix reports a death by a real-time signal as EINVAL.
            Err(Errno::EINTR | Errno::EINVAL) => {}
            Err(_) => return true,
            Ok(WaitStatus::StillAlive) => return false,
            Ok(_) => {}
        }
    }
}

fn has_children() -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::All, flags) != Err(Errno::ECHILD)
}

/// Lists the descendants of this process, but skips `bystanders`, distdbctl's helper processes, and
/// their descendants.
///
/// The pids are those that /proc shows, which may belong to another PID namespace. Use [`except`]
/// to get pids for kill(2).
fn in_proc_except(bystanders: &[Pid], parents: &BTreeMap<Pid, Pid>) -> Vec<Pid> {
    let helpers = helper_processes::pids();
    let to_local = local_pids();
    let is_spared = |pid: &Pid| {
        to_local(*pid).is_some_and(|pid| bystanders.contains(&pid) || helpers.contains(&pid))
    };
    let mut ours = descendants(own_pid_in_proc(), parents);
    let spared: Vec<_> = ours.extract_if(.., |pid| is_spared(pid)).collect();
    let below_spared: Vec<_> = spared.iter().flat_map(|pid| descendants(*pid, parents)).collect();
    ours.retain(|pid| !below_spared.contains(pid));
    ours
}

/// Returns the pid of this process as /proc shows it. In a PID namespace without its own /proc,
/// that differs from `getpid()`.
fn own_pid_in_proc() -> Pid {
    namespace_pids("self").first().copied().unwrap_or_else(getpid)
}

/// Returns a function that translates a pid of /proc into the one that kill(2) takes.
fn local_pids() -> impl Fn(Pid) -> Option<Pid> {
    let depth = namespace_pids("self").len().saturating_sub(1);
    move |pid| {
        if depth == 0 { Some(pid) } else { namespace_pids(&pid.to_string()).get(depth).copied() }
    }
}

/// The parent of each process in /proc.
fn parents() -> BTreeMap<Pid, Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let parent = |pid| parent(&read(&format!("/proc/{pid}/stat")));
    pids.filter_map(|pid| Some((Pid::from_raw(pid), parent(pid)?))).collect()
}

/// Returns the pids of `process` in each PID namespace, from that of /proc down to its own.
fn namespace_pids(process: &str) -> Vec<Pid> {
    let status = read(&format!("/proc/{process}/status"));
    let line = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    line.split_whitespace().filter_map(|number| number.parse().ok()).map(Pid::from_raw).collect()
}

/// Reads a file of /proc; the result is empty if the process is gone. A process's name is cut after
/// 15 bytes, so it need not be UTF-8.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Parses the parent's pid, the fourth field of proc_pid_stat(5). The second field is a name in
/// parentheses, which may itself contain spaces and parentheses.
fn parent(stat: &str) -> Option<Pid> {
    let (_, behind) = stat.rsplit_once(')')?;
    behind.split_whitespace().nth(1)?.parse().ok().map(Pid::from_raw)
}

fn descendants(of: Pid, parents: &BTreeMap<Pid, Pid>) -> Vec<Pid> {
    let is_descendant = |pid: &Pid| {
        // Limit the walk to the number of processes: /proc may have changed while it was read,
        // which could make the chain of parents circular.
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
