//! The default size of history, which depends on the memory that the daemon may use.

use std::fs;
use std::path::Path;

const HISTORY_BYTES_MIN: u64 = 256 << 20;

/// A compaction leaves half: more than the five minutes for which a busy Kubernetes pages.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

pub(crate) fn history_bytes() -> u64 {
    history_bytes_by(|path| fs::read_to_string(path).ok())
}

/// An eighth of the machine's memory, or of the lowest limit of the daemon's control groups.
fn history_bytes_by(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let field = |file: &str, name| {
        read(Path::new(file))?.lines().find_map(|it| it.strip_prefix(name)).map(str::to_owned)
    };
    let number = |text: String| text.split_whitespace().next()?.parse::<u64>().ok();
    let total = field("/proc/meminfo", "MemTotal:").and_then(number).map_or(0, |kib| kib * 1024);
    let group = field("/proc/self/cgroup", "0::/").unwrap_or_default();
    let limit = |group| read(&Path::new("/sys/fs/cgroup").join(group).join("memory.max"));
    let limits = Path::new(&group).ancestors().filter_map(limit).filter_map(number);
    (limits.fold(total, u64::min) / 8).clamp(HISTORY_BYTES_MIN, HISTORY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_follows_the_lowest_limit() {
        for (limit, mib) in [("max\n", 1_024), ("4294967296\n", 512), ("1000\n", 256)] {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal:       24608856 kB\n"),
                "/proc/self/cgroup" => Some("0::/system.slice/distdbd.service\n"),
                "/sys/fs/cgroup/system.slice/memory.max" => Some(limit),
                _ => None,
            };
            assert_eq!(history_bytes_by(|path| read(path).map(str::to_owned)), mib << 20);
        }
    }
}
