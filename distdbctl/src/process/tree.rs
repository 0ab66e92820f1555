//! Lists the descendants of this process, with one pass over /proc. The cost of a listing grows
//! only linearly with the number of processes, because lease deadlines depend on it.
//!
//! # Not done
//!
//! - If /proc is mounted with `hidepid`, and the kernel lacks `CONFIG_PROC_CHILDREN`, hidden
//!   processes are found by trying pids. That misses those from before the pids last wrapped
//!   around, and those that are neither our children nor in a process group that our child leads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, getpgid, getpid, getsid};
use rustix::process::PidfdFlags;

use crate::helper_processes;
use crate::process::boottime::BootClockInstant;
use crate::process::descriptors::{self, Descriptor};
use crate::process::helper::ended_guard;
use crate::process::stopping::graph::{Process, Role, SignalMask, StdinState};

/// The programs that run a trap only after their foreground child has ended.
const SHELLS: &[&str] = &[
    "sh", "ash", "bash", "csh", "dash", "fish", "hush", "ksh", "lksh", "mksh", "oksh", "posh",
    "rbash", "tcsh", "yash", "zsh",
];

/// The programs that forward TERM to their children, and then wait for them.
const RELAYS: &[&str] = &["make", "gmake", "runuser", "su", "sudo", "tini"];

/// The highest pid that Linux can be configured to use.
const PID_MAX: i32 = 1 << 22;

/// A message names at most this many processes, however many workers a server has.
const NAMES_MAX: usize = 5;

/// Whether /proc omits the processes that this one may not trace: those of other users, and those
/// with a file capability.
static HIDES_PROCESSES: LazyLock<bool> = LazyLock::new(|| {
    let mounts = read("/proc/self/mounts");
    mounts
        .lines()
        .rfind(|line| line.contains(" /proc "))
        .is_some_and(|line| line.contains("hidepid"))
});

/// The descendants of this process at one moment.
#[derive(Debug, Default)]
pub(super) struct ProcessTree {
    /// Each process comes after its parent. A zombie is listed only if this process must reap it.
    processes: Vec<Process>,
    /// What /proc says about each of `processes`.
    entries: Vec<ProcEntry>,
    /// Whether this process has a child although the listing has found none.
    has_unseen: bool,
    /// For each pipe that the run has created, a descriptor through which it can be opened.
    pipes: BTreeMap<PathBuf, Descriptor>,
}

/// A process as /proc shows it. In a PID namespace without its own /proc, its pids differ from
/// those that kill(2) takes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProcEntry {
    pid: Pid,
    parent: Pid,
    name: String,
    is_zombie: bool,
    is_runnable: bool,
    is_paused: bool,
    ignores: SignalMask,
    catches: SignalMask,
}

impl ProcessTree {
    /// Lists the descendants of this process. It omits `bystanders`, the sessions that they lead or
    /// have led, and distdbctl's own helper processes, each with its descendants. If this process
    /// has no children, /proc is not read.
    pub(super) fn read(bystanders: &BTreeSet<Pid>) -> Self {
        let mut tree = Self::default();
        if !has_children() {
            return tree;
        }
        let own_pids = namespace_pids("self");
        let own = own_pids.first().copied().unwrap_or_else(getpid);
        let depth = own_pids.len().saturating_sub(1);
        let mut children = children_by_parent(*HIDES_PROCESSES && depth == 0);
        let helpers = helper_processes::pids();
        tree.has_unseen = !children.contains_key(&own) && has_children();
        let mut parents = VecDeque::from([(own, None)]);
        while let Some((parent_in_proc, parent)) = parents.pop_front() {
            for entry in children.remove(&parent_in_proc).unwrap_or_default() {
                let Some(pid) = local_pid(entry.pid, depth) else { continue };
                let session = getsid(Some(pid)).ok();
                let is_bystander = bystanders.contains(&pid)
                    || session.is_some_and(|session| bystanders.contains(&session));
                if is_bystander || helpers.contains(&pid) || entry.is_zombie && parent.is_some() {
                    continue;
                }
                // The guard of a nested job that has ended only stands in for init.
                if entry.name.as_bytes() == ended_guard::NAME.to_bytes() {
                    parents.push_back((entry.pid, parent));
                    continue;
                }
                parents.push_back((entry.pid, Some(pid)));
                tree.processes.push(Process {
                    session,
                    group: getpgid(Some(pid)).ok(),
                    is_runnable: entry.is_runnable,
                    is_paused: entry.is_paused,
                    ignores: entry.ignores,
                    catches: entry.catches,
                    ..Process::new(pid, parent)
                });
                tree.entries.push(entry);
            }
        }
        tree
    }

