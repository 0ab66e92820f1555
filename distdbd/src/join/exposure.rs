//! Keeps secrets and tokens from the other users of this machine.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use anyhow::Context;

/// The start of every token and secret.
pub(super) const CREDENTIAL_PREFIX: &str = "distdb1_";

/// The folders that all users share, even where they are mount points. A unit's sandbox mounts
/// them read-only for the daemon.
const SHARED_MOUNTS: [&str; 6] = ["/", "/etc", "/run", "/tmp", "/var/tmp", "/dev/shm"];

/// Whether all users can reach and read the file at `path`.
///
/// A container's secrets are readable by all, but only the container sees them, so they don't
/// count. Such a file or its own folder is a mount point, or the file lies on a read-only tmpfs.
pub(super) fn is_public(path: &Path) -> bool {
    let Ok(path) = path.canonicalize() else { return false };
    let permits = |path: &Path, bit| path.metadata().is_ok_and(|found| found.mode() & bit != 0);
    let mounts = || fs::read("/proc/self/mountinfo").unwrap_or_default();
    path.is_file()
        && permits(&path, 0o004)
        && path.ancestors().skip(1).all(|directory| permits(directory, 0o001))
        && !is_mounted_secret(&path, &String::from_utf8_lossy(&mounts()))
}

/// `mounts` is the content of `mountinfo`; see proc(5).
fn is_mounted_secret(path: &Path, mounts: &str) -> bool {
    let path = path.to_string_lossy().replace(' ', r"\040");
    let path = Path::new(&path);
    let above = mounts.lines().filter_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(4);
        let point = fields.next().filter(|point| path.starts_with(point))?;
        Some((point, fields.next()?.starts_with("ro") && source.starts_with("tmpfs ")))
    });
    above.max_by_key(|(point, _)| point.len()).is_some_and(|(point, is_read_only_tmpfs)| {
        let is_for_secrets = is_read_only_tmpfs || path.parent() == Some(Path::new(point));
        Path::new(point) == path || is_for_secrets && !SHARED_MOUNTS.contains(&point)
    })
}

/// Overwrites the tokens in this process's arguments, which all users see in the process list.
/// Call this once the arguments are parsed.
pub(crate) fn hide_arguments() -> anyhow::Result<()> {
    if !std::env::args_os().any(|word| word.to_string_lossy().contains(CREDENTIAL_PREFIX)) {
        return Ok(());
    }
    // Fields 48 and 49 of `stat` are the addresses of the arguments. Field 2 ends in a parenthesis.
    let stat = fs::read_to_string("/proc/self/stat")?;
    let mut fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(45);
    let mut address = || fields.next().and_then(|field| field.trim().parse::<u64>().ok());
    let (start, end) = address().zip(address()).context("/proc/self/stat is incomplete")?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut arguments = vec![0; usize::try_from(end.saturating_sub(start))?];
    memory.read_exact_at(&mut arguments, start)?;
    blank_credentials(&mut arguments);
    Ok(memory.write_all_at(&arguments, start)?)
}

fn blank_credentials(arguments: &mut [u8]) {
    let starts: Vec<_> = memchr::memmem::find_iter(arguments, CREDENTIAL_PREFIX).collect();
    for start in starts {
        let is_encoded = |byte: &&mut u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        for byte in arguments[start..].iter_mut().take_while(is_encoded) {
            *byte = b'*';
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_of_containers_may_be_readable_by_all() {
        let mounts = "\
            1 0 8:1 / / ro,relatime shared:1 - ext4 /dev/sda1 rw\n\
            2 1 0:5 / /run ro,nosuid - tmpfs tmpfs rw,mode=755\n\
            3 1 0:6 / /etc/my\\040secrets ro,relatime - tmpfs tmpfs rw\n\
            4 1 8:1 /srv/s /etc/bound rw,relatime - ext4 /dev/sda1 rw\n\
            5 1 0:7 / /mnt rw,relatime - tmpfs tmpfs rw\n\
            6 1 8:1 /etc /etc ro,relatime - ext4 /dev/sda1 rw\n";
        for path in ["/etc/my secrets/..1/key", "/etc/bound", "/mnt/secret"] {
            assert!(is_mounted_secret(Path::new(path), mounts), "{path}");
        }
        for path in ["/secret", "/etc/secret", "/run/secret", "/mnt/a/secret", "/etc/bound2"] {
            assert!(!is_mounted_secret(Path::new(path), mounts), "{path}");
        }
    }

    #[test]
    fn tokens_are_blanked_and_addresses_are_kept() {
        let mut arguments = *b"d\0--join=distdb1_a-_9,h:1\0--join\0distdb1_Z\0";
        blank_credentials(&mut arguments);
        assert_eq!(&arguments, b"d\0--join=************,h:1\0--join\0*********\0");
    }
}
