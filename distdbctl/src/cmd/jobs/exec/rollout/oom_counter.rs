//! Notices when the kernel kills a process in the cgroup of `exec` for lack of memory.

use std::fs;
use std::path::{Path, PathBuf};

/// The kernel's count of OOM kills in this process's cgroup. Under systemd, that is the unit.
#[derive(Debug)]
pub(super) struct OomKillCounter {
    /// The file with the count; `None` if this process is in no memory cgroup that it can see.
    file: Option<PathBuf>,
    seen: u64,
}

impl OomKillCounter {
    /// Finds the count of this process's cgroup. Earlier kills are ignored.
    pub(super) fn open() -> Self {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::of_groups(Path::new("/sys/fs/cgroup"), &groups)
    }

    /// Whether the count has risen since the previous call.
    pub(super) fn take_rise(&mut self) -> bool {
        let Some(count) = self.file.as_deref().and_then(read_count) else { return false };
        count > std::mem::replace(&mut self.seen, count)
    }

    fn of_groups(mount: &Path, groups: &str) -> Self {
        let mut files = groups.lines().filter_map(|line| count_file(mount, line));
        let found = files.find_map(|file| Some((read_count(&file)?, file)));
        let (seen, file) = found.unzip();
        Self { file, seen: seen.unwrap_or_default() }
    }
}

/// Returns the file that would have the count for a line of `/proc/self/cgroup`, which has the form
/// `ID:CONTROLLERS:/PATH` (cgroups(7)).
fn count_file(mount: &Path, line: &str) -> Option<PathBuf> {
    let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
    let (root, name) = if controllers.is_empty() {
        (mount.to_owned(), "memory.events")
    } else if controllers.split(',').any(|controller| controller == "memory") {
        (mount.join("memory"), "memory.oom_control")
    } else {
        return None;
    };
    // A container may see only its own cgroup, mounted as the root. No other ancestor will do,
    // because it also counts the kills of other services.
    let own = root.join(path);
    Some(if own.exists() { own } else { root }.join(name))
}

fn read_count(file: &Path) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_kill_is_noticed_once() {
        let layouts = [
            ("0::/system.slice/web.service", "system.slice/web.service/memory.events"),
            ("0::/", "memory.events"),
            ("0::/docker/hidden", "memory.events"),
            ("5:cpu:/\n4:memory:/a:b\n0::/a:b", "memory/a:b/memory.oom_control"),
            ("0::/\n4:cpu,memory:/docker/hidden", "memory/memory.oom_control"),
        ];
        for (groups, file) in layouts {
            let mount = tempfile::tempdir().unwrap();
            let file = mount.path().join(file);
            write_count(&file, 9);
            let mut counter = OomKillCounter::of_groups(mount.path(), groups);
            assert!(!counter.take_rise(), "{groups}");
            write_count(&file, 10);
            assert!(counter.take_rise(), "{groups}");
            assert!(!counter.take_rise(), "{groups}");
        }
    }

    #[test]
    fn kills_in_a_parent_cgroup_are_ignored() {
        let mount = tempfile::tempdir().unwrap();
        fs::create_dir(mount.path().join("web")).unwrap();
        let parent = mount.path().join("memory.events");
        write_count(&parent, 0);
        let mut counter = OomKillCounter::of_groups(mount.path(), "0::/web");
        write_count(&parent, 1);
        assert!(!counter.take_rise());
    }

    fn write_count(file: &Path, count: u64) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, format!("oom_kill_disable 0\noom 3\noom_kill {count}\n")).unwrap();
    }
}