    /// Finds out which processes are shells, or forward signals.
    pub(super) fn with_roles(mut self) -> Self {
        for (process, entry) in self.processes.iter_mut().zip(&self.entries) {
            process.role = role_of(entry.pid);
        }
        self
    }

    /// Returns the processes as our child `parent` would list them.
    pub(super) fn into_view_of(mut self, parent: Pid) -> Vec<Process> {
        self.processes.retain(|process| process.pid != parent);
        for process in &mut self.processes {
            process.parent.take_if(|pid| *pid == parent);
        }
        self.processes
    }

    /// Finds out the [`StdinState`] of each process. Returns `None` if that is not done by `until`.
    pub(super) fn with_stdin_states(
        mut self,
        inherited: &BTreeSet<PathBuf>,
        until: BootClockInstant,
    ) -> Option<Self> {
        for (process, entry) in self.processes.iter_mut().zip(&self.entries) {
            check_time(until)?;
            let Some(stdin) = Descriptor::of(entry.pid, 0) else { continue };
            if inherited.contains(&stdin.file) {
                process.stdin = StdinState::Inherited;
                continue;
            }
            process.role = role_of(entry.pid);
            // While a shell redirects its stdin for one command, it keeps the pipe elsewhere.
            let mut pipes = awaited_pipes(process.role, entry.pid, inherited);
            if stdin.is_pipe() && stdin.only_reads() {
                process.stdin = StdinState::PipeWithWriter;
                pipes.push(stdin);
            }
            if pipes.iter().any(Descriptor::has_lost_all_writers) {
                process.stdin = StdinState::PipeWithoutWriter;
            }
        }
        Some(self)
    }

    /// Finds out which processes are shells, and which pipes connect them, except for the
    /// `inherited` ones. Returns `None` if that is not done by `until`.
    pub(super) fn with_shells_and_pipes(
        mut self,
        inherited: &BTreeSet<PathBuf>,
        until: BootClockInstant,
    ) -> Option<Self> {
        let mut named_by_pid = BTreeMap::new();
        let mut stdins_by_parent = BTreeMap::<_, BTreeSet<_>>::new();
        for (process, entry) in self.processes.iter_mut().zip(&self.entries) {
            check_time(until)?;
            let command_line = read(&format!("/proc/{}/cmdline", entry.pid));
            process.role = parse_role(&command_line);
            let named = descriptors::named_in(&command_line);
            let numbers = [0, 1].iter().chain(&named);
            let mut pipes: Vec<_> =
                numbers.filter_map(|number| Descriptor::of(entry.pid, *number)).collect();
            pipes.retain(|pipe| !inherited.contains(&pipe.file) && pipe.is_pipe());
            process.stdin_pipe =
                pipes.iter().find(|pipe| pipe.number == 0).map(|pipe| pipe.file.clone());
            let awaited = awaited_pipes(process.role, entry.pid, inherited);
            process.other_read_pipes = awaited.iter().map(|pipe| pipe.file.clone()).collect();
            self.pipes
                .extend(pipes.into_iter().chain(awaited).map(|pipe| (pipe.file.clone(), pipe)));
            stdins_by_parent.entry(process.parent).or_default().extend(process.stdin_pipe.clone());
            named_by_pid.insert(entry.pid, named);
        }
        let listed = self.processes.iter_mut().zip(&self.entries);
        for (process, entry) in listed.filter(|_| !self.pipes.is_empty()) {
            check_time(until)?;
            if let Some(mut open) = Descriptor::all_of(entry.pid) {
                open.retain(|descriptor| self.pipes.contains_key(&descriptor.file));
                add_pipes(process, &open, &named_by_pid[&entry.pid]);
            } else if !entry.is_zombie {
                // The descriptors of a process such as sudo can't be read. Assume that it writes to
                // its neighbours, as in `sudo server | logger`.
                let parents = [process.parent, Some(process.pid)];
                let stdins = parents.iter().filter_map(|pid| stdins_by_parent.get(pid));
                process.write_ends = stdins.flatten().cloned().collect();
                process.given_outputs = process.write_ends.clone();
            }
        }
        Some(self)
    }

