//! Reads the state of processes from /proc.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileTypeExt;

use nix::unistd::Pid;

/// Whether the process exists and is no zombie.
pub(super) fn is_running(pid: Pid) -> bool {
    stat_field(pid, 0).is_some_and(|state| state != "Z" && state != "X")
}

pub(super) fn parent(pid: Pid) -> Option<Pid> {
    stat_field(pid, 1)?.parse().ok().map(Pid::from_raw)
}

pub(super) fn session(pid: Pid) -> Option<Pid> {
    stat_field(pid, 3)?.parse().ok().map(Pid::from_raw)
}

pub(super) fn is_shell(pid: Pid) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sh\n")
}

/// Whether the stdin of the process is a pipe.
pub(super) fn reads_pipe(pid: Pid) -> bool {
    fs::metadata(format!("/proc/{pid}/fd/0")).is_ok_and(|stdin| stdin.file_type().is_fifo())
}

/// How often the process has begun to wait. It grows when a signal interrupts a wait.
pub(super) fn wait_count(pid: Pid) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    count.trim().parse().ok()
}

/// The running processes whose environment has `assignment`, such as `A=1`.
pub(super) fn with_variable(assignment: &str) -> BTreeSet<Pid> {
    let mut pids = BTreeSet::new();
    for entry in fs::read_dir("/proc").expect("/proc is mounted").flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
        let variables = fs::read(entry.path().join("environ")).unwrap_or_default();
        if variables.split(|byte| *byte == 0).any(|variable| variable == assignment.as_bytes()) {
            pids.insert(Pid::from_raw(pid));
        }
    }
    pids
}

/// A field of proc_pid_stat(5), counted from the first one after the program's name.
fn stat_field(pid: Pid, index: usize) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(index).map(str::to_owned)
}
