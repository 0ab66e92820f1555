//! Lists the descendants of this process, with one pass over /proc. The cost of a listing grows
//! only linearly with the number of processes, because lease deadlines depend on it.
//!
//! # Not done
//!
//! - If /proc is mounted with `hidepid`, and the kernel lacks `CONFIG_PROC_CHILDREN`, hidden
//!   processes are found by trying pids. That misses those from before the pids last wrapped
//!   around, and those that are neither our children nor in a process group that our child leads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, getpgid, getpid, getsid};
use rustix::process::PidfdFlags;

use crate::helper_processes;
use crate::process::boottime::BootClockInstant;
use crate::process::stopping::recipients::{Process, Role};

/// The programs that run a trap only after their foreground child has ended.
const SHELLS: &[&str] = &[
    "sh", "ash", "bash", "csh", "dash", "fish", "hush", "ksh", "lksh", "mksh", "oksh", "posh",
    "rbash", "tcsh", "yash", "zsh",
];

/// The programs that forward TERM to their children, and then wait for them.
const RELAYS: &[&str] = &["make", "gmake", "runuser", "su", "sudo", "tini"];

/// How many file descriptors of a process are searched for pipes. Shells put their pipes below this
/// number, and a server may have a million sockets.
const DESCRIPTORS_MAX: usize = 256;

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
}

/// A process as /proc shows it. In a PID namespace without its own /proc, its pids differ from
/// those that kill(2) takes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProcEntry {
    pid: Pid,
    parent: Pid,
    name: String,
    is_zombie: bool,
}

impl ProcessTree {
    /// Lists the descendants of this process. It omits `bystanders` and distdbctl's own helper
    /// processes, each with its descendants. If this process has no children, /proc is not read.
    pub(super) fn read(bystanders: &[Pid]) -> Self {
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
                let is_spared = bystanders.contains(&pid) || helpers.contains(&pid);
                if is_spared || entry.is_zombie && parent.is_some() {
                    continue;
                }
                parents.push_back((entry.pid, Some(pid)));
                let session = getsid(Some(pid)).ok();
                tree.processes.push(Process { session, ..Process::new(pid, parent) });
                tree.entries.push(entry);
            }
        }
        tree
    }

    /// Finds out which processes are shells, and which pipes connect them. Returns `None` if that
    /// is not done by `until`.
    pub(super) fn with_shells_and_pipes(mut self, until: BootClockInstant) -> Option<Self> {
        let has_time = || (BootClockInstant::now() < until).then_some(());
        let callers_pipe = stdin_pipe("self");
        let mut pipes_by_parent = BTreeMap::<_, BTreeSet<_>>::new();
        for (process, entry) in self.processes.iter_mut().zip(&self.entries) {
            has_time()?;
            process.role = role_of(entry.pid);
            if process.role == Role::Shell {
                // A substitution's pipe has no name, and stdin is covered by `reads`.
                let is_awaited = |link: &Path, pipe: &Path| {
                    !link.ends_with("0")
                        && pipe.as_os_str().as_encoded_bytes().starts_with(b"pipe:")
                };
                process.awaits = open_files(entry.pid, READ_ONLY, is_awaited).unwrap_or_default();
            }
            process.reads = stdin_pipe(&entry.pid.to_string());
            process.reads.take_if(|pipe| Some(&*pipe) == callers_pipe.as_ref());
            pipes_by_parent.entry(process.parent).or_default().extend(process.reads.clone());
        }
        let awaited = self.processes.iter().flat_map(|process| &process.awaits);
        let pipes: BTreeSet<_> =
            pipes_by_parent.values().flatten().chain(awaited).cloned().collect();
        if pipes.is_empty() {
            return Some(self);
        }
        for (process, entry) in self.processes.iter_mut().zip(&self.entries) {
            has_time()?;
            // The descriptors of a process such as sudo can't be read. Assume that it writes to its
            // neighbours, as in `sudo server | logger`.
            let neighbours = || {
                let parents = [process.parent, Some(process.pid)];
                parents
                    .iter()
                    .filter_map(|pid| pipes_by_parent.get(pid))
                    .flatten()
                    .cloned()
                    .collect()
            };
            if !entry.is_zombie {
                // A FIFO that is open for reading, too, is a console, and never ends.
                process.writes = open_files(entry.pid, WRITE_ONLY, |_, pipe| pipes.contains(pipe))
                    .unwrap_or_else(neighbours);
            }
        }
        Some(self)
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

    /// Returns the running processes with their names, for messages.
    pub(super) fn names(&self) -> ProcessNames {
        let running = self.pids().zip(&self.entries).filter(|(_, entry)| !entry.is_zombie);
        // The helper processes of a nested `distdbctl` have the useless name "exe".
        let is_helper = |entry: &ProcEntry| {
            entry.name == "exe" && read(&format!("/proc/{}/cmdline", entry.pid)).contains("\0__")
        };
        let named = running.filter(|(_, entry)| !is_helper(entry));
        let by_pid = named.map(|(pid, entry)| (pid, entry.name.clone())).collect();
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
    namespace_pids("self").len() > 1 || role_of(pid) != Role::Other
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
            entries.push(ProcEntry { pid, parent, name: HIDDEN.to_owned(), is_zombie: false });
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

/// Returns the name of the pipe or FIFO that is the stdin of `process`.
fn stdin_pipe(process: &str) -> Option<PathBuf> {
    let link = format!("/proc/{process}/fd/0");
    let is_pipe = fs::metadata(&link).ok()?.file_type().is_fifo();
    fs::read_link(link).ok().filter(|_| is_pipe)
}

/// The permissions of a link in /proc/PID/fd show how the file was opened.
const READ_ONLY: u32 = 0o400;
const WRITE_ONLY: u32 = 0o200;

/// Returns the files that the process has opened with exactly this `access`, and for which
/// `is_wanted(link, file)`. `None` if its descriptors can't be read.
fn open_files(
    pid: Pid,
    access: u32,
    is_wanted: impl Fn(&Path, &Path) -> bool,
) -> Option<Vec<PathBuf>> {
    let mut files = Vec::new();
    for link in fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().take(DESCRIPTORS_MAX) {
        let file = match fs::read_link(link.path()) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
            Err(_) => continue,
        };
        let has_access = |link: fs::Metadata| link.mode() & (READ_ONLY | WRITE_ONLY) == access;
        if is_wanted(&link.path(), &file) && link.metadata().is_ok_and(has_access) {
            files.push(file);
        }
    }
    Some(files)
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
    let mut fields = rest.split_whitespace();
    let state = fields.next()?;
    let parent = Pid::from_raw(fields.next()?.parse().ok()?);
    // A process whose main thread has ended is shown as a zombie while its other threads run.
    let is_zombie = state == "Z" && fields.nth(15) == Some("1");
    Some(ProcEntry { pid: Pid::from_raw(pid.parse().ok()?), parent, name: name.into(), is_zombie })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_for_shells_and_pipes_ends_at_its_deadline() {
        let tree = || ProcessTree {
            processes: vec![Process::new(getpid(), None)],
            entries: Vec::from_iter(parse_stat(&read("/proc/self/stat"))),
            has_unseen: false,
        };
        let now = BootClockInstant::now();
        assert!(tree().with_shells_and_pipes(now).is_none());
        assert!(tree().with_shells_and_pipes(now + std::time::Duration::from_secs(600)).is_some());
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
        for line in ["", "ssh\0sh\0", "timeout\x005\0bash\0", "busybox\0httpd\0", "npm start\0"] {
            assert_eq!(parse_role(line), Role::Other, "{line:?}");
        }
    }
}