    /// Opens the write end of a pipe that [`Self::with_shells_and_pipes`] has found.
    pub(super) fn open_write_end(&self, pipe: &Path) -> Option<File> {
        self.pipes.get(pipe)?.open_write_end()
    }

    /// Whether no descendant is left, not even one that /proc hides.
    pub(super) fn is_empty(&self) -> bool {
        self.processes.is_empty() && !self.has_unseen
    }

    pub(super) fn processes(&self) -> &[Process] {
        &self.processes
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = Pid> {
        self.processes.iter().map(|process| process.pid)
    }

    /// Returns the descendants of `ancestor`. It goes on from a parent to its child only if
    /// `is_followed(parent, child)`.
    pub(super) fn below(
        &self,
        ancestor: Pid,
        is_followed: impl Fn(Pid, Pid) -> bool,
    ) -> BTreeSet<Pid> {
        let mut found = BTreeSet::new();
        for process in &self.processes {
            let parent = process.parent.filter(|pid| *pid == ancestor || found.contains(pid));
            if parent.is_some_and(|parent| is_followed(parent, process.pid)) {
                found.insert(process.pid);
            }
        }
        found
    }

    /// Returns the processes that are a nested `distdbctl`, which forwards signals to its own
    /// command.
    pub(super) fn wrappers(&self) -> BTreeSet<Pid> {
        let named = self.pids().zip(&self.entries);
        named.filter(|(_, entry)| entry.name == "distdbctl").map(|(pid, _)| pid).collect()
    }

    /// Returns the running processes for which `is_named` holds, with their names, for messages.
    pub(super) fn names(&self, is_named: impl Fn(&Process) -> bool) -> ProcessNames {
        let listed = self.processes.iter().zip(&self.entries);
        let running = listed.filter(|(process, entry)| !entry.is_zombie && is_named(process));
        // The helper processes of a nested `distdbctl` have the useless name "exe".
        let is_helper = |entry: &ProcEntry| {
            entry.name == "exe" && read(&format!("/proc/{}/cmdline", entry.pid)).contains("\0__")
        };
        let named = running.filter(|(_, entry)| !is_helper(entry));
        let by_pid = named.map(|(process, entry)| (process.pid, entry.name.clone())).collect();
        ProcessNames { by_pid, has_unseen: self.has_unseen }
    }
}

/// Processes that a message mentions.
#[derive(Debug, Default)]
pub(super) struct ProcessNames {
    pub(super) by_pid: BTreeMap<Pid, String>,
    has_unseen: bool,
}

impl ProcessNames {
    /// Returns a list such as "gzip (pid 7), tee (pid 8)"; `None` if there is no process.
    pub(super) fn describe(&self) -> Option<String> {
        // A process chooses its name, so control characters must not reach a terminal or a log.
        let describe = |(pid, name): (&Pid, &String)| {
            format!("{} (pid {pid})", name.replace(char::is_control, "?"))
        };
        let mut names: Vec<_> = self.by_pid.iter().take(NAMES_MAX).map(describe).collect();
        if self.by_pid.len() > NAMES_MAX {
            names.push(format!("and {} more", self.by_pid.len() - NAMES_MAX));
        }
        if self.has_unseen {
            names.push(HIDDEN.to_owned());
        }
        (!names.is_empty()).then(|| names.join(", "))
    }
}

/// Stands for the name of a process that is not in /proc.
const HIDDEN: &str = "a process that /proc hides";

/// Whether `pid`, as kill(2) takes it, may be a shell or a relay. That is so for any process if /proc
/// belongs to another PID namespace.
pub(super) fn may_pass_on_stop(pid: Pid) -> bool {
    namespace_pids("self").len() > 1 || matches!(role_of(pid), Role::Shell | Role::Relay)
}

fn check_time(until: BootClockInstant) -> Option<()> {
    (BootClockInstant::now() < until).then_some(())
}

/// For a shell, returns the pipes that it reads beside its stdin, such as that of a `$(...)`.
fn awaited_pipes(role: Role, pid: Pid, inherited: &BTreeSet<PathBuf>) -> Vec<Descriptor> {
    let open = if role == Role::Shell { Descriptor::all_of(pid) } else { None };
    let mut pipes = open.unwrap_or_default();
    pipes.retain(|pipe| pipe.number != 0 && pipe.is_pipe());
    pipes.retain(|pipe| !inherited.contains(&pipe.file) && pipe.only_reads());
    pipes
}

/// Notes how `process` uses the pipes that it has `open`. Its arguments name the descriptors
/// `named`.
fn add_pipes(process: &mut Process, open: &[Descriptor], named: &[i32]) {
    for pipe in open {
        let is_named = named.contains(&pipe.number) || !pipe.is_unnamed_pipe();
        if pipe.only_writes() {
            process.write_ends.push(pipe.file.clone());
            if pipe.number == 2 {
                process.stderr = Some(pipe.file.clone());
            } else if pipe.number == 1 || is_named || process.role == Role::Shell {
                process.given_outputs.push(pipe.file.clone());
            }
        } else if (pipe.number == 0 || is_named) && pipe.only_reads() {
            process.given_inputs.push(pipe.file.clone());
        }
    }
}

/// The first argument of a process names its program, whereas a process that runs a script is named
/// after the script.
fn role_of(pid: Pid) -> Role {
    parse_role(&read(&format!("/proc/{pid}/cmdline")))
}

fn parse_role(command_line: &str) -> Role {
    let mut programs = command_line.split('\0').filter_map(|word| word.rsplit('/').next());
    let program = programs.find(|program| *program != "busybox").unwrap_or_default();
    // A login shell begins with a hyphen, and `ksh93` or `zsh-5.9` end in a version.
    let is_decoration = |character: char| character.is_ascii_digit() || "-.".contains(character);
    match program.trim_matches(is_decoration) {
        name if SHELLS.contains(&name) => Role::Shell,
        name if RELAYS.contains(&name) => Role::Relay,
        "timeout" if !command_line.contains("\0--foreground\0") => Role::GroupRelay,
        "distdbctl" => Role::Wrapper,
        _ => Role::Other,
    }
}

pub(super) fn has_children() -> bool {
    is_parent_of(Id::All)
}

pub(super) fn has_child_in_group(group: Pid) -> bool {
    is_parent_of(Id::PGid(group))
}

/// Whether this process has a child that `id` selects, whatever /proc shows.
fn is_parent_of(id: Id<'_>) -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(id, flags) != Err(Errno::ECHILD)
}

/// Reads all processes of the machine, and groups them by their parent.
fn children_by_parent(finds_hidden: bool) -> BTreeMap<Pid, Vec<ProcEntry>> {
    let listing = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = listing.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let mut entries: Vec<_> =
        pids.filter_map(|pid| parse_stat(&read(&format!("/proc/{pid}/stat")))).collect();
    if finds_hidden {
        let visible = entries.iter().map(|entry| entry.pid).collect();
        for (pid, parent) in hidden_children(&visible) {
            entries.extend(parse_stat(&format!("{pid} ({HIDDEN}) S {parent}")));
        }
    }
    let mut children = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        children.entry(entry.parent).or_default().push(entry);
    }
    children
}

