//! How much memory the daemon may use, and how much it uses.

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sys::sysinfo::sysinfo;

use crate::process::system_facts;

/// The machine's memory, or the lowest limit of the daemon's control groups.
pub(crate) fn limit_bytes() -> Option<u64> {
    let machine = system_facts::or_log("the size of the memory", sysinfo());
    // LXC shows a container's share only in this file. The unit's ProcSubset=pid hides it.
    let container = system_facts::read_if_present(Path::new("/proc/meminfo"));
    let container = container.and_then(|text| field_bytes(&text, "MemTotal:"));
    let groups = system_facts::read("/proc/self/cgroup").unwrap_or_default();
    let of_groups = groups.lines().filter_map(group_limit_bytes);
    of_groups.chain(container).chain(machine.map(|it| it.ram_total())).min()
}

/// The lowest limit of the group in a line `ID:CONTROLLERS:/PATH`, and of its ancestors
/// (cgroups(7)). A container may see only its own group, at the root.
fn group_limit_bytes(line: &str) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
    let (root, files): (_, &[_]) = if controllers.is_empty() {
        ("/sys/fs/cgroup", &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|it| it == "memory") {
        ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
    } else {
        return None;
    };
    let directories = Path::new(group).ancestors().map(|it| Path::new(root).join(it));
    let paths = directories.flat_map(|it| files.iter().map(move |file| it.join(file)));
    // Without a limit, the text is "max", or a huge number.
    paths.filter_map(|path| system_facts::read_if_present(&path)?.trim().parse().ok()).min()
}

pub(crate) fn resident_bytes() -> Option<u64> {
    field_bytes(&system_facts::read("/proc/self/status")?, "VmRSS:")
}

fn field_bytes(text: &str, name: &str) -> Option<u64> {
    let kib = text.split_once(name)?.1.split_whitespace().next()?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

/// The daemon uses more than half of its memory. It may need as much again to write a snapshot, or
/// to keep the log for a member that is down.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryShortage {
    pub(crate) resident_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// Every probe asks for a shortage, and a measurement reads a dozen files.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(1);

impl MemoryShortage {
    /// The limit is read again, because it can be raised while the daemon runs.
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
