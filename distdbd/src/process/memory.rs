//! How much memory the daemon may use, and how much it uses.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sys::sysinfo::sysinfo;

use crate::process::system_facts;

/// Returns the machine's memory size or the lowest limit of the daemon's cgroups, whichever is
/// smaller. Returns `None` if neither can be read.
pub(crate) fn limit_bytes() -> Option<u64> {
    let machine = system_facts::or_log("the size of the memory", sysinfo());
    // LXC shows a container's memory limit only in `/proc/meminfo`. The systemd unit hides that
    // file with `ProcSubset=pid`, and passes it as stdin instead.
    let container = system_facts::read_if_present(Path::new("/proc/meminfo")).or_else(peek_stdin);
    let container = container.and_then(|text| field_bytes(&text, "MemTotal:"));
    let groups = system_facts::read("/proc/self/cgroup").unwrap_or_default();
    let of_groups = groups.lines().filter_map(group_limit_bytes);
    of_groups.chain(container).chain(machine.map(|info| info.ram_total())).min()
}

/// Enough for `MemTotal`, which is the first line of `/proc/meminfo`.
const PEEKED_BYTES_MAX: usize = 128;

/// Returns the start of the file that stdin is, as it is now. Reading at an offset consumes nothing,
/// and fails at once on a pipe or a terminal.
fn peek_stdin() -> Option<String> {
    let stdin = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let mut start = [0; PEEKED_BYTES_MAX];
    let length = stdin.read_at(&mut start, 0).ok()?;
    Some(String::from_utf8_lossy(&start[..length]).into_owned())
}

/// Returns the lowest memory limit of a cgroup and its ancestors. `line` is a line of
/// `/proc/self/cgroup`: `ID:CONTROLLERS:/PATH` (cgroups(7)). A container may see only its own
/// cgroup, mounted as the root.
fn group_limit_bytes(line: &str) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
    let (root, files): (_, &[_]) = if controllers.is_empty() {
        ("/sys/fs/cgroup", &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|controller| controller == "memory") {
        ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
    } else {
        return None;
    };
    let directories = Path::new(group).ancestors().map(|ancestor| Path::new(root).join(ancestor));
    let paths =
        directories.flat_map(|directory| files.iter().map(move |file| directory.join(file)));
    // A cgroup without a limit reports "max", which fails to parse, or a huge number.
    paths.filter_map(|path| system_facts::read_if_present(&path)?.trim().parse().ok()).min()
}

pub(crate) fn resident_bytes() -> Option<u64> {
    field_bytes(&system_facts::read("/proc/self/status")?, "VmRSS:")
}

fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let kib = text.split_once(name)?.1.split_whitespace().next()?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

/// A measurement in which the daemon used more than half of its memory limit. That is a risk,
/// because its usage can double: while it writes a snapshot, or while it retains the log for a
/// member that is down.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryShortage {
    pub(crate) resident_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// How long a measurement of the memory use and limit is cached. Every health probe needs one, and
/// measuring reads a dozen files.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(1);

impl MemoryShortage {
    /// Returns the current shortage, if there is one. Each measurement also reads the memory limit
    /// again, because the limit can be raised while the daemon runs.
    pub(crate) fn current() -> Option<Self> {
        static LAST: Mutex<Option<(Instant, Option<MemoryShortage>)>> = Mutex::new(None);
        let mut last = LAST.lock().expect("no holder panics");
        last.take_if(|(at, _)| at.elapsed() > MEASUREMENT_AGE_MAX);
        last.get_or_insert_with(|| (Instant::now(), Self::measure())).1
    }

    fn measure() -> Option<Self> {
        let resident_bytes = resident_bytes()?;
        let limit_bytes = limit_bytes()?;
        (resident_bytes > limit_bytes / 2).then_some(Self { resident_bytes, limit_bytes })
    }
}