/// Returns the processes that are not `visible`, each with its parent.
fn hidden_children(visible: &BTreeSet<Pid>) -> Vec<(Pid, Pid)> {
    let own = getpid();
    let mut children = Vec::new();
    if Path::new("/proc/thread-self/children").exists() {
        for parent in visible {
            let pids = parse_pids(&read(&format!("/proc/{parent}/task/{parent}/children")));
            children.extend(pids.into_iter().map(|pid| (pid, *parent)));
        }
    } else {
        for pid in pids_since(own) {
            let Ok(group) = getpgid(Some(pid)) else { continue };
            if is_parent_of(Id::Pid(pid)) {
                children.push((pid, own));
            } else if group != own && is_parent_of(Id::Pid(group)) && !is_thread(pid) {
                children.push((pid, group));
            }
        }
    }
    children.retain(|(pid, _)| !visible.contains(pid));
    children
}

/// Whether `pid` is a further thread of a process. getpgid(2) accepts those, too.
fn is_thread(pid: Pid) -> bool {
    let pid = rustix::process::Pid::from_raw(pid.as_raw());
    pid.is_none_or(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty()).is_err())
}

/// The pids that the kernel has handed out since `first`.
fn pids_since(first: Pid) -> impl Iterator<Item = Pid> {
    let first = first.as_raw();
    let last = parse_pids(&read("/proc/loadavg")).last().map_or(first, |pid| pid.as_raw());
    let count = (last - first).rem_euclid(PID_MAX);
    (1..=count).map(move |offset| Pid::from_raw((first + offset - 1) % PID_MAX + 1))
}

