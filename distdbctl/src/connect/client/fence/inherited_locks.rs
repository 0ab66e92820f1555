//! The environment variable through which a lock's holder names its lock to the `distdbctl`
//! processes of its command.
//!
//! The value has one word `SESSION:CLUSTER:SOCKET:TOKEN` for each lock, the outermost first. A
//! process in another session is a daemon, which may outlive the lock, so it ignores the word.
//!
//! After a lock's word comes `job=ID`. With that id, a process that has outlived the job finds out
//! that it is free of the lock ([`ended_guard`]).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use distdb_protocol::identity::ClusterId;
use nix::unistd::getsid;

use crate::process::helper::ended_guard;

const VARIABLE: &str = "DISTDB_FENCES";

/// A lock that an ancestor of this process holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InheritedLock {
    pub(super) location: LockLocation,
    pub(super) token: u64,
    /// `None` if the holder has named no job, as release 0.8.0 does not.
    job_id: Option<u128>,
}

impl InheritedLock {
    /// Whether the lock's job has ended without a stop, so that the lock fences no further write.
    pub(super) fn is_freed(&self) -> bool {
        self.job_id.is_some_and(ended_guard::has_freed)
    }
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
pub(crate) fn variable(location: LockLocation, token: u64, job_id: u128) -> (&'static str, String) {
    let own = InheritedLock { location, token, job_id: Some(job_id) };
    (VARIABLE, format(of_this_session().into_iter().chain([own]), session()))
}

/// Returns the locks that this process runs under, the outermost first.
pub(super) fn of_this_session() -> Vec<InheritedLock> {
    let value = std::env::var(VARIABLE);
    let mut locks = value.map(|value| parse(&value, session())).unwrap_or_default();
    locks.retain(|lock| !lock.is_freed());
    locks
}

fn session() -> i32 {
    getsid(None).expect("a process may ask for its own session").as_raw()
}

fn format(locks: impl Iterator<Item = InheritedLock>, session: i32) -> String {
    let words = locks.map(|InheritedLock { location, token, job_id }| {
        let job = job_id.map(|id| format!(" job={id}")).unwrap_or_default();
        format!("{session}:{}:{}:{token}{job}", location.cluster, location.socket)
    });
    Vec::from_iter(words).join(" ")
}

fn parse(value: &str, session: i32) -> Vec<InheritedLock> {
    let prefix = format!("{session}:");
    let lock = |(word, next): (&str, &str)| {
        let (cluster, rest) = word.strip_prefix(&prefix)?.split_once(':')?;
        let (socket, token) = rest.split_once(':')?;
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        let location = LockLocation { cluster, socket: socket.parse().ok()? };
        let job_id = next.strip_prefix("job=").and_then(|id| id.parse().ok());
        Some(InheritedLock { location, token: token.parse().ok()?, job_id })
    };
    let next_words = value.split(' ').skip(1).chain([""]);
    value.split(' ').zip(next_words).filter_map(lock).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holders_session_inherits_its_locks() {
        let locks = [(1, 7, None), (u64::MAX, u64::MAX, Some(u128::MAX)), (2, 8, None)];
        let locks = locks.map(|(cluster, token, job_id)| InheritedLock {
            location: LockLocation { cluster: ClusterId(cluster), socket: 3 },
            token,
            job_id,
        });
        let value = format(locks.into_iter(), 12);
        assert_eq!(parse(&value, 12), locks);
        for other in [1, 2, 123] {
            assert_eq!(parse(&value, other), []);
        }
    }
}
