//! The environment variable through which a lock's holder names its lock to the `distdbctl`
//! processes of its command.
//!
//! The value has one word `SESSION:CLUSTER:SOCKET:TOKEN` for each lock, the outermost first. A
//! process in another session is a daemon, which may outlive the lock, so it ignores the word.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

use distdb_protocol::identity::ClusterId;
use nix::unistd::getsid;

const VARIABLE: &str = "DISTDB_FENCES";

/// A lock that an ancestor of this process holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InheritedLock {
    pub(super) location: LockLocation,
    pub(super) token: u64,
}

/// The cluster that has a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockLocation {
    pub(super) cluster: ClusterId,
    /// The [`socket_id`] of a node of the cluster, or 0 if unknown. A writer that uses the same
    /// socket saves the request for the cluster's id.
    pub(super) socket: u64,
}

/// Returns a number that identifies the socket file at `path`. The time of the file's last change
/// tells it from a later socket that reuses its inode.
pub(super) fn socket_id(path: &Path) -> Option<u64> {
    let file = std::fs::metadata(path).ok()?;
    let mut hasher = DefaultHasher::new();
    (file.dev(), file.ino(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
    Some(hasher.finish())
}

/// Returns the name and value of the variable for a command that runs under the lock with `token`.
pub(crate) fn variable(location: LockLocation, token: u64) -> (&'static str, String) {
    let outer =
        of_this_session().iter().copied().filter(|lock| lock.location.cluster != location.cluster);
    (VARIABLE, format(outer.chain([InheritedLock { location, token }]), session()))
}

/// Returns the locks that this process runs under, the outermost first.
pub(super) fn of_this_session() -> &'static [InheritedLock] {
    static LOCKS: LazyLock<Vec<InheritedLock>> = LazyLock::new(|| {
        std::env::var(VARIABLE).map(|value| parse(&value, session())).unwrap_or_default()
    });
    &LOCKS
}

fn session() -> i32 {
    getsid(None).expect("a process may ask for its own session").as_raw()
}

fn format(locks: impl Iterator<Item = InheritedLock>, session: i32) -> String {
    let words = locks.map(|InheritedLock { location, token }| {
        format!("{session}:{}:{}:{token}", location.cluster, location.socket)
    });
    Vec::from_iter(words).join(" ")
}

fn parse(value: &str, session: i32) -> Vec<InheritedLock> {
    let prefix = format!("{session}:");
    let lock = |word: &str| {
        let (cluster, rest) = word.strip_prefix(&prefix)?.split_once(':')?;
        let (socket, token) = rest.split_once(':')?;
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        let location = LockLocation { cluster, socket: socket.parse().ok()? };
        Some(InheritedLock { location, token: token.parse().ok()? })
    };
    value.split(' ').filter_map(lock).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holders_session_inherits_its_locks() {
        let locks = [(1, 7), (u64::MAX, u64::MAX)].map(|(cluster, token)| InheritedLock {
            location: LockLocation { cluster: ClusterId(cluster), socket: 3 },
            token,
        });
        let value = format(locks.into_iter(), 12);
        assert_eq!(parse(&value, 12), locks);
        for other in [1, 2, 123] {
            assert_eq!(parse(&value, other), []);
        }
    }
}