/// Translates a pid of /proc into the one that kill(2) takes. `depth` counts the PID namespaces
/// between that of /proc and ours.
fn local_pid(pid: Pid, depth: usize) -> Option<Pid> {
    if depth == 0 { Some(pid) } else { namespace_pids(&pid.to_string()).get(depth).copied() }
}

/// Returns the pids of `process` in each PID namespace, from that of /proc down to its own.
fn namespace_pids(process: &str) -> Vec<Pid> {
    let status = read(&format!("/proc/{process}/status"));
    parse_pids(status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default())
}

/// Reads a file of /proc; the result is empty if the process is gone. A process's name is cut after
/// 15 bytes, so it need not be UTF-8.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn parse_pids(text: &str) -> Vec<Pid> {
    text.split_whitespace().filter_map(|word| word.parse().ok()).map(Pid::from_raw).collect()
}

/// Parses proc_pid_stat(5). The second field is a name in parentheses, which may itself contain
/// spaces and parentheses.
fn parse_stat(stat: &str) -> Option<ProcEntry> {
    let (pid, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(')')?;
    let fields: Vec<_> = rest.split_whitespace().collect();
    // The manual page numbers the fields from 1, and the state is the third.
    let field = |number: usize| fields.get(number - 3).copied();
    let mask = |number| SignalMask(field(number).and_then(|bits| bits.parse().ok()).unwrap_or(0));
    Some(ProcEntry {
        pid: Pid::from_raw(pid.parse().ok()?),
        parent: Pid::from_raw(field(4)?.parse().ok()?),
        name: name.into(),
        // A process whose main thread has ended is shown as a zombie while its other threads run.
        is_zombie: field(3)? == "Z" && field(20) == Some("1"),
        is_runnable: matches!(field(3)?, "R" | "D"),
        is_paused: matches!(field(3)?, "T" | "t"),
        ignores: mask(33),
        catches: mask(34),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_for_shells_and_pipes_ends_at_its_deadline() {
        let tree = || ProcessTree {
            processes: vec![Process::new(getpid(), None)],
            entries: Vec::from_iter(parse_stat(&read("/proc/self/stat"))),
            ..ProcessTree::default()
        };
        let search = |until| tree().with_shells_and_pipes(&BTreeSet::new(), until);
        let now = BootClockInstant::now();
        assert!(search(now).is_none());
        assert!(search(now + std::time::Duration::from_secs(600)).is_some());
    }

    #[test]
    fn a_name_may_look_like_anything() {
        let entry = parse_stat("7 (a) R 1 (2) S 42 7 7 0").unwrap();
        assert_eq!((entry.name.as_str(), entry.parent), ("a) R 1 (2", Pid::from_raw(42)));
        assert_eq!(parse_stat("7 (sh) S"), None);
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    fn a_process_with_a_live_thread_is_no_zombie() {
        let stat = |threads| format!("7 (a) Z 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0");
        assert!(parse_stat(&stat(1)).unwrap().is_zombie);
        assert!(!parse_stat(&stat(2)).unwrap().is_zombie);
    }

    #[test]
    fn a_shell_is_known_by_its_first_argument() {
        for line in ["/bin/sh\0./start\0", "-bash\0", "ksh93\0", "zsh-5.9\0", "/bin/busybox\0sh\0"]
        {
            assert_eq!(parse_role(line), Role::Shell, "{line:?}");
        }
        for line in ["", "ssh\0sh\0", "nice\0bash\0", "busybox\0httpd\0", "npm start\0"] {
            assert_eq!(parse_role(line), Role::Other, "{line:?}");
        }
    }
}
